//! Closes a connection, and marks it as broken, if the future that uses it is dropped.
//!
//! A dropped future may leave a response unread, and the next statement would mistake that response for its own. This
//! module has two drop guards for that case. `CloseOnDrop` covers a whole section, and `PoisonOnDrop` covers any other
//! call.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use diesel::{connection::Instrumentation, mysql::Mysql};
use diesel_async::{AsyncConnection, AsyncConnectionCore, AsyncMysqlConnection};
use scopeguard::ScopeGuard;
use tokio::{runtime, time::sleep};

use super::closing::{CLOSE_DETECTION_TIME, ClosingSessions};
use crate::{
    driver::{
        access::{Access, Reborrowed, Within},
        close::{Closable, Handle},
        connection::nonblocking::{AnyConnection, NamedLockConnection},
        kind::Pooling,
        nonblocking::Nonblocking,
        transaction_manager::TransactionStatus,
    },
    lock::owned::Owned,
    section::{log_line, tracker::LockTracker},
    statement::backend::NamedLockBackend,
};

/// A connection that a [`NamedLockGuard`](crate::nonblocking::NamedLockGuard) can own. This trait is implemented for
/// connections that you opened yourself, for connections from bb8's `get_owned()` (feature `bb8`), and for connections
/// from deadpool (feature `deadpool`).
///
/// If you have your own connection manager, implement this trait for its connection type:
/// `impl OwnedConnection for MyConnection {}`.
pub trait OwnedConnection<DB: NamedLockBackend = Mysql>: NamedLockConnection<DB> + Send + Sized + 'static {
    /// Closes the connection without waiting for anything. The crate calls this method when the future that used the
    /// connection is dropped. The call comes from `Drop`, and may happen outside a runtime.
    ///
    /// The default implementation drops the connection. That is enough if the pool closes each connection that comes
    /// back marked as broken. If your pool keeps such connections, override this method to remove the connection from
    /// the pool.
    fn close(self) {
        drop(self);
    }
}

/// An [`OwnedConnection`] of any supported backend. This trait is implemented automatically for every
/// `OwnedConnection`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an async connection that a guard can own",
    note = "`acquire` takes the connection by value; for a borrowed one, use `run`",
    note = "for a pooled connection, enable the feature `deadpool`, or enable `bb8` and use `get_owned()`"
)]
pub trait AnyOwnedConnection: AnyConnection + 'static {
    #[doc(hidden)]
    const CLOSE: fn(Self);
}

impl<DB: NamedLockBackend, C: AsyncConnectionCore<Backend = DB> + OwnedConnection<DB>> AnyOwnedConnection for C {
    const CLOSE: fn(Self) = Self::close;
}

impl OwnedConnection for AsyncMysqlConnection {}

#[cfg(feature = "mariadb")]
impl OwnedConnection<diesel::mariadb::Mariadb> for diesel_async::AsyncMariadbConnection {}

#[cfg(feature = "bb8")]
impl<M, DB: NamedLockBackend> OwnedConnection<DB> for bb8::PooledConnection<'static, M> where
    M: bb8::ManageConnection<Connection: NamedLockConnection<DB>>
{
}

/// deadpool does not discard a broken connection until the next checkout, so `close` removes the connection from the
/// pool.
#[cfg(feature = "deadpool")]
impl<M, DB: NamedLockBackend> OwnedConnection<DB> for deadpool::managed::Object<M>
where
    M: deadpool::managed::Manager<Type: NamedLockConnection<DB>> + 'static,
{
    fn close(self) {
        drop(Self::take(self));
    }
}

/// A value that owns or borrows an async connection, and gives a section access to it. The value need not be `Send`.
pub(crate) trait LocalAccess: Access<Target: AnyConnection> + Sized {
    /// Disposes of a connection that has been closed. Does nothing for a borrowed connection. If `keeps_pool_slot` is
    /// true, an owned connection keeps its place in the pool until the server has had time to notice the close.
    fn discard(self, _keeps_pool_slot: bool) {}
}

impl<C: AnyConnection> LocalAccess for &mut C {}

impl<O: ?Sized, C: AnyConnection, G: FnMut(&mut O) -> &mut C> LocalAccess for Within<'_, O, G> {}

impl<P: LocalAccess> LocalAccess for Reborrowed<'_, P> {}

impl<C: AnyOwnedConnection> LocalAccess for Owned<C> {
    fn discard(self, keeps_pool_slot: bool) {
        // Catch a panic of `close`, because some pools panic if a connection is dropped outside a runtime.
        let conn = scopeguard::guard(self.0, |conn| drop(catch_unwind(AssertUnwindSafe(|| C::CLOSE(conn)))));
        if keeps_pool_slot && let Ok(runtime) = runtime::Handle::try_current() {
            runtime.spawn(async move {
                sleep(CLOSE_DETECTION_TIME).await;
                drop(conn);
            });
        }
    }
}

/// A [`LocalAccess`] for a section whose future must be `Send`.
pub(crate) trait AsyncAccess: LocalAccess + Send {}

