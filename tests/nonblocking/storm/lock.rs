//! Defines the locks that the stress tests compete for, and checks that no two sections hold the same lock at once.

use std::sync::{
    Mutex,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use diesel_async::SimpleAsyncConnection;
use testkit::{
    common::unique_name,
    nonblocking::{connect, table},
};

pub struct Lock {
    pub name: String,
    /// The name of a second lock, which a section acquires only while it holds the lock `name`.
    pub inner: String,
    /// A table with one row, which the holder of the lock updates.
    pub table: String,
    has_holder: AtomicBool,
}

impl Lock {
    pub async fn new() -> Self {
        let mut conn = connect().await;
        let table = table(&mut conn).await;
        conn.batch_execute(&format!("INSERT INTO {table} VALUES (0)")).await.unwrap();
        Self { name: unique_name("storm"), inner: unique_name("inner"), table, has_holder: AtomicBool::new(false) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Acquire,
    Closure,
    Release,
}

/// Tracks which phase a section is in, and asserts that no other section over the same lock is in its closure at the
/// same time.
pub struct Progress<'a> {
    lock: &'a Lock,
    phase: Mutex<Phase>,
}

impl<'a> Progress<'a> {
    pub fn new(lock: &'a Lock) -> Self {
        Self { lock, phase: Mutex::new(Phase::Acquire) }
    }

    pub fn phase(&self) -> Phase {
        *self.phase.lock().unwrap()
    }

    pub fn enter(&self) {
        assert!(!self.lock.has_holder.swap(true, SeqCst), "a second holder of {}", self.lock.name);
        *self.phase.lock().unwrap() = Phase::Closure;
    }

    pub fn leave(&self) {
        self.lock.has_holder.store(false, SeqCst);
        *self.phase.lock().unwrap() = Phase::Release;
    }

    /// Stops counting this section as the lock's holder. Call this before dropping the section, because its session may
    /// end as soon as the drop begins.
    pub fn before_drop(&self) {
        if self.phase() == Phase::Closure {
            self.lock.has_holder.store(false, SeqCst);
        }
    }
}
