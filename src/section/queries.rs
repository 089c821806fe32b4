//! Queries about a lock and about the session. `KILL QUERY` can interrupt any query, so each of these is safe to retry.

use std::time::Duration;

use diesel::result::{Error, QueryResult};
use log::warn;

use super::{kill::kill_own, log_line::TARGET};
#[cfg(feature = "blocking")]
use crate::statement::holder::{HeldOn, ServerIncarnation};
use crate::{
    driver::{
        Driver,
        abort::is_abort,
        out_of_sync::OutOfSync,
        retry::{batch_with_retry, query_with_retry},
        state_query::with_state,
    },
    name::LockName,
    statement::{
        holder::{DescribeSession, LockOwnership, Process, ProcessList, WhoAmI, WhoHolds},
        ping::Ping,
        slots::CountHeld,
        timeouts::ReadTimeouts,
        transaction::ROLLBACK,
    },
    value_types::{ConnectionId, SessionInfo},
};

pub(crate) const DEMOTED: &str = "the server has become read-only, so another server may grant the lock";

/// Sends `ROLLBACK` directly, without Diesel's transaction manager. Makes up to 20 attempts.
///
/// # Errors
///
/// Returns the first error if all attempts fail. If the connection is out of sync, returns that error at once.
pub(crate) async fn roll_back_raw_sql<D: Driver<C>, C>(conn: &mut C) -> QueryResult<()> {
    batch_with_retry::<D, C>(conn, ROLLBACK).await
}

/// Rolls back after a failed `COMMIT`.
///
/// diesel-async considers the transaction ended after such a failure, but the transaction is still open if the server
/// refused the `COMMIT`. If the rollback fails as well, the session is killed. The section then reports an error when
/// it releases its lock.
pub(crate) async fn roll_back_after_failed_commit<D: Driver<C>, C>(conn: &mut C) {
    let seems_ended = matches!(D::depth(conn), Ok(0)) && !D::is_in_test_transaction(conn);
    if seems_ended && roll_back_raw_sql::<D, C>(conn).await.is_err() {
        kill_own::<D, C>(conn).await;
    }
}

/// Returns the holder of the lock, along with this session's id.
pub(crate) async fn who_holds<D: Driver<C>, C>(conn: &mut C, name: &LockName) -> QueryResult<LockOwnership> {
    query_with_retry::<D, C, _>(conn, &WhoHolds { name }).await
}

/// Returns the holder of the lock, along with the identity of the server.
#[cfg(feature = "blocking")]
pub(crate) async fn held_on<D: Driver<C>, C>(
    conn: &mut C,
    name: &LockName,
) -> QueryResult<(LockOwnership, ServerIncarnation)> {
    query_with_retry::<D, C, _>(conn, &HeldOn::new(name)).await
}

/// Returns whether this session holds the lock, whatever its `pseudo_thread_id`.
pub(crate) async fn holds_lock<D: Driver<C>, C>(conn: &mut C, name: &LockName) -> QueryResult<bool> {
    let ownership = who_holds::<D, C>(conn, name).await?;
    Ok(ownership.is_own_session() || !ownership.is_free() && Some(who_am_i::<D, C>(conn).await?) == ownership.holder)
}

/// Returns whether this session holds every one of the locks, whatever its `pseudo_thread_id`. With `needs_writable`,
/// the locks count as lost on a read-only server, because the new primary grants them to other sessions.
pub(super) async fn holds_all<D: Driver<C>, C>(
    conn: &mut C,
    names: &[LockName],
    needs_writable: bool,
) -> QueryResult<bool> {
    let (is_certain, state) = match names {
        [name] => {
            let (ownership, state) =
                query_with_retry::<D, C, _>(conn, &with_state::<D, C, _>(&WhoHolds { name })).await?;
            if ownership.is_free() {
                return Ok(false);
            }
            (ownership.is_own_session(), state)
        }
        _ => {
            let ((held, ..), state) =
                query_with_retry::<D, C, _>(conn, &with_state::<D, C, _>(&CountHeld { names })).await?;
            (held == names.len(), state)
        }
    };
    if needs_writable && state.is_read_only {
        warn!(target: TARGET, "named lock `{}` counts as lost, because {DEMOTED}", names[0].escaped());
        return Ok(false);
    }
    for name in names.iter().filter(|_| !is_certain) {
        if !holds_lock::<D, C>(conn, name).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Describes the session that holds the lock, with as much detail as this account may see. Returns `None` if the lock
/// is free.
pub(crate) async fn describe_holder<D: Driver<C>, C>(
    conn: &mut C,
    name: &LockName,
) -> QueryResult<Option<SessionInfo>> {
    let Some(holder) = who_holds::<D, C>(conn, name).await?.holder else { return Ok(None) };
    describe_session::<D, C>(conn, holder).await.map(Some)
}

/// Describes a session with as much detail as this account may see. The result always has at least the session's id.
///
/// # Errors
///
/// Returns an error only if the server has aborted Diesel's transaction.
pub(crate) async fn describe_session<D: Driver<C>, C>(conn: &mut C, session: ConnectionId) -> QueryResult<SessionInfo> {
    for list in [ProcessList::InformationSchema, ProcessList::PerformanceSchema] {
        match query_with_retry::<D, C, _>(conn, &DescribeSession::of(session, list)).await {
            Ok(described) => return Ok(described),
            Err(error) if is_abort::<D, C>(conn, &error) => return Err(error),
            Err(error) if OutOfSync::is(&error) => break,
            Err(_) => {}
        }
    }
    Ok(Process::default().into_session_info(session))
}

/// Checks, in one round trip, that the session still responds.
///
/// # Errors
///
/// Returns an error if the session is gone, or if every attempt was interrupted.
pub(crate) async fn ping<D: Driver<C>, C>(conn: &mut C) -> QueryResult<()> {
    query_with_retry::<D, C, _>(conn, &Ping).await
}

/// Returns the session's `wait_timeout`, which is how long the server lets the session be idle.
pub(crate) async fn longest_idle_time<D: Driver<C>, C>(conn: &mut C) -> QueryResult<Duration> {
    Ok(Duration::from_secs(query_with_retry::<D, C, _>(conn, &ReadTimeouts).await?.wait))
}

/// Returns the real id of this session, which `pseudo_thread_id` does not affect.
pub(crate) async fn who_am_i<D: Driver<C>, C>(conn: &mut C) -> QueryResult<ConnectionId> {
    query_with_retry::<D, C, _>(conn, &WhoAmI::new()).await?.ok_or(Error::NotFound)
}
