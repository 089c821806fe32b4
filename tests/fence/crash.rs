//! Tests that fencing tokens keep increasing after the server crashes or restarts.

use std::assert_matches;

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{NamedLockError, fence::FenceError};
use rustix::process::{Pid, Signal, kill_process};
use test_server::{Product, Server};

use testkit::{
    backend::DbConnection,
    common::{AMPLE_TIME, PATIENCE},
};

use crate::fixture::*;

/// Starts a separate server, because the test kills it.
fn server_with_fences() -> Server {
    let server = Server::start(Product::wanted()).expect("a server");
    connect(&server).batch_execute(UP).expect("the table");
    server
}

fn connect(server: &Server) -> DbConnection {
    DbConnection::establish(server.url()).expect("a connection")
}

fn kill(server: &Server) {
    let pid = server.pid().and_then(|pid| Pid::from_raw(pid as i32)).expect("a process");
    kill_process(pid, Signal::KILL).expect("SIGKILL");
    assert!(server.ends_within(AMPLE_TIME), "the server outlived SIGKILL");
}

#[test]
fn tokens_continue_after_a_crash_and_a_restart_of_the_server() {
    let mut server = server_with_fences();
    assert_eq!(tokens(&mut connect(&server), &["stock", "stock"]), [1, 2]);
    // Crash the server immediately after it has issued a token.
    let late: Result<(), FenceError> = connect(&server).with_fenced_lock("stock", AMPLE_TIME, |_, token| {
        assert_eq!(token.get(), 3);
        kill(&server);
        Ok(())
    });
    assert_matches!(late, Err(FenceError::Lock(NamedLockError::Lost { .. })));
    server.start_again().expect("the server");
    assert_eq!(token(&mut connect(&server), "stock"), 4);

    // Now test a clean shutdown. Ignore the result, because the server may exit before it responds.
    let _ = connect(&server).batch_execute("SHUTDOWN");
    // On a busy machine, a shutdown can take as long as a start.
    assert!(server.ends_within(4 * PATIENCE), "the server does not end");
    server.start_again().expect("the server");
    assert_eq!(token(&mut connect(&server), "stock"), 5);
}
