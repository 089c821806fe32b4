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

/// Runs `test` on another thread, and panics if it doesn't finish within [`PATIENCE`]. For a test with a loop, use
/// [`assert_no_round_hangs`].
pub fn assert_no_hang(test: impl FnOnce() + Send + 'static) {
    assert_no_round_hangs(|_| test());
}

/// Like [`assert_no_hang`], but restarts the time limit whenever `test` reports progress. On a busy machine, the rounds
/// of a loop may together take longer than [`PATIENCE`], although none of them hangs.
pub fn assert_no_round_hangs(test: impl FnOnce(&Progress) + Send + 'static) {
    // Start the server first, so that its startup doesn't count against the time limit.
    server();
    let (sender, reports) = mpsc::channel();
    let thread = thread::spawn(move || test(&Progress(sender)));
    loop {
        match reports.recv_timeout(PATIENCE) {
            Ok(()) => {}
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => panic!("the test hangs: no progress for {PATIENCE:?}"),
        }
    }
    thread.join().unwrap_or_else(|panic| resume_unwind(panic));
}

/// A handle with which a test's threads restart the time limit of [`assert_no_round_hangs`].
pub struct Progress(mpsc::Sender<()>);

impl Progress {
    pub fn report(&self) {
        // The receiver is gone if the test has already timed out.
        let _ = self.0.send(());
    }
}
