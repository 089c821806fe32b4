//! Tests the leader of docs/leader-election.md.

use diesel::connection::SimpleConnection;
use diesel_named_lock::migration::{MIGRATIONS, MigrationExt};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use testkit::{
    child::{self, Child},
    common::*,
    database::database,
};

use crate::copied::leader::schedule;

const CHILD_TEST: [&str; 2] = ["--exact", "leader::a_successor_takes_over_if_the_leader_freezes_during_its_update"];

#[test]
fn a_successor_takes_over_if_the_leader_freezes_during_its_update() {
    if let Some(mut arguments) = child::arguments() {
        return schedule(arguments.remove(0)).unwrap();
    }
    let started = |conn: &mut _| number(conn, "SELECT COUNT(*) AS number FROM jobs WHERE started = 1");
    let database = database();
    let [mut conn, mut row_holder, mut dirty_reader] = [(); 3].map(|()| database.connect());
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    conn.batch_execute("CREATE TABLE jobs (id INT PRIMARY KEY, started INT, due DATE)").unwrap();
    conn.batch_execute("INSERT INTO jobs VALUES (1, 0, '2000-01-01'), (2, 0, '2000-01-01')").unwrap();
    // The leader's `UPDATE` changes the first row, and then waits for the second.
    row_holder.batch_execute("BEGIN; SELECT * FROM jobs WHERE id = 2 FOR UPDATE").unwrap();
    dirty_reader.batch_execute("SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED").unwrap();
    let leader = Child::start(&[&database.url], &CHILD_TEST);
    wait_until("the leader to begin its update", || started(&mut dirty_reader) == Some(1));

    let process = Pid::from_raw(leader.id() as i32).expect("a process");
    kill_process(process, Signal::STOP).unwrap();
    waitpid(Some(process), WaitOptions::UNTRACED).unwrap();
    row_holder.batch_execute("COMMIT").unwrap();
    let _successor = Child::start(&[&database.url], &CHILD_TEST);
    wait_until("the successor to commit its update", || started(&mut conn) == Some(2));
}
