//! Tests the leader of docs/leader-election.md, and the one in the documentation of the async `LeaderElection`.

use diesel::connection::SimpleConnection;
use diesel_named_lock::migration::{MIGRATIONS, MigrationExt};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use testkit::nonblocking::polling::async_driver_url;
use testkit::{
    child::{self, Child},
    clusters::{connect_to, signal, start},
    common::*,
    database::database,
    nonblocking::until,
};

use crate::copied::{async_leader, leader::schedule};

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spawned_candidates_keep_one_leader_after_its_task_ends_and_after_a_server_restart() {
    // Use a private server, because the other test uses the same lock name on the shared server.
    let mut server = start(&[]);
    let callers = || async_leader::CALLERS.lock().unwrap().clone();
    let hosts = [(); 3].map(|()| tokio::spawn(async_leader::schedule(async_driver_url(server.tcp_url()))));
    until("two calls", || callers().len() >= 2).await;
    let first = callers()[0];
    assert!(callers().iter().all(|caller| *caller == first));

    hosts.iter().find(|host| host.id() == first).unwrap().abort();
    until("a successor", || callers().last() != Some(&first)).await;

    signal(&server, Signal::KILL);
    assert!(server.ends_within(PATIENCE));
    server.start_again().unwrap();
    let mut conn = connect_to(&server);
    wait_until("a new leader", || number(&mut conn, "SELECT IS_FREE_LOCK('shop:scheduler') AS number") == Some(0));
    let calls = callers().len();
    until("another call", || callers().len() > calls).await;
    assert!(hosts.iter().all(|host| host.id() == first || !host.is_finished()));
}
