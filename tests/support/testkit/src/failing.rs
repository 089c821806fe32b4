//! Helpers to test a cached prepared statement that has failed. With libmariadb, executing such a statement again
//! hangs.

use std::{
    panic::resume_unwind,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
};

use diesel::{connection::LoadConnection, define_sql_function, prelude::*, sql_types::Double};

use crate::{
    backend::Db,
    common::{PATIENCE, server},
};

define_sql_function! { fn exp(x: Double) -> Double; }

/// Executes a statement that fails with an overflow after the server has sent the result's column definitions. The
/// errors for a lock wait timeout (1205) and a deadlock (1213) also arrive after the column definitions.
pub fn failing_query(conn: &mut impl LoadConnection<Backend = Db>) -> QueryResult<f64> {
    diesel::select(exp(1000.0)).get_result(conn)
}

/// Executes the same prepared statement as [`failing_query`], but with a value that doesn't overflow. Returns 1.
pub fn succeeding_query(conn: &mut impl LoadConnection<Backend = Db>) -> QueryResult<f64> {
    diesel::select(exp(0.0)).get_result(conn)
}

/// Runs `test` on another thread, and panics if it doesn't finish within [`PATIENCE`].
pub fn assert_no_hang(test: impl FnOnce() + Send + 'static) {
    // Start the server first, so that its startup doesn't count against the time limit.
    server();
    let (running, ended) = mpsc::channel::<()>();
    let thread = thread::spawn(move || {
        let _running = running;
        test();
    });
    assert_eq!(ended.recv_timeout(PATIENCE), Err(RecvTimeoutError::Disconnected), "the test hangs");
    thread.join().unwrap_or_else(|panic| resume_unwind(panic));
}
