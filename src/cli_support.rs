//! All that the library exports only for the program `named-lock`. None of it is part of the API.

use std::time::Duration;

use diesel::result::{Error, QueryResult};

use crate::{
    driver::{
        connection::nonblocking::AnyConnection, nonblocking::Nonblocking, out_of_sync::OutOfSync,
        state_query::read_state,
    },
    job::{JobError, monitor::alarm::Health, nonblocking::SingletonJob},
    lock::nonblocking::{
        NamedLock,
        cancel::{disarm_poison, poison_on_drop},
    },
    name::{
        LockName,
        family::{FamilyKind, Member},
    },
};
pub use crate::{
    escape::Escaped, excerpt::excerpt, fence::nonblocking::next_common_token, guide::Guide,
    statement::transport::ACCEPT_TRANSPORT,
};

/// Queries whether the server is read-only, with the test that a section makes when it acquires its lock.
pub async fn is_read_only<C: AnyConnection>(conn: &mut C) -> QueryResult<bool> {
    let mut conn = poison_on_drop(conn);
    let state = read_state::<Nonblocking, C>(&mut conn).await;
    disarm_poison(conn, state.map(|state| state.is_read_only).map_err(|failed| failed.error))
}

/// Returns whether `error` means that the server has not responded within the library's time limit.
pub fn is_late_response(error: &Error) -> bool {
    matches!(error, Error::QueryBuilderError(source) if matches!(source.downcast_ref(), Some(OutOfSync::NoResponse { .. })))
}

/// Returns the name of the lock for the migrations of `database`. The program has no blocking connection with which it
/// could call `migration::database_lock`.
pub fn migrations_lock(database: &str) -> LockName {
    LockName::for_migrations(database)
}

/// Returns the name of the turnstile of the shared lock `name`, which must be short enough for a shared lock.
pub fn shared_turnstile(name: &LockName) -> LockName {
    Member::Turnstile.name_in(&FamilyKind::Shared.family(name))
}

/// Makes the job's run also hold `lock`, which is acquired before the start is recorded.
pub fn also_lock(job: SingletonJob, lock: NamedLock) -> SingletonJob {
    job.also_lock(lock.into())
}

/// Makes a call of the job return the lock's timeout if the lock is busy, without finding out what its holder is doing,
/// which can take seconds.
pub fn fail_if_busy(job: SingletonJob) -> SingletonJob {
    job.fail_if_busy()
}

/// Returns the job's alarms together with its status and the server's time.
pub async fn health<C: AnyConnection>(job: &SingletonJob, conn: &mut C, limit: Duration) -> Result<Health, JobError> {
    job.health(conn, limit).await
}
