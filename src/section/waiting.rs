//! Waits for a lock in the server's queue, and determines why a wait ended without the lock.

use std::time::Duration;

use super::{queries::holds_lock, refusal::request_locks};
use crate::{
    driver::{
        Driver,
        out_of_sync::OutOfSync,
        retry::{DEADLOCK, Failed, QUERY_INTERRUPTED},
    },
    error::NamedLockError,
    name::LockName,
    nesting::Origin,
    statement::{
        acquire::{GetLock, GetLockOnMysql, GetLockOrTryOnce, Response, Wait},
        diagnostics::NOT_RECORDED,
        state::SessionState,
    },
    time::{Deadline, Timeout},
};

/// The length, in seconds, of each step of an async wait that has no timeout. The lock is requested again after each
/// step, because only a response shows that the connection is still alive.
const ENDLESS_WAIT_STEP: u32 = 30;

/// Requests the lock, and waits for it in the server's queue. Each response updates `state`.
///
/// # Errors
///
/// Returns an error if the statement failed or got no response. **The session may hold the lock nevertheless.**
pub(super) async fn wait_for_lock<D: Driver<C>, C>(
    conn: &mut C,
    name: &LockName,
    deadline: Deadline,
    wait: Timeout,
    state: &mut Option<SessionState>,
) -> Result<Response, NamedLockError> {
    if !waits_in_steps::<D, C>(deadline) {
        return wait_once::<D, C>(conn, name, deadline, wait.into(), state).await;
    }
    loop {
        match wait_once::<D, C>(conn, name, deadline, Wait::Seconds(ENDLESS_WAIT_STEP), state).await {
            Ok(Response::Busy) => {}
            ended => return ended,
        }
    }
}

fn waits_in_steps<D: Driver<C>, C>(deadline: Deadline) -> bool {
    D::IS_ASYNC && Wait::from(deadline.remaining()) == Wait::ENDLESS
}

async fn wait_once<D: Driver<C>, C>(
    conn: &mut C,
    name: &LockName,
    deadline: Deadline,
    wait: Wait,
    state: &mut Option<SessionState>,
) -> Result<Response, NamedLockError> {
    let response = match wait {
        Wait::Seconds(seconds) => {
            let statement = GetLock { name, seconds, reads_transport: D::uses_mysql_async() };
            D::query_diagnosed(conn, &statement).await.map(|(response, found)| {
                *state = Some(found);
                (response, true)
            })
        }
        // MariaDB waits for the fractional timeout. MySQL can't wait for a fraction of a second, so on MySQL this
        // statement only tries once, and a second statement below does the waiting. A free lock thus takes one round
        // trip on both servers.
        Wait::Millis(millis) => {
            request_locks::<D, C, _>(conn, &GetLockOrTryOnce { name, seconds: f64::from(millis) / 1000.0 }, state).await
        }
    };
    match response {
        Ok((Response::Busy, false)) => wait_with_hint::<D, C>(conn, name, deadline, state).await,
        Ok((response, _)) => Ok(response),
        Err(failed) if failed.number == Some(MYSQL_TIME_LIMIT) && deadline.waits() => {
            resume_after_time_limit::<D, C>(conn, name, deadline, failed, state).await
        }
        Err(failed) => Err(classify_failure(name, deadline, failed)),
    }
}

/// Continues a wait that the session's `max_execution_time` has ended early.
///
/// An optimizer hint on every acquire would prevent the interruption, but would slow down uncontended sections on
/// MySQL.
async fn resume_after_time_limit<D: Driver<C>, C>(
    conn: &mut C,
    name: &LockName,
    deadline: Deadline,
    limited: Failed,
    state: &mut Option<SessionState>,
) -> Result<Response, NamedLockError> {
    // The lock may have been granted just as the limit expired, so wait again only if the session does not hold it.
    match holds_lock::<D, C>(conn, name).await {
        Ok(false) => wait_with_hint::<D, C>(conn, name, deadline, state).await,
        _ => Err(classify_failure(name, deadline, limited)),
    }
}

/// Waits on MySQL until the deadline, using a `MAX_EXECUTION_TIME` hint that overrides the session's limit.
async fn wait_with_hint<D: Driver<C>, C>(
    conn: &mut C,
    name: &LockName,
    deadline: Deadline,
    state: &mut Option<SessionState>,
) -> Result<Response, NamedLockError> {
    let millis = match deadline.remaining() {
        Timeout::After(time) => u32::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX),
        Timeout::Never => u32::MAX,
    };
    if millis == 0 {
        return Ok(Response::Busy);
    }
    let seconds = if waits_in_steps::<D, C>(deadline) { ENDLESS_WAIT_STEP } else { millis / 1000 + 1 };
    request_locks::<D, C, _>(conn, &GetLockOnMysql { name, millis, seconds }, state).await.map_err(
        |failed| match failed.number {
            // The limit in our hint has expired, so the wait timed out, although the lock stays in doubt. A limit of
            // `u32::MAX` ms (49 days) stands in for any longer timeout, so its expiry does not count as a timeout.
            Some(MYSQL_TIME_LIMIT) if millis < u32::MAX => timed_out(name.clone(), deadline),
            Some(NOT_RECORDED) | None if deadline.has_passed() && !OutOfSync::is(&failed.error) => {
                timed_out(name.clone(), deadline)
            }
            _ => classify_failure(name, deadline, failed),
        },
    )
}

const MARIADB_TIME_LIMIT: i32 = 1969;
pub(super) const MYSQL_TIME_LIMIT: i32 = 3024;
const MYSQL_NAMED_LOCK_DEADLOCK: i32 = 3058;

/// Converts a failed acquire to a `NamedLockError`, based on the server's error number. The number is `None` if it
/// could not be read.
pub(super) fn classify_failure(
    name: &LockName,
    deadline: Deadline,
    Failed { number, error: source }: Failed,
) -> NamedLockError {
    let name = name.clone();
    match number {
        _ if OutOfSync::is(&source) => NamedLockError::broken(name, source),
        Some(DEADLOCK | MYSQL_NAMED_LOCK_DEADLOCK) => {
            NamedLockError::Deadlock { name, source: Some(source), origin: Origin::here() }
        }
        Some(QUERY_INTERRUPTED | MARIADB_TIME_LIMIT | MYSQL_TIME_LIMIT | NOT_RECORDED) | None => {
            NamedLockError::interrupted(name, deadline, Some(source))
        }
        Some(_) => NamedLockError::Refused { name, source },
    }
}

pub(super) fn timed_out(name: LockName, deadline: Deadline) -> NamedLockError {
    NamedLockError::Timeout {
        name,
        waited: deadline.elapsed(),
        in_queue: Duration::ZERO,
        in_checkout: Duration::ZERO,
        holder: None,
        origin: Origin::here(),
    }
}
