//! The implementation of the `operator` functions. It is generic over the driver, so the blocking and async APIs share
//! it.

use std::{collections::BTreeMap, time::Duration};

use diesel::result::QueryResult;

use super::{
    diagnosis,
    error::OperatorError,
    named_locks::{LockState, NamedLocks},
    report::ServerReport,
    sql::{
        self, Privilege, facts,
        named_locks::{LockRow, lock_rows},
    },
};
use crate::{
    driver::{Driver, retry::query_with_retry},
    lock::NamedLock,
    name::{LockName, slots::Slots},
    section::{
        kill,
        queries::{describe_session, holds_lock, who_am_i, who_holds},
    },
    statement::kill::KillWouldCommit,
    value_types::{ConnectionId, SessionInfo},
};

pub(crate) async fn named_locks<D: Driver<C>, C>(conn: &mut C) -> Result<NamedLocks, OperatorError> {
    let mut unassigned_waiters = Vec::new();
    let mut locks = BTreeMap::new();
    for LockRow { name, holds, held_ms, connection_id, process } in lock_rows::<D, C>(conn).await? {
        let session = process.into_session_info(connection_id.into());
        let Some(name) = name else {
            unassigned_waiters.push(session);
            continue;
        };
        let lock =
            locks.entry(name.clone()).or_insert(LockState { name, holder: None, held_for: None, waiters: Vec::new() });
        if holds {
            lock.holder = Some(session);
            lock.held_for = held_ms.and_then(|ms| u64::try_from(ms).ok()).map(Duration::from_millis);
        } else {
            lock.waiters.push(session);
        }
    }
    Ok(NamedLocks { locks: locks.into_values().collect(), unassigned_waiters })
}

pub(crate) async fn holders<D: Driver<C>, C>(conn: &mut C, lock: &NamedLock) -> QueryResult<Vec<SessionInfo>> {
    let mut holder_ids = Vec::new();
    for name in lock.slots().map_or(lock.names(), Slots::all) {
        holder_ids.push(who_holds::<D, C>(conn, name).await?.holder);
    }
    if lock.slots().is_some() {
        // For permits and shared locks, the first entry is the holder of the turnstile. Unless that session also holds
        // every slot, it is still waiting at the front of the queue, so don't report it as a holder.
        let turnstile_holder = holder_ids.remove(0);
        if holder_ids.iter().any(|holder| *holder != turnstile_holder) {
            holder_ids.retain(|holder| *holder != turnstile_holder);
        }
    }
    let mut holders: Vec<SessionInfo> = Vec::new();
    for session in holder_ids.into_iter().flatten() {
        if holders.iter().all(|holder| holder.connection_id != session) {
            holders.push(describe_session::<D, C>(conn, session).await?);
        }
    }
    Ok(holders)
}

pub(crate) async fn break_lock<D: Driver<C>, C>(
    conn: &mut C,
    name: &LockName,
) -> Result<Option<SessionInfo>, OperatorError> {
    let lookup = who_holds::<D, C>(conn, name).await?;
    let Some(session) = lookup.holder else { return Ok(None) };
    let holder = describe_session::<D, C>(conn, session).await?;
    Ok(kill_holder::<D, C>(conn, name, session).await?.then_some(holder))
}

pub(crate) async fn kill_holder<D: Driver<C>, C>(
    conn: &mut C,
    name: &LockName,
    session: ConnectionId,
) -> Result<bool, OperatorError> {
    if holds_lock::<D, C>(conn, name).await? {
        let connection_id = who_am_i::<D, C>(conn).await?;
        return Err(OperatorError::HeldHere { name: name.clone(), connection_id });
    }
    if query_with_retry::<D, C, _>(conn, &KillWouldCommit).await? {
        let needs_kill = who_holds::<D, C>(conn, name).await?.holder == Some(session);
        return if needs_kill { Err(OperatorError::InTransaction { name: name.clone() }) } else { Ok(false) };
    }
    match kill::kill_holder::<D, C>(conn, session, name).await {
        Ok(killed) => Ok(killed),
        Err(error) => Err(sql::explain::<D, C>(conn, Privilege::Kill, error).await),
    }
}

pub(crate) async fn server_report<D: Driver<C>, C>(conn: &mut C) -> QueryResult<ServerReport> {
    facts::gather::<D, C>(conn).await.map(diagnosis::report)
}
