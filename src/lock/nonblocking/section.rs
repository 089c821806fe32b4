//! Acquires and releases the locks of a section on an async connection. The locks are freed even if the closure panics
//! or the future is dropped.

use std::{
    any::Any,
    panic::resume_unwind,
    pin::pin,
    time::{Duration, Instant},
};

use super::{
    cancel::{AnyOwnedConnection, AsyncAccess, CloseOnDrop, LocalAccess, disarm_poison, poison_on_drop},
    work::{AsyncWork, catch_panic, catch_panic_local},
};
#[cfg(feature = "job")]
use crate::driver::access::Reborrowed;
use crate::{
    driver::{
        close::Closable, idle_scope::IdleScope, nonblocking::Nonblocking, transaction_manager::TransactionStatus,
    },
    error::NamedLockError,
    lock::owned::Owned,
    name::names::Names,
    nesting,
    section::{
        acquire::Request, kill::kill_own, log_line, outcome::Section, queries::describe_holder,
        replacement::needs_other_connection, tracker::LockTracker,
    },
    value_types::{ConnectionId, SessionInfo},
};

/// A section that holds its locks, on a connection that it borrows or owns. The caller must end the section explicitly,
/// for example with `finish`. Dropping an `ActiveSection` closes its connection.
pub(crate) struct ActiveSection<P: LocalAccess> {
    armed: CloseOnDrop<P>,
    waited: Duration,
    granted: Instant,
    /// Whether the caller will receive an error that occurs at the end of the section.
    is_error_returned: bool,
}

/// The connection and the outcome of a section that has ended.
pub(crate) struct Finished<P, T> {
    pub(crate) conn: P,
    pub(crate) section: Section<T>,
    /// Whether the crate killed the session. A killed session may still be executing one of the closure's statements.
    pub(crate) was_killed: bool,
}

/// The error of a failed attempt to acquire the locks, together with the connection. Dropping this value closes the
/// connection, so take the connection out with `into_parts`.
pub(crate) struct AcquireFailure<P: LocalAccess> {
    armed: CloseOnDrop<P>,
    error: NamedLockError,
    is_broken: bool,
}

/// Acquires the locks and starts a section.
#[allow(clippy::result_large_err, reason = "`Ok` holds the connection too, so a box would save little")]
pub(crate) async fn begin<P: LocalAccess>(
    conn: P,
    names: Names,
    request: Request,
) -> Result<ActiveSection<P>, AcquireFailure<P>> {
    begin_on(CloseOnDrop::new(Closable::new(conn), LockTracker::new(names)), request).await
}

/// Acquires the locks like `begin`, on a connection that the caller has already wrapped in a `CloseOnDrop`.
#[allow(clippy::result_large_err, reason = "`Ok` holds the connection too, so a box would save little")]
pub(crate) async fn begin_on<P: LocalAccess>(
    mut armed: CloseOnDrop<P>,
    request: Request,
) -> Result<ActiveSection<P>, AcquireFailure<P>> {
    let (conn, tracker) = armed.parts();
    if let Err(error) = tracker.acquire::<Nonblocking, _>(conn, &request).await {
        tracker.restore_timeouts::<Nonblocking, _>(conn).await;
        let error = tracker.abort_or(error);
        let is_broken = needs_other_connection::<Nonblocking, _>(conn, &error);
        return Err(AcquireFailure { armed, error, is_broken });
    }
    let waited = request.deadline.elapsed();
    log_line::acquired(tracker, waited);
    Ok(ActiveSection::resume(armed, waited))
}

impl<P: LocalAccess> AcquireFailure<P> {
    /// Returns whether the connection is at fault and was discarded, so that a pool should try another one.
    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken
    }

    pub(crate) fn into_parts(self) -> (P, NamedLockError) {
        (self.armed.disarm(), self.error)
    }

    /// If the error is a `Timeout`, queries the server for the session that holds the lock and adds that session to the
    /// error.
    pub(crate) async fn with_holder(mut self) -> Self {
        if let NamedLockError::Timeout { name, holder, .. } = &mut self.error {
            let (conn, _) = self.armed.parts();
            *holder = describe_holder::<Nonblocking, _>(conn, name).await.ok().flatten().map(SessionInfo::for_error);
        }
        self
    }
}

/// The body of `run` and `run_local`, which differ only in whether the boxed future `$call` is `Send`. A function can't
/// take that future as an argument, because the future borrows the section that the function would consume.
macro_rules! call_and_finish {
    ($active:ident, $call:expr, $is_error_returned:ident) => {{
        let outcome = $active.idle_scope().run(pin!($call)).await;
        $active.is_error_returned = outcome.as_ref().is_ok_and($is_error_returned);
        $active.armed.parts().1.note_failure(!$active.is_error_returned);
        match outcome {
            Ok(value) => $active.finish(value).await.section,
            Err(panic) => {
                $active.finish(()).await;
                resume_unwind(panic)
            }
        }
    }};
}

