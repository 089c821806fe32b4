use std::thread;

use backon::{BlockingRetryable, ExponentialBuilder};
use diesel::{prelude::*, r2d2::ConnectionManager};
use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};

pub fn run_with_retry<T>(
    locks: &NamedLockPool<ConnectionManager<MysqlConnection>>,
    lock: &NamedLock,
    work: impl Fn(&mut MysqlConnection) -> Result<T, NamedLockError>,
) -> Result<T, NamedLockError> {
    let attempt = || locks.run(lock, |conn| work(conn));
    attempt
        .retry(ExponentialBuilder::new().with_jitter())
        .sleep(thread::sleep)
        .when(NamedLockError::is_transient)
        .call()
}
