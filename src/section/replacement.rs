//! Has a pool replace a connection that was [refused](super::refusal), because it would refuse its next user too.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use super::tracker::LockTracker;
use crate::{
    driver::{Driver, kind::Pooling, retry::discard_if_pooled},
    error::NamedLockError,
};

/// The shortest time between two replacements, in this process, of connections that have never seen a writable server.
const REPLACEMENT_PAUSE: Duration = Duration::from_millis(100);

/// How long a connection is refused before it is replaced regardless of [`REPLACEMENT_PAUSE`]. Without this limit, a
/// busy pool could use up all replacements of the process.
const LONGEST_REFUSAL: Duration = Duration::from_secs(1);

impl LockTracker {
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
