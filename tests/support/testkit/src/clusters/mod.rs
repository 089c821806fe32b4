//! Starts, suspends and kills servers, and builds clusters from them. The servers of a cluster share their data, but
//! not their named locks.

pub mod galera;
pub mod group;
pub mod replicas;

use std::{fs, io, thread};

use diesel::{connection::SimpleConnection, prelude::*};
use rustix::process::{Pid, Signal, kill_process};
use test_server::{Product, Server, free_port};

use crate::{
    backend::DbConnection,
    common::{AMPLE_TIME, get_lock, number, unique_name, wait_until},
};

/// The options that start MariaDB without InnoDB.
pub const WITHOUT_INNODB: &[&str] = &["--skip-innodb", "--default-storage-engine=Aria", "--sql-mode="];

/// Starts a separate server of the product under test, with additional command line options.
pub fn start(options: &[&str]) -> Server {
    let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
    Server::start_with(Product::wanted(), &options).unwrap_or_else(|error| panic!("{error}"))
}

/// Calls `start` with each index from 0 to `N - 1`, each on its own thread, and returns the results in order.
pub fn in_parallel<const N: usize, T: Send>(start: impl Fn(usize) -> T + Sync) -> [T; N] {
    thread::scope(|scope| {
        let start = &start;
        let starting: [_; N] = std::array::from_fn(|number| scope.spawn(move || start(number)));
        starting.map(|started| started.join().unwrap())
    })
}

pub fn connect_to(server: &Server) -> DbConnection {
    DbConnection::establish(server.url()).expect("a connection")
}

/// Returns the name of the table that lists sessions. Unlike [`crate::common::process_list`], this doesn't start the
/// shared server.
pub fn process_list() -> &'static str {
    if Product::wanted().is_mariadb() || Product::wanted() == Product::MySql5_7 {
        "information_schema.PROCESSLIST"
    } else {
        "performance_schema.processlist"
    }
}

/// Waits until some session on `server` is waiting for a named lock.
#[track_caller]
pub fn wait_until_waiting_on(server: &Server) {
    let waits = format!("SELECT COUNT(*) AS number FROM {} WHERE STATE = 'User lock'", process_list());
    let mut conn = connect_to(server);
    wait_until("a section to wait", || number(&mut conn, &waits).is_some_and(|waiting| waiting > 0));
}

pub fn signal(server: &Server, signal: Signal) {
    let pid = server.pid().and_then(|pid| Pid::from_raw(pid as i32)).expect("a private server");
    kill_process(pid, signal).expect("a process");
}

/// Suspends the server with SIGSTOP. It stops responding, but its connections stay open.
pub fn stop(server: &Server) {
    signal(server, Signal::STOP);
    // The server keeps running until one of its threads handles the signal, so wait until all threads have stopped.
    wait_until("all threads to stop", || has_stopped(server).unwrap_or(false));
}

fn has_stopped(server: &Server) -> io::Result<bool> {
    for task in fs::read_dir(format!("/proc/{}/task", server.pid().expect("a private server")))? {
        let stat = fs::read_to_string(task?.path().join("stat"))?;
        // The line looks like `1234 (name) T …`, where the state `T` means stopped.
        if !stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('T')) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Resumes a server that [`stop`] has suspended.
pub fn resume(server: &Server) {
    signal(server, Signal::CONT);
}

pub fn kill_9(server: &Server) {
    signal(server, Signal::KILL);
    assert!(server.ends_within(AMPLE_TIME));
}

/// Reserves a loopback port for a program that will listen on it later. Neither another test nor an outgoing connection
/// takes the port in the meantime.
pub fn reserve_port() -> u16 {
    free_port().expect("a free port")
}

/// Asserts that a table created through `one` is replicated to the server of `other`.
#[track_caller]
pub fn assert_follows(one: &mut DbConnection, other: &mut DbConnection) {
    let table = unique_name("arrives");
    one.batch_execute(&format!("CREATE TABLE test.{table} (n INT PRIMARY KEY)")).unwrap();
    let count = format!("SELECT COUNT(*) AS number FROM information_schema.TABLES WHERE TABLE_NAME = '{table}'");
    wait_until("the second server to follow the first", || number(other, &count) == Some(1));
}

/// Asserts that both connections can hold the same named lock at once, which shows that their servers don't share
/// locks.
#[track_caller]
pub fn assert_both_grant(one: &mut DbConnection, other: &mut DbConnection) {
    let name = unique_name("both");
    assert_eq!([get_lock(one, &name, 0), get_lock(other, &name, 0)], [Some(1), Some(1)]);
}
