//! Lets the statements of a holder outlast a stall of the network, since the server keeps its locks for the idle limit.
//!
//! A closure gets the bare connection, which has no room for a setting of this crate. So the limit is local to the
//! holder's future.

use std::{pin::Pin, ptr, time::Duration};

use tokio::task::futures::TaskLocalFuture;

use super::{RESPONSE_LIMIT, connection::nonblocking::AnyConnection, status::nonblocking as status};

tokio::task_local! {
    static CURRENT: IdleScope;
}

/// The idle limit of one connection, which must not move while this is in use.
#[derive(Clone, Copy, Default)]
pub(crate) struct IdleScope {
    address: usize,
    limit: Option<Duration>,
}

impl IdleScope {
    /// Without a limit, the scope of an outer section continues.
    pub(crate) fn new<C: AnyConnection>(conn: &mut C, limit: Option<Duration>) -> Self {
        if limit.is_some() { Self { address: address(conn), limit } } else { Self::current() }
    }

    /// The future is borrowed, so that nested sections come no closer to the compiler's recursion limit.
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

/// Returns how long a response may take. The last third of an idle limit is left for the time between two pings, and
/// for stopping the work.
pub(super) fn response_limit<C: AnyConnection>(conn: &mut C) -> Duration {
    // A connection that is marked broken may be out of sync, and then no response is worth waiting for.
    let limit = idle_limit(conn).filter(|_| status::depth(conn).is_ok());
    limit.map_or(RESPONSE_LIMIT, |limit| RESPONSE_LIMIT.max(limit * 2 / 3))
}

/// The address of the status is the same for a pooled connection and for the plain one inside it.
fn address<C: AnyConnection>(conn: &mut C) -> usize {
    ptr::from_mut(status::status(conn)).addr()
}