impl<P: LocalAccess + Send> AsyncAccess for P {}

/// Marks the connection as broken, and closes it by calling `disconnect`. The server notices the close when the running
/// statement ends, or within a second if that statement is waiting for a lock.
fn mark_and_close<H: Handle>(conn: &mut H, disconnect: fn(&mut H)) {
    let close = |conn: &mut H| {
        Nonblocking::mark_broken(conn.conn());
        disconnect(conn);
    };
    if catch_unwind(AssertUnwindSafe(|| close(conn))).is_err() {
        // Either the application's `Instrumentation` hook or the `to_connection` function of `run_within` has panicked.
        // Remove the hook and try again.
        let close_without_hooks = || {
            conn.conn().set_instrumentation(None::<Box<dyn Instrumentation>>);
            close(conn);
        };
        let _ = catch_unwind(AssertUnwindSafe(close_without_hooks));
    }
}

/// A drop guard that closes the connection if the future of a section is dropped before the section has ended.
///
/// The connection can't be reused in that case. `Drop` can't await an outstanding response, and the next statement
/// would mistake that response for its own.
pub(crate) struct CloseOnDrop<P: LocalAccess> {
    /// The connection, or `None` once `disarm` has taken it.
    conn: Option<Closable<P>>,
    tracker: LockTracker,
    /// The runtime in which this value was created, if any.
    runtime: Option<runtime::Handle>,
    /// Tracks the sessions that are still on the server after their waits were cancelled. Set only if the connection
    /// belongs to a `NamedLockPool`.
    closing: Option<Arc<ClosingSessions>>,
}

impl<P: LocalAccess> CloseOnDrop<P> {
    pub(crate) fn new(conn: Closable<P>, tracker: LockTracker) -> Self {
        Self { conn: Some(conn), tracker, runtime: runtime::Handle::try_current().ok(), closing: None }
    }

    /// Arranges for the session to be recorded in `closing` if this value is dropped while the session waits for a
    /// lock. Use this only for an owned connection.
    pub(crate) fn counted_in(mut self, closing: Arc<ClosingSessions>) -> Self {
        self.closing = Some(closing);
        self
    }

    pub(crate) fn parts(&mut self) -> (&mut Closable<P>, &mut LockTracker) {
        (self.conn.as_mut().expect(ARMED), &mut self.tracker)
    }

    pub(crate) fn conn(&self) -> &P {
        &self.conn.as_ref().expect(ARMED).conn
    }

    pub(crate) fn tracker(&self) -> &LockTracker {
        &self.tracker
    }

    /// Disarms the drop guard, so that the connection stays usable. Call this only when no response is outstanding.
    pub(crate) fn disarm(mut self) -> P {
        self.conn.take().expect(ARMED).conn
    }
}

const ARMED: &str = "armed until it is disarmed, which consumes it";

impl<P: LocalAccess> Drop for CloseOnDrop<P> {
    fn drop(&mut self) {
        if let Some(mut conn) = self.conn.take() {
            // Enter the runtime, because dropping the connection may make its pool open a replacement.
            let _entered = self.runtime.as_ref().map(runtime::Handle::enter);
            let closing = self.closing.as_ref().filter(|_| self.tracker.may_be_waiting());
            // Don't kill the session if it may be waiting for a lock and its pool closes broken connections. When
            // Diesel's statement cache is disabled, `close_socket` has no effect, and the socket stays open until the
            // pool closes it. A waiting session does not read the statement that kills it, and the unread statement
            // would keep the session from noticing that the socket was closed.
            let pool_closes = closing.is_some() && Pooling::of::<P::Target>() == Pooling::ClosesBroken;
            mark_and_close(&mut conn, if pool_closes { Handle::close_socket } else { Handle::close_or_kill });
            conn.conn.discard(closing.is_some_and(|closing| !closing.try_add()));
            log_line::dropped(&self.tracker);
        }
    }
}

/// A drop guard that [poisons](poison) the connection if the enclosing future is dropped before it calls
/// [`disarm_poison`].
pub(crate) type PoisonOnDrop<'c, C> = ScopeGuard<&'c mut C, fn(&'c mut C)>;

pub(crate) fn poison_on_drop<C: AnyConnection>(conn: &mut C) -> PoisonOnDrop<'_, C> {
    scopeguard::guard(conn, poison)
}

/// Marks the connection as broken and closes it, which also frees the locks of any enclosing section.
///
/// The mark alone is not enough. It does not stop the application's own statements, which would mistake an outstanding
/// response for their own, and some pools reuse a marked connection.
pub(crate) fn poison<C: AnyConnection>(conn: &mut C) {
    mark_and_close(conn, Handle::close_or_kill);
}

/// Disarms the drop guard, so that the connection stays usable. Call this only when no response is outstanding.
pub(crate) fn disarm_poison<C: AnyConnection, T>(conn: PoisonOnDrop<'_, C>, response: T) -> T {
    ScopeGuard::into_inner(conn);
    response
}