impl<P: LocalAccess> ActiveSection<P> {
    /// Runs the application's closure, and keeps the locks. Returns the closure's panic as an error.
    pub(crate) fn call<'a, F, Work>(
        &'a mut self,
        work: F,
    ) -> impl Future<Output = Result<Work::Output, Box<dyn Any + Send>>>
    where
        P: AsyncAccess,
        F: FnOnce(&'a mut P::Outer) -> Work + Send + 'a,
        Work: Future + Send + 'a,
    {
        catch_panic(async { nesting::poll(pin!(work(self.armed.parts().0.conn.outer()))).await })
    }

    /// Runs `work` and then releases the locks. If `work` panics, the panic is resumed after the release.
    ///
    /// Given the value of `work`, `is_error_returned` tells whether the caller will receive the section's error.
    pub(crate) async fn run<T, F>(mut self, work: F, is_error_returned: fn(&T) -> bool) -> Section<T>
    where
        P: AsyncAccess,
        T: Send,
        for<'r> F: AsyncFnOnce(&'r mut P::Outer) -> T + AsyncWork<&'r mut P::Outer, T, Future: Send> + Send,
    {
        call_and_finish!(self, self.call(work), is_error_returned)
    }

    /// Like [`call`](Self::call), for a closure that need not be `Send`.
    fn call_local<'a, T>(
        &'a mut self,
        work: impl AsyncFnOnce(&mut P::Outer) -> T + 'a,
    ) -> impl Future<Output = Result<T, Box<dyn Any + Send>>> {
        catch_panic_local(async { nesting::poll(pin!(work(self.armed.parts().0.conn.outer()))).await })
    }

    /// Like [`run`](Self::run), for a closure that need not be `Send`.
    pub(crate) async fn run_local<T>(
        mut self,
        work: impl AsyncFnOnce(&mut P::Outer) -> T,
        is_error_returned: fn(&T) -> bool,
    ) -> Section<T> {
        call_and_finish!(self, self.call_local(work), is_error_returned)
    }

    /// Returns a nested section, without sending a query. Like a re-entrant section, the nested section uses this
    /// section's locks and does not release them.
    #[cfg(feature = "job")]
    pub(crate) fn inside(&mut self) -> ActiveSection<Reborrowed<'_, P>> {
        let waited = self.waited;
        let (conn, tracker) = self.armed.parts();
        let tracker = tracker.inside();
        ActiveSection::resume(CloseOnDrop::new(conn.reborrow(), tracker), waited)
    }

    pub(crate) fn tracker(&mut self) -> &mut LockTracker {
        self.armed.parts().1
    }

    pub(crate) fn conn(&mut self) -> &mut P::Target {
        self.armed.parts().0.conn.connection()
    }

    #[cfg(feature = "job")]
    pub(crate) fn conn_and_tracker(&mut self) -> (&mut P::Target, &mut LockTracker) {
        let (conn, tracker) = self.armed.parts();
        (conn.conn.connection(), tracker)
    }

    /// Returns the `IdleScope` in which to run futures that use this section's connection. Inside that scope, the time
    /// limits of the crate's statements take the section's idle limit into account.
    pub(crate) fn idle_scope(&mut self) -> IdleScope {
        let limit = self.tracker().idle_limit;
        IdleScope::new(self.conn(), limit)
    }

    pub(crate) fn locks(&self) -> &Names {
        self.armed.tracker().names()
    }

    pub(crate) fn session(&self) -> ConnectionId {
        self.armed.tracker().session()
    }

    /// Queries the server to check whether this session still holds all of the locks.
    pub(crate) async fn still_holds(&mut self) -> Result<bool, NamedLockError> {
        let scope = self.idle_scope();
        let (conn, tracker) = self.armed.parts();
        let mut conn = poison_on_drop(conn.conn.connection());
        let holds = scope.run(pin!(tracker.still_holds::<Nonblocking, _>(&mut **conn))).await;
        Ok(disarm_poison(conn, holds)?)
    }

    /// Kills the session, so that a later attempt to release the section's locks returns `Lost`.
    pub(crate) async fn kill(&mut self) {
        kill_own::<Nonblocking, _>(self.armed.parts().0).await;
        self.armed.parts().1.set_killed();
    }

    pub(crate) fn waited(&self) -> Duration {
        self.waited
    }

    /// Returns whether Diesel considers the connection to be outside any transaction. Diesel does not see a transaction
    /// that was begun with raw SQL.
    pub(crate) fn has_no_transaction(&mut self) -> bool {
        matches!(Nonblocking::depth(self.conn()), Ok(0))
    }

    /// Returns whether the server confirms that this session holds the locks. On MariaDB, the session must also be
    /// outside a transaction.
    pub(crate) async fn is_confirmed(&mut self) -> bool {
        let (conn, tracker) = self.armed.parts();
        tracker.is_confirmed::<Nonblocking, _>(conn).await
    }

    /// Ends the section without releasing its locks, so that the next section on this connection can take them over.
    pub(crate) fn keep<T>(self, value: T) -> (Section<T>, CloseOnDrop<P>) {
        let (waited, held, tracker) = (self.waited, self.granted.elapsed(), self.armed.tracker());
        log_line::kept(tracker, waited, held);
        (Section { value, waited, held, error: None }, self.armed)
    }

    /// Starts a section with locks that the session already holds.
    pub(crate) fn resume(armed: CloseOnDrop<P>, waited: Duration) -> Self {
        Self { armed, waited, granted: Instant::now(), is_error_returned: true }
    }

    /// Releases the locks, restores the session's timeouts, and logs the end of the section.
    pub(crate) async fn finish<T>(mut self, value: T) -> Finished<P, T> {
        let (waited, granted, scope) = (self.waited, self.granted, self.idle_scope());
        let (conn, tracker) = self.armed.parts();
        let mut error = scope.run(pin!(tracker.release::<Nonblocking, _>(conn))).await.err();
        let held = granted.elapsed();
        tracker.restore_timeouts::<Nonblocking, _>(conn).await;
        tracker.report_abort::<Nonblocking, _>(conn, &mut error, self.is_error_returned).await;
        log_line::ended(tracker, waited, held, error.as_ref());
        let was_killed = tracker.was_killed();
        Finished { conn: self.armed.disarm(), section: Section { value, waited, held, error }, was_killed }
    }
}

impl<C: AnyOwnedConnection> ActiveSection<Owned<C>> {
    pub(crate) fn conn_ref(&self) -> &C {
        self.armed.conn()
    }
}
