//! Extends the time limit for responses while a lock is held under an idle limit.
//!
//! The server keeps the session's locks until the idle limit expires, so the holder's statements can afford to wait out
//! a network stall. The closure receives the bare connection, in which this crate can't store a setting. The idle limit
//! is therefore kept in a task-local variable, which is set while the holder's future is polled.

use std::{pin::Pin, ptr, time::Duration};

use tokio::task::futures::TaskLocalFuture;

use super::{
    RESPONSE_LIMIT, connection::nonblocking::AnyConnection, nonblocking::Nonblocking,
    transaction_manager::TransactionStatus,
};

tokio::task_local! {
    static CURRENT: IdleScope;
}

/// The idle limit of one connection. The connection is identified by its address, so it must not move while the scope
/// is in use.
#[derive(Clone, Copy, Default)]
pub(crate) struct IdleScope {
    address: usize,
    limit: Option<Duration>,
}

impl IdleScope {
    /// Returns a scope that applies `limit` to `conn`. If `limit` is `None`, returns the scope of the outer section.
    pub(crate) fn new<C: AnyConnection>(conn: &mut C, limit: Option<Duration>) -> Self {
        if limit.is_some() { Self { address: address(conn), limit } } else { Self::current() }
    }

    /// Runs `future` in this scope. The future is borrowed because owning it would nest its type more deeply, and
    /// nested sections would then reach the compiler's recursion limit sooner.
    pub(crate) fn run<F: Future>(self, future: Pin<&mut F>) -> TaskLocalFuture<Self, Pin<&mut F>> {
        CURRENT.scope(self, future)
    }

    fn current() -> Self {
        CURRENT.try_with(|scope| *scope).unwrap_or_default()
    }
}

/// Returns the idle limit under which this connection holds a lock.
pub(crate) fn idle_limit<C: AnyConnection>(conn: &mut C) -> Option<Duration> {
    let scope = IdleScope::current();
    scope.limit.filter(|_| scope.address == address(conn))
}

/// Returns how long to wait for a response: two thirds of the idle limit, but at least [`RESPONSE_LIMIT`]. The last
/// third is reserved for the interval between two pings, and for stopping the closure's work.
pub(super) fn response_limit<C: AnyConnection>(conn: &mut C) -> Duration {
    // Don't extend the limit for a connection that is marked as broken. It may be out of sync, in which case its
    // responses are not worth waiting for.
    let limit = idle_limit(conn).filter(|_| Nonblocking::depth(conn).is_ok());
    limit.map_or(RESPONSE_LIMIT, |limit| RESPONSE_LIMIT.max(limit * 2 / 3))
}

/// Returns the address of Diesel's transaction status, which identifies the connection. This address is the same for a
/// pooled connection and for the connection that it wraps.
fn address<C: AnyConnection>(conn: &mut C) -> usize {
    ptr::from_mut(Nonblocking::status(conn)).addr()
}
