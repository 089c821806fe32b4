//! Queries about a lock and about the session. Each is safe to retry, because `KILL QUERY` may interrupt it.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use diesel::result::{Error, QueryResult};

use super::kill::kill_own;
#[cfg(feature = "blocking")]
use crate::statement::holder::{HeldOn, ServerIncarnation};
use crate::{
    driver::{
        Driver,
        out_of_sync::OutOfSync,
        retry::{Failed, RetryOn, batch_with_retry, query_with_retry, retry},
    },
    name::LockName,
    session::{ConnectionId, SessionInfo},
    statement::{
        holder::{DescribeSession, LockOwnership, Process, ProcessList, WhoAmI, WhoHolds},
        session::{FailInTransaction, IN_TRANSACTION, IsReadOnly, NOT_RECORDED, Ping, ROLLBACK, ReadTimeouts},
    },
};

/// Rolls back without Diesel's transaction manager, until that is confirmed.
///
/// # Errors
///
/// Returns the first error.
pub(crate) async fn roll_back_plainly<D: Driver<C>, C>(conn: &mut C) -> QueryResult<()> {
    batch_with_retry::<D, C>(conn, ROLLBACK).await
}

/// Rolls back after a `COMMIT` that failed, after which diesel-async calls the transaction ended. If the server refused
/// the statement, it is still open. If it can't be rolled back, the session is killed, and the release of the section's
/// lock finds out.
pub(crate) async fn roll_back_refused<D: Driver<C>, C>(conn: &mut C) {
    let seems_ended = matches!(D::depth(conn), Ok(0)) && !D::is_in_test_transaction(conn);
    if seems_ended && roll_back_plainly::<D, C>(conn).await.is_err() {
        kill_own::<D, C>(conn).await;
    }
}

/// Returns whether the session is inside a transaction, also if raw SQL began it. `reported` is the response of the
/// server's variable, if the server has one.
pub(super) async fn is_in_transaction<D: Driver<C>, C>(conn: &mut C, reported: Option<bool>) -> QueryResult<bool> {
    if let Some(is_inside) = reported {
        return Ok(is_inside);
    }
    match retry!(D, conn, RetryOn::UnknownError, D::execute(conn, FailInTransaction).await) {
        Ok(()) => Ok(false),
        Err(Failed { number: Some(IN_TRANSACTION | NOT_RECORDED), .. }) => Ok(true),
        Err(failed) => Err(failed.error),
    }
}

/// Returns the holder of the lock.
pub(crate) async fn who_holds<D: Driver<C>, C>(conn: &mut C, name: &LockName) -> QueryResult<LockOwnership> {
    query_with_retry::<D, C, _>(conn, &WhoHolds { name }).await
}

/// Returns the holder of the lock, and the server.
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

/// Returns the session that holds the lock, as far as the server shows it to this account.
pub(crate) async fn describe_holder<D: Driver<C>, C>(
    conn: &mut C,
    name: &LockName,
) -> QueryResult<Option<SessionInfo>> {
    let Some(holder) = who_holds::<D, C>(conn, name).await?.holder else { return Ok(None) };
    Ok(Some(describe_session::<D, C>(conn, holder).await))
}

/// Describes a session as far as the server shows it to this account: at least its id.
pub(crate) async fn describe_session<D: Driver<C>, C>(conn: &mut C, session: ConnectionId) -> SessionInfo {
    for list in [ProcessList::InformationSchema, ProcessList::PerformanceSchema] {
        match query_with_retry::<D, C, _>(conn, &DescribeSession::of(session, list)).await {
            Ok(described) => return described,
            Err(error) if OutOfSync::is(&error) => break,
            Err(_) => {}
        }
    }
    Process::default().into_holder(session)
}

/// Checks that the session still responds. One round trip.
///
/// # Errors
///
/// Returns an error if the session is gone, or was interrupted at each attempt.
pub(crate) async fn ping<D: Driver<C>, C>(conn: &mut C) -> QueryResult<()> {
    query_with_retry::<D, C, _>(conn, &Ping).await
}

/// Returns whether the server accepts writes. If it does not although it `is_required` to, that is an error. Once it
/// does, it is required to, because a read-only server may then be a demoted primary.
///
/// `innodb_read_only` changes only with a restart, and on MariaDB its query would fill the slow log. So if the session
/// `was_checked` before, that query is sent only to confirm a promotion.
pub(crate) async fn is_writable<D: Driver<C>, C>(
    conn: &mut C,
    is_required: &AtomicBool,
    was_checked: bool,
) -> QueryResult<bool> {
    let (cheap, full) = (&IsReadOnly::<false>, &IsReadOnly::<true>);
    let is_read_only = if !was_checked {
        query_with_retry::<D, C, _>(conn, full).await?
    } else if is_required.load(Ordering::Relaxed) {
        query_with_retry::<D, C, _>(conn, cheap).await?
    } else {
        query_with_retry::<D, C, _>(conn, cheap).await? || query_with_retry::<D, C, _>(conn, full).await?
    };
    if !is_read_only {
        is_required.store(true, Ordering::Relaxed);
    } else if is_required.load(Ordering::Relaxed) {
        return Err(Error::QueryBuilderError("the server is read-only".into()));
    }
    Ok(!is_read_only)
}

/// Returns how long the server lets this session be idle.
pub(crate) async fn longest_idle_time<D: Driver<C>, C>(conn: &mut C) -> QueryResult<Duration> {
    Ok(Duration::from_secs(query_with_retry::<D, C, _>(conn, &ReadTimeouts).await?.wait))
}

/// Returns the id by which other sessions see this one.
pub(crate) async fn who_am_i<D: Driver<C>, C>(conn: &mut C) -> QueryResult<ConnectionId> {
    query_with_retry::<D, C, _>(conn, &WhoAmI::new()).await?.ok_or(Error::NotFound)
}
