//! Finds out whether a connection has failed because a response was late.
//!
//! The library closes a connection whose response is late, but its error does not always show that cause. For example,
//! a job ignores a failure of its first read, and a failed release replaces the error of a nested section. So we watch
//! Diesel's events instead. A query on a broken connection finishes with an error, but a query that was cancelled after
//! its time limit never finishes.

use std::sync::{
    Arc,
    atomic::{AtomicIsize, Ordering::Relaxed},
};

use diesel::connection::InstrumentationEvent;
use diesel_async::{AsyncConnection, AsyncMysqlConnection};
use diesel_named_lock::LockInstrumentation;

/// Counts a connection's queries that have started and not finished.
pub struct UnansweredQueries(Arc<AtomicIsize>);

impl UnansweredQueries {
    pub fn watch(conn: &mut AsyncMysqlConnection) -> Self {
        let count = Arc::new(AtomicIsize::new(0));
        let watched = Self(Arc::clone(&count));
        conn.set_instrumentation(LockInstrumentation::new(move |event: InstrumentationEvent<'_>| {
            let change = match event {
                InstrumentationEvent::StartQuery { .. } => 1,
                InstrumentationEvent::FinishQuery { .. } => -1,
                _ => 0,
            };
            count.fetch_add(change, Relaxed);
        }));
        watched
    }

    pub fn any(&self) -> bool {
        self.0.load(Relaxed) > 0
    }
}
