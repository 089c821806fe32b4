use std::thread;

use backon::{BlockingRetryable, ExponentialBuilder};
use diesel::{prelude::*, r2d2::ConnectionManager};
use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};

pub fn run_with_retry<T>(
    locks: &NamedLockPool<ConnectionManager<MysqlConnection>>,
    lock: &NamedLock,
    work: impl Fn(&mut MysqlConnection) -> Result<T, NamedLockError>,
) -> Result<T, NamedLockError> {
    // `section` fails only if `work` has not run. An error of `work` is inside its `Ok`, and is not retried.
    let attempt = || locks.section(lock, |conn| work(conn));
    let backoff = ExponentialBuilder::new().with_jitter();
    attempt.retry(backoff).sleep(thread::sleep).when(NamedLockError::is_transient).call()?.into_result()
}
