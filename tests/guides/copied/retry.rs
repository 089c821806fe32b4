use std::{cell::Cell, thread};

use backon::{BlockingRetryable, ExponentialBuilder};
use diesel::{prelude::*, r2d2::ConnectionManager};
use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};

pub fn run_with_retry<T>(
    locks: &NamedLockPool<ConnectionManager<MysqlConnection>>,
    lock: &NamedLock,
    work: impl Fn(&mut MysqlConnection) -> Result<T, NamedLockError>,
) -> Result<T, NamedLockError> {
    let has_run = Cell::new(false);
    let attempt = || {
        locks.run(lock, |conn| {
            has_run.set(true);
            work(conn)
        })
    };
    let backoff = ExponentialBuilder::new().with_jitter();
    attempt.retry(backoff).sleep(thread::sleep).when(|error| error.is_transient() && !has_run.get()).call()
}
