//! Refuses a section whose lock would not protect it.
//!
//! The statements that request locks also return the [`SessionState`]. The check therefore follows the grant, and a
//! refused section releases its locks again.

use super::{acquire::Request, raw_transaction, tracker::LockTracker, transport, waiting::classify_failure};
use crate::{
    driver::{Driver, open_transaction, retry::Failed, state_query::with_state},
    error::NamedLockError,
    nesting::Origin,
    statement::{
        Statement,
        state::{SessionState, WithState},
    },
};
#[cfg(any(feature = "job", feature = "migrations"))]
use crate::{
    driver::{retry::discard_if_pooled, state_query::read_state},
    name::LockName,
};

/// Sends a statement that requests locks, and stores the session's state in `state`.
pub(super) async fn request_locks<'a, D: Driver<C>, C, S: Statement>(
    conn: &mut C,
    statement: &'a S,
    state: &mut Option<SessionState>,
) -> Result<S::Response, Failed>
where
    WithState<'a, S>: Statement<Response = (S::Response, SessionState)>,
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
        let is_checked = open_transaction::is_checked::<D, C>(conn, state);
        // If a pool has checked the connection out for the section, its caller can't have switched autocommit off.
        let has_leaked_setting = request.is_for_pool && !state.autocommit;
        if is_checked && (has_leaked_setting || open_transaction::is_open::<D, C>(conn, state).await.map_err(failed)?) {
            return Err(NamedLockError::OpenTransaction { name: name(), depth: 0 });
        }
        if state.is_read_only && !request.allows_read_only {
            return Err(NamedLockError::ReadOnly { name: name(), origin: Origin::here() });
        }
        D::with_history(conn, |history| history.was_writable |= !state.is_read_only);
        self.checked_start = is_checked.then_some(state);
        Ok(())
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
    let state = read_state::<D, C>(conn).await?;
    if transport::has_switched::<D, C>(conn, state, 0).await.map_err(|error| Failed { number: None, error })? {
        return Ok(Err(NamedLockError::SwitchedToSocket { name: name.clone() }));
    }
    if raw_transaction::commit_unless_raw::<D, C>(conn, state).await? {
        return Ok(Ok(state));
    }
    discard_if_pooled::<D, C>(conn).await;
    Ok(Err(NamedLockError::OpenTransaction { name: name.clone(), depth: 0 }))
}
