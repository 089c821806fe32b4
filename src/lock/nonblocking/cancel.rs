//! What happens to a connection if the future that uses it is dropped.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use diesel::mysql::Mysql;
use diesel_async::{AsyncConnectionCore, AsyncMysqlConnection};
use scopeguard::ScopeGuard;
use tokio::{runtime, time::sleep};

use super::closing::{CLOSE_DETECTION_TIME, ClosingSessions};
use crate::{
    driver::{
        access::{Access, Reborrowed, Within},
        close::{Closable, Handle},
        connection::nonblocking::{AnyConnection, NamedLockConnection},
        kind::Pooling,
        status::nonblocking as status,
    },
    lock::owned::Owned,
    section::{log_line, tracker::LockTracker},
    statement::backend::NamedLockBackend,
};

/// A connection that a [`NamedLockGuard`](crate::nonblocking::NamedLockGuard) can own: plain, from bb8's `get_owned()`
/// (feature `bb8`), or from deadpool (feature `deadpool`).
///
/// For a manager of your own, implement it: `impl OwnedConnection for MyConnection {}`.
pub trait OwnedConnection<DB: NamedLockBackend = Mysql>: NamedLockConnection<DB> + Send + Sized + 'static {
    /// Closes the connection without waiting for anything, because the future that used it was dropped. Called from
    /// `Drop`, also outside a runtime.
    ///
    /// Defaults to dropping it, which is right if its pool then closes a connection that is marked broken. Otherwise,
    /// take the connection out of the pool.
    fn close(self) {
        drop(self);
    }
}

/// An [`OwnedConnection`] of any supported backend. There is nothing to implement.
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

/// deadpool keeps a broken connection until it would hand that connection out.
#[cfg(feature = "deadpool")]
impl<M, DB: NamedLockBackend> OwnedConnection<DB> for deadpool::managed::Object<M>
where
    M: deadpool::managed::Manager<Type: NamedLockConnection<DB>> + 'static,
{
    fn close(self) {
        drop(Self::take(self));
    }
}

/// A connection that a section owns or borrows.
pub(crate) trait AsyncAccess: Access<Target: AnyConnection> + Send + Sized {
    /// Disposes of a closed connection. With `keeps_pool_slot`, an owned one keeps its place in its pool until the
    /// server has noticed.
    fn discard(self, _keeps_pool_slot: bool) {}
}

impl<C: AnyConnection> AsyncAccess for &mut C {}

impl<O: Send + ?Sized, C: AnyConnection, G: FnMut(&mut O) -> &mut C + Send> AsyncAccess for Within<'_, O, G> {}

impl<P: AsyncAccess> AsyncAccess for Reborrowed<'_, P> {}

impl<C: AnyOwnedConnection> AsyncAccess for Owned<C> {
    fn discard(self, keeps_pool_slot: bool) {
        // Outside a runtime, some pools panic when a connection is dropped.
        let conn = scopeguard::guard(self.0, |conn| drop(catch_unwind(AssertUnwindSafe(|| C::CLOSE(conn)))));
        if keeps_pool_slot && let Ok(runtime) = runtime::Handle::try_current() {
            runtime.spawn(async move {
                sleep(CLOSE_DETECTION_TIME).await;
                drop(conn);
            });
        }
    }
}

/// The server notices that the connection is closed: after the statement that runs or, if that waits for a lock, within
/// a second.
fn mark_and_close<H: Handle>(conn: &mut H, disconnect: fn(&mut H)) {
    let close = |conn: &mut H| {
        status::mark_broken(conn.conn());
        disconnect(conn);
    };
    if catch_unwind(AssertUnwindSafe(|| close(conn))).is_err() {
        // A hook of the application has panicked, or the `to_connection` of `run_within`.
        let close_without_hooks = || {
            status::silence(conn.conn());
            close(conn);
        };
        let _ = catch_unwind(AssertUnwindSafe(close_without_hooks));
    }
}

/// A connection in the middle of a section. If this value is dropped, the session is discarded: no response can be
/// awaited, and an outstanding response would be taken for the response to the next statement.
pub(crate) struct CloseOnDrop<P: AsyncAccess> {
    /// `None` once it is disarmed.
    conn: Option<Closable<P>>,
    tracker: LockTracker,
    /// The runtime that it was armed in.
    runtime: Option<runtime::Handle>,
    /// Those of the pool that the connection belongs to.
    closing: Option<Arc<ClosingSessions>>,
}

impl<P: AsyncAccess> CloseOnDrop<P> {
    pub(crate) fn new(conn: Closable<P>, tracker: LockTracker) -> Self {
        Self { conn: Some(conn), tracker, runtime: runtime::Handle::try_current().ok(), closing: None }
    }

    /// If this is dropped during a wait, its session counts as one of these. For a connection that is owned.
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

    /// Disarms it: nothing is in flight any more.
    pub(crate) fn disarm(mut self) -> P {
        self.conn.take().expect(ARMED).conn
    }
}

const ARMED: &str = "armed until it is disarmed, which consumes it";

impl<P: AsyncAccess> Drop for CloseOnDrop<P> {
    fn drop(&mut self) {
        if let Some(mut conn) = self.conn.take() {
            // The pool may have to replace it.
            let _entered = self.runtime.as_ref().map(runtime::Handle::enter);
            let closing = self.closing.as_ref().filter(|_| self.tracker.may_be_waiting());
            // Without a statement cache, only the pool closes the socket. A waiting session would not notice that
            // behind an unread `KILL`.
            let pool_closes = closing.is_some() && Pooling::of::<P::Target>() == Pooling::HeedsMark;
            mark_and_close(&mut conn, if pool_closes { Handle::close_socket } else { Handle::hang_up });
            conn.conn.discard(closing.is_some_and(|closing| !closing.try_add()));
            log_line::dropped(&self.tracker);
        }
    }
}

/// Marks the connection broken if this value is dropped, with the future around it, before it is [`finished`]. An
/// outstanding response would be taken for the next one.
pub(crate) type PoisonOnDrop<'c, C> = ScopeGuard<&'c mut C, fn(&'c mut C)>;

pub(crate) fn poison_on_drop<C: AnyConnection>(conn: &mut C) -> PoisonOnDrop<'_, C> {
    scopeguard::guard(conn, |conn| status::mark_broken(conn))
}

/// Also kills the session, since a pool may ignore the mark. An outer section loses its lock, as when any section is
/// dropped.
pub(crate) fn kill_on_drop<C: AnyConnection>(conn: &mut C) -> PoisonOnDrop<'_, C> {
    scopeguard::guard(conn, |conn| mark_and_close::<C>(conn, Handle::hang_up))
}

/// Disarms it: nothing is in flight any more.
pub(crate) fn finished<C: AnyConnection, T>(conn: PoisonOnDrop<'_, C>, response: T) -> T {
    ScopeGuard::into_inner(conn);
    response
}
