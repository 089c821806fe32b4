//! Checks who holds the lock right after a statement fails, before the crate can clean up.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use diesel::{
    Connection,
    connection::{Instrumentation, InstrumentationEvent},
};
use testkit::backend::DbConnection;

use crate::{
    fixture::{Checkout, Fixture},
    sql::{holder, id},
};

/// Counts the lock statements that failed. Separately counts the failures after which the session held the lock.
#[derive(Clone, Default)]
pub struct Failures {
    all: Arc<AtomicU32>,
    held: Arc<AtomicU32>,
}

/// An instrumentation hook that uses a separate session to look up the lock's holder after each failed lock statement.
struct Observer {
    conn: DbConnection,
    name: String,
    session_id: u64,
    failures: Failures,
}

impl Failures {
    /// Installs a hook on `conn` that adds the connection's failures to these counters.
    pub fn watch(&self, conn: &mut Checkout, fixture: &Fixture) {
        let (name, session_id, failures) = (fixture.name.clone(), id(conn), self.clone());
        conn.set_instrumentation(Observer { conn: fixture.connect(), name, session_id, failures });
    }

    pub fn all(&self) -> u32 {
        self.all.load(Ordering::Relaxed)
    }

    pub fn held(&self) -> u32 {
        self.held.load(Ordering::Relaxed)
    }
}

impl Instrumentation for Observer {
    fn on_connection_event(&mut self, event: InstrumentationEvent<'_>) {
        let InstrumentationEvent::FinishQuery { error: Some(_), query, .. } = event else { return };
        if !query.to_string().contains("_LOCK(") {
            return;
        }
        self.failures.all.fetch_add(1, Ordering::Relaxed);
        if holder(&mut self.conn, &self.name).expect("IS_USED_LOCK") == Some(self.session_id) {
            self.failures.held.fetch_add(1, Ordering::Relaxed);
        }
    }
}
