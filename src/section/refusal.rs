//! Refuses a section whose lock would not protect it, and has the pool replace such a connection.
//!
//! The statements that request locks also return the [`SessionState`]. The check therefore follows the grant, and a
//! refused section releases its locks again.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use diesel::{expression::QueryMetadata, mysql::Mysql, query_builder::Query};

use super::{acquire::Request, raw_transaction, tracker::LockTracker, transport, waiting::classify_failure};
#[cfg(any(feature = "job", feature = "migrations"))]
use crate::name::LockName;
use crate::{
    driver::{
        Driver,
        kind::Pooling,
        retry::{Failed, discard_if_pooled},
    },
    error::NamedLockError,
    statement::{
        Statement,
        backend::Mariadb,
        state::{SessionState, WithState},
    },
};

/// The shortest time between two replacements, in this process, of connections that have never seen a writable server.
const REPLACEMENT_PAUSE: Duration = Duration::from_millis(100);

/// How long a connection is refused before it is replaced regardless of [`REPLACEMENT_PAUSE`]. Without this limit, a
/// busy pool could use up all replacements of the process.
const LONGEST_REFUSAL: Duration = Duration::from_secs(1);

pub(super) fn with_state<D: Driver<C>, C, S>(statement: &S) -> WithState<'_, S> {
    WithState { statement, reads_transport: D::uses_mysql_async() }
}

/// Sends a statement that requests locks, and stores the session's state in `state`.
pub(super) async fn request_locks<'a, D: Driver<C>, C, S: Statement>(
    conn: &mut C,
    statement: &'a S,
    state: &mut Option<SessionState>,
) -> Result<S::Response, Failed>
where
    WithState<'a, S>: Statement<Response = (S::Response, SessionState)>,
    Mysql: QueryMetadata<<WithState<'a, S> as Query>::SqlType>,
    Mariadb: QueryMetadata<<WithState<'a, S> as Query>::SqlType>,
{
    let (response, found) = D::query_diagnosed(conn, &with_state::<D, C, _>(statement)).await?;
    *state = Some(found);
    Ok(response)
}

impl LockTracker {
    /// Returns an error if the state from the last request for a lock rules the section out. A section that only
    /// borrows its locks has sent no such request, and is checked only if it is about to begin a transaction.
    pub(super) async fn check_state<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        request: &Request,
    ) -> Result<(), NamedLockError> {
        let name = || request.slots.as_ref().map_or(self.names.first(), |slots| &slots.family).clone();
        let failed = |error| classify_failure(&name(), request.deadline, Failed { number: None, error });
        let Some(state) = self.state else {
            // Diesel's `BEGIN` would commit a raw transaction. Inside its own transaction, Diesel sets a savepoint.
            let sends_begin = request.begins_transaction && self.outer_depth == 0;
            return match sends_begin && raw_transaction::is_open_by_mistake::<D, C>(conn).await.map_err(failed)? {
                true => Err(NamedLockError::OpenTransaction { name: name(), depth: 0 }),
                false => Ok(()),
            };
        };
        if transport::has_switched::<D, C>(conn, state, self.timeouts.is_some().into()).await.map_err(failed)? {
            return Err(NamedLockError::SwitchedToSocket { name: name() });
        }
        let is_checked = raw_transaction::is_checked::<D, C>(conn, state);
        // If a pool has checked the connection out for the section, its caller can't have switched autocommit off.
        let has_leaked_setting = request.is_for_pool && !state.autocommit;
        if is_checked && (has_leaked_setting || raw_transaction::is_open::<D, C>(conn, state).await.map_err(failed)?) {
            return Err(NamedLockError::OpenTransaction { name: name(), depth: 0 });
        }
        if state.is_read_only && !request.allows_read_only {
            return Err(NamedLockError::ReadOnly { name: name() });
        }
        D::with_history(conn, |history| history.was_writable |= !state.is_read_only);
        self.checked_start = is_checked.then_some(state);
        Ok(())
    }

    /// Discards a pooled connection after `error`, if the connection would refuse its next user too.
    pub(super) async fn discard_if_refused<D: Driver<C>, C>(&mut self, conn: &mut C, error: &NamedLockError) {
        let is_useless = match error {
            NamedLockError::OpenTransaction { depth: 0, .. } => true,
            NamedLockError::ReadOnly { .. } => Pooling::of::<C>() != Pooling::Plain && is_replacement_due::<D, C>(conn),
            _ => false,
        };
        if is_useless {
            self.killed = discard_if_pooled::<D, C>(conn).await;
        }
    }
}

/// Returns whether to replace a connection to a read-only server now.
///
/// After a demotion, a new connection may reach the new primary, so the old one is replaced at once. But while the
/// address still leads to a read-only server, replacing each refused connection would flood that server with logins.
fn is_replacement_due<D: Driver<C>, C>(conn: &mut C) -> bool {
    static LAST: Mutex<Option<Instant>> = Mutex::new(None);
    let is_overdue = D::with_history(conn, |history| {
        history.was_writable || history.first_refusal.get_or_insert_with(Instant::now).elapsed() >= LONGEST_REFUSAL
    });
    if is_overdue == Some(true) {
        return true;
    }
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    let is_due = last.is_none_or(|last| last.elapsed() >= REPLACEMENT_PAUSE);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

/// Returns whether a pool should try another connection after a failed acquire.
pub(crate) fn needs_other_connection<D: Driver<C>, C>(conn: &mut C, error: &NamedLockError) -> bool {
    match error {
        NamedLockError::Broken { .. } => true,
        NamedLockError::OpenTransaction { .. } | NamedLockError::ReadOnly { .. } => D::depth(conn).is_err(),
        _ => false,
    }
}

/// Prepares for statements that a job or a migration sends without its lock. The inner error refuses the connection, as
/// a section would, if it has switched to a socket or is inside a raw transaction. Otherwise returns the session's
/// state.
#[cfg(any(feature = "job", feature = "migrations"))]
pub(crate) async fn check_without_lock<D: Driver<C>, C>(
    conn: &mut C,
    name: &LockName,
) -> Result<Result<SessionState, NamedLockError>, Failed> {
    // Check the transport before the test for a transaction, which may send a `SET`.
    let state = raw_transaction::read_state::<D, C>(conn).await?;
    if transport::has_switched::<D, C>(conn, state, 0).await.map_err(|error| Failed { number: None, error })? {
        return Ok(Err(NamedLockError::SwitchedToSocket { name: name.clone() }));
    }
    if raw_transaction::commit_unless_raw::<D, C>(conn, state).await? {
        return Ok(Ok(state));
    }
    discard_if_pooled::<D, C>(conn).await;
    Ok(Err(NamedLockError::OpenTransaction { name: name.clone(), depth: 0 }))
}
