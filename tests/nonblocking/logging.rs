//! Tests what an async section writes to the log.

use std::panic::{AssertUnwindSafe, catch_unwind};

use diesel::QueryResult;
use diesel_named_lock::nonblocking::{NamedLock, pool::NamedLockPool};
use log::Level::{self, Debug, Warn};
use testkit::{
    common::{panic_on_purpose, unique_name},
    logged::logged,
    nonblocking::{connect, deadpool_of},
};
use tokio::runtime::Runtime;

/// Runs `work` and returns the levels of its log entries, even if it panics.
fn levels_of(work: impl AsyncFnOnce(NamedLock)) -> Vec<Level> {
    let (runtime, lock) = (Runtime::new().unwrap(), NamedLock::new(unique_name("log")).unwrap());
    let entries = logged(|| drop(catch_unwind(AssertUnwindSafe(|| runtime.block_on(work(lock))))));
    entries.iter().map(|entry| entry.level).collect()
}

#[test]
fn the_acquire_and_the_release_are_logged_at_debug() {
    let section = async |lock: NamedLock| lock.run(&mut connect().await, async |_| QueryResult::Ok(())).await.unwrap();
    assert_eq!(levels_of(section), [Debug, Debug]);
}

#[test]
fn a_cancellation_is_logged_as_a_warning() {
    assert_eq!(levels_of(async |lock| drop(lock.acquire(connect().await).await)), [Debug, Warn]);
}

#[test]
fn a_panic_in_a_pool_section_is_logged_as_a_release_and_not_as_a_cancellation() {
    let section = async |lock: NamedLock| {
        let locks = NamedLockPool::new(deadpool_of(1));
        locks.run(&lock, async |_| -> QueryResult<()> { panic_on_purpose() }).await.unwrap();
    };
    assert_eq!(levels_of(section), [Debug, Debug]);
}
