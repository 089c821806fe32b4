//! A cached statement that fails. With libmariadb, it hangs when it is executed again.

use std::{
    panic::resume_unwind,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
};

use diesel::{connection::LoadConnection, define_sql_function, prelude::*, sql_types::Double};

use crate::{
    backend::Db,
    world::{PATIENCE, server},
};

define_sql_function! { fn exp(x: Double) -> Double; }

/// The server sends the columns of the result and then an overflow, as it does with errors 1205 and 1213.
pub fn failing_query(conn: &mut impl LoadConnection<Backend = Db>) -> QueryResult<f64> {
    diesel::select(exp(1000.0)).get_result(conn)
}

/// Executes the same statement with a value that fits. It returns 1.
pub fn same_query(conn: &mut impl LoadConnection<Backend = Db>) -> QueryResult<f64> {
    diesel::select(exp(0.0)).get_result(conn)
}

/// Runs a test on a thread, so that a hang fails it.
pub fn assert_no_hang(test: impl FnOnce() + Send + 'static) {
    // The start of the server is not part of the time limit.
    server();
    let (running, ended) = mpsc::channel::<()>();
    let thread = thread::spawn(move || {
        let _running = running;
        test();
    });
    assert_eq!(ended.recv_timeout(PATIENCE), Err(RecvTimeoutError::Disconnected), "the test hangs");
    thread.join().unwrap_or_else(|panic| resume_unwind(panic));
}
