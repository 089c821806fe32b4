//! Acquires and releases the locks of a section on a blocking connection. The locks are released even if the closure
//! panics.

use std::{
    mem,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    time::{Duration, Instant},
};

use diesel::{
    Connection,
    connection::Instrumentation,
    result::{Error, QueryResult},
};
use log::warn;
use scopeguard::{OnUnwind, ScopeGuard};

use super::transaction::transaction;
#[cfg(feature = "job")]
use crate::driver::access::Reborrowed;
use crate::{
    driver::{
        access::Access,
        blocking::{Blocking, ready},
        cache,
        connection::AnyConnection,
        hook,
        transaction_manager::TransactionStatus,
    },
    error::NamedLockError,
    lock::{NamedLock, owned::Owned},
    name::{LockName, names::Names},
    nesting,
    section::{
        acquire::Request,
        after_panic::Enclosing,
        kill::kill_own,
        log_line::{self, TARGET},
        outcome::Section,
        queries::{describe_holder, held_on},
        tracker::LockTracker,
    },
    statement::holder::ServerIncarnation,
    value_types::{ConnectionId, SessionInfo},
};

/// A section that holds its locks, on a connection that it borrows or owns.
///
/// The caller must end the section explicitly, for example with `finish`. Dropping an `ActiveSection` releases its
/// locks only if the thread is panicking.
pub(crate) struct ActiveSection<P: BlockingAccess> {
    guarded: Guarded<P>,
    waited: Duration,
    granted: Instant,
    /// Whether the user's closure returned `Err`. `clear_cache_if_failed` reads and resets this flag.
    returned_error: bool,
    /// Whether the caller will receive an error that occurs at the end of the section.
    is_error_returned: bool,
}

/// A value that owns or borrows a blocking connection, and gives a section access to it.
pub(crate) trait BlockingAccess: Access<Target: AnyConnection> {}

impl<P: Access<Target: AnyConnection>> BlockingAccess for P {}

/// A scope guard that contains a connection and its `LockTracker`. If the guard is dropped during a panic, it releases
/// the locks.
type Guarded<P> = ScopeGuard<(P, LockTracker), fn((P, LockTracker)), OnUnwind>;

/// Acquires the locks and starts a section. If the wait times out, the error reports which session holds the lock.
pub(crate) fn enter<P: BlockingAccess>(conn: P, lock: &NamedLock) -> Result<ActiveSection<P>, NamedLockError> {
    begin(conn, lock.locks().clone(), lock.request()?)
        .map_err(|(mut conn, error)| with_holder(error, conn.connection()))
}

/// Acquires the locks and starts a section. On failure, returns the connection together with the error.
pub(crate) fn begin<P: BlockingAccess>(
    conn: P,
    names: Names,
    request: Request,
) -> Result<ActiveSection<P>, (P, NamedLockError)> {
    // Set up the scope guard first, because the application's `Instrumentation` hook may panic while the locks are
    // being acquired.
    let mut guarded = guard(conn, LockTracker::new(names));
    let (conn, tracker) = &mut *guarded;
    if let Err(error) = ready(tracker.acquire::<Blocking, _>(conn.connection(), &request)) {
        restore_timeouts(conn.connection(), tracker);
        let error = tracker.abort_or(error);
        return Err((ScopeGuard::into_inner(guarded).0, error));
    }
    let waited = request.deadline.elapsed();
    log_line::acquired(tracker, waited);
    Ok(ActiveSection { guarded, waited, granted: Instant::now(), returned_error: false, is_error_returned: true })
}

/// Starts a section with locks that the session already holds.
pub(crate) fn resume<P: BlockingAccess>(conn: P, tracker: LockTracker, waited: Duration) -> ActiveSection<P> {
    ActiveSection {
        guarded: guard(conn, tracker),
        waited,
        granted: Instant::now(),
        returned_error: false,
        is_error_returned: true,
    }
}

fn guard<P: BlockingAccess>(conn: P, tracker: LockTracker) -> Guarded<P> {
    scopeguard::guard_on_unwind((conn, tracker), |(mut conn, tracker)| {
        // This code runs during a panic. `conn.connection()` may call the user's `to_connection` function (see
        // `run_within`), and a second panic from that function would abort the process.
        let _ = catch_unwind(AssertUnwindSafe(|| release_unwinding(conn.connection(), tracker)));
    })
}

impl<P: BlockingAccess> ActiveSection<P> {
    /// Calls the application's closure, and keeps the locks.
    pub(crate) fn call<T>(&mut self, work: impl FnOnce(&mut P::Outer) -> T) -> T {
        nesting::call(|| work(self.guarded.0.outer()))
    }

    pub(crate) fn run<T>(mut self, work: impl FnOnce(&mut P::Outer) -> T) -> Section<T> {
        let value = self.call(work);
        self.finish(value).1
    }

    pub(crate) fn run_fallible<T, E>(
        mut self,
        work: impl FnOnce(&mut P::Outer) -> Result<T, E>,
    ) -> Section<Result<T, E>> {
        let result = self.call(work);
        self.note_result(&result);
        self.is_error_returned = result.is_ok();
        self.finish(result).1
    }

    /// Releases the locks like `finish`, on behalf of a destructor, which can't return an error.
    pub(crate) fn finish_on_drop(mut self) {
        self.is_error_returned = false;
        self.tracker().always_restore_autocommit();
        let _ = self.finish(());
    }

    /// Runs `work` in a transaction, on behalf of a guard. If a statement has failed, clears the statement cache both
    /// before and after the transaction, because the guard's owner may retry that statement before the release.
    pub(crate) fn transaction<T, E: From<Error>>(
        &mut self,
        work: impl FnOnce(&mut P::Target) -> Result<T, E>,
    ) -> Result<T, E> {
        self.clear_cache_if_failed();
        let name = self.locks().first().clone();
        let (conn, tracker) = &mut *self.guarded;
        let conn = conn.connection();
        let enclosing = Enclosing::of::<Blocking, _>(conn);
        let result = catch_unwind(AssertUnwindSafe(|| transaction(conn, &name, false, work))).unwrap_or_else(|panic| {
            tracker.note_failure(true);
            ready(enclosing.roll_back_to::<Blocking, _>(conn));
            resume_unwind(panic)
        });
        self.note_result(&result);
        self.clear_cache_if_failed();
        result
    }

    /// Records whether the closure returned `Err`. If the application has installed its own `Instrumentation`, the
    /// crate can't observe failed statements, so an `Err` is the only sign that a statement may have failed.
    pub(crate) fn note_result<T, E>(&mut self, result: &Result<T, E>) {
        self.returned_error = result.is_err();
        self.tracker().note_failure(result.is_err());
    }

    /// Clears Diesel's statement cache if a statement may have failed. A failed statement that stays in the cache could
    /// hang when the next section executes it, while that section holds a lock.
    pub(crate) fn clear_cache_if_failed(&mut self) {
        let returned_error = mem::take(&mut self.returned_error);
        if hook::has_failed(self.conn().instrumentation()).unwrap_or(returned_error) && !self.tracker().was_killed() {
            clean_up(self.conn(), cache::clear);
        }
    }

    /// Returns a nested section, without sending a query. Like a re-entrant section, the nested section uses this
    /// section's locks and does not release them.
    #[cfg(feature = "job")]
    pub(crate) fn inside(&mut self) -> ActiveSection<Reborrowed<'_, P>> {
        let (conn, tracker) = &mut *self.guarded;
        resume(Reborrowed(conn), tracker.inside(), self.waited)
    }

    /// Raises the section's idle limit to `limit`, but never beyond the session's original timeouts.
    #[cfg(feature = "migrations")]
    pub(crate) fn raise_idle_limit(&mut self, limit: crate::value_types::IdleLimit) -> QueryResult<()> {
        let (conn, tracker) = &mut *self.guarded;
        ready(tracker.raise_idle_limit::<Blocking, _>(conn.connection(), limit))
    }

    pub(crate) fn tracker(&mut self) -> &mut LockTracker {
        &mut self.guarded.1
    }

    pub(crate) fn conn(&mut self) -> &mut P::Target {
        self.guarded.0.connection()
    }

    #[cfg(feature = "job")]
    pub(crate) fn conn_and_tracker(&mut self) -> (&mut P::Target, &mut LockTracker) {
        let (conn, tracker) = &mut *self.guarded;
        (conn.connection(), tracker)
    }

    pub(crate) fn locks(&self) -> &Names {
        self.guarded.1.names()
    }

    pub(crate) fn session(&self) -> ConnectionId {
        self.guarded.1.session()
    }

    pub(crate) fn waited(&self) -> Duration {
        self.waited
    }

    /// Returns whether Diesel considers the connection to be outside any transaction. Diesel does not see a transaction
    /// that was begun with raw SQL.
    pub(crate) fn has_no_transaction(&mut self) -> bool {
        matches!(self.depth(), Ok(0))
    }

    /// Returns whether the closure is known to have left no raw transaction, without asking the server.
    pub(crate) fn rules_out_raw_transaction(&mut self) -> bool {
        let (conn, tracker) = &mut *self.guarded;
        tracker.rules_out_raw_transaction::<Blocking, _>(conn.connection())
    }

    /// Returns how many transactions and savepoints are open, as far as Diesel knows.
    pub(crate) fn depth(&mut self) -> QueryResult<u32> {
        Blocking::depth(self.conn())
    }

    /// Returns whether the server confirms that this session holds the locks. On MariaDB, the session must also be
    /// outside a transaction.
    pub(crate) fn is_confirmed(&mut self) -> bool {
        let (conn, tracker) = &mut *self.guarded;
        ready(tracker.is_confirmed::<Blocking, _>(conn.connection()))
    }

    /// Checks that this session holds the section's first lock. If the server confirms that, returns the server's
    /// identity.
    pub(crate) fn confirmed_on(&mut self) -> Option<ServerIncarnation> {
        let (conn, tracker) = &mut *self.guarded;
        ready(tracker.confirmed_on::<Blocking, _>(conn.connection()))
    }

    /// Returns how long this section has held its locks.
    pub(crate) fn held(&self) -> Duration {
        self.granted.elapsed()
    }

    /// Queries the server to check whether the connection's session still holds the locks.
    pub(crate) fn still_holds(&mut self) -> Result<bool, NamedLockError> {
        let (conn, tracker) = &mut *self.guarded;
        Ok(ready(tracker.still_holds::<Blocking, _>(conn.connection()))?)
    }

    /// Releases the locks and logs the end of the section. Returns the connection and the section's outcome.
    pub(crate) fn finish<T>(self, value: T) -> (P, Section<T>) {
        let (conn, tracker, section) = self.finish_quietly(value);
        log_line::ended(&tracker, section.waited, section.held, section.error.as_ref());
        (conn, section)
    }

    /// Releases the locks like `finish`, but leaves it to the caller to log the end of the section.
    pub(crate) fn finish_quietly<T>(mut self, value: T) -> (P, LockTracker, Section<T>) {
        let (waited, granted, is_error_returned) = (self.waited, self.granted, self.is_error_returned);
        let (conn, tracker) = &mut *self.guarded;
        let mut error = ready(tracker.release::<Blocking, _>(conn.connection())).err();
        let held = granted.elapsed();
        restore_timeouts(conn.connection(), tracker);
        report_abort(conn.connection(), tracker, &mut error, is_error_returned);
        self.clear_cache_if_failed();
        let (conn, tracker) = self.disarm();
        (conn, tracker, Section { value, waited, held, error })
    }

    /// Ends the section without releasing its locks, so that the next section on this connection can take them over.
    pub(crate) fn keep<T>(self, value: T) -> (P, Section<T>, LockTracker) {
        let (waited, held) = (self.waited, self.held());
        // Log before disarming the scope guard, so that the locks are released if the logger panics.
        log_line::kept(&self.guarded.1, waited, held);
        let (conn, tracker) = self.disarm();
        (conn, Section { value, waited, held, error: None }, tracker)
    }

    /// Releases the locks after the caller has caught a panic of the closure. Returns the connection, and whether the
    /// locks were held until the release.
    ///
    /// Also kills the session, because the closure may have left open a transaction that it began with raw SQL. r2d2
    /// likewise closes a connection that is returned during a panic.
    pub(crate) fn end_after_panic(self) -> (P, bool) {
        let (mut conn, tracker) = self.disarm();
        let was_held = release_unwinding(conn.connection(), tracker);
        kill_silently(conn.connection());
        (conn, was_held)
    }

    /// Disarms the scope guard and returns its contents. This must be done explicitly, because a section that runs in a
    /// destructor may end while an unrelated panic unwinds. The scope guard would mistake the unrelated panic for a
    /// panic in this section.
    fn disarm(self) -> (P, LockTracker) {
        ScopeGuard::into_inner(self.guarded)
    }
}

impl<C: AnyConnection> ActiveSection<Owned<C>> {
    pub(crate) fn conn_ref(&self) -> &C {
        &self.guarded.0
    }
}

/// Releases the locks that `ActiveSection::keep` left held for the next section. Call this if no section has taken the
/// locks over. Returns whether the locks were held until the release.
pub(crate) fn release_kept<C: AnyConnection>(conn: &mut C, tracker: LockTracker) -> bool {
    let mut guarded = guard(conn, tracker);
    let (conn, tracker) = &mut *guarded;
    let released = ready(tracker.release::<Blocking, C>(conn));
    log_line::hand_off_unclaimed(tracker, &released);
    ScopeGuard::into_inner(guarded);
    was_held(released.as_ref().err())
}

/// Releases the locks during a panic, and returns whether they were held until the release. A second panic must not
/// escape from this function, so if the application's `Instrumentation` hook panics, the session is killed instead.
fn release_unwinding<C: AnyConnection>(conn: &mut C, mut tracker: LockTracker) -> bool {
    tracker.note_failure(true);
    let release = || {
        let released = ready(tracker.release::<Blocking, C>(conn));
        if let Err(error) = &released {
            let connection = tracker.session().get();
            warn!(target: TARGET, connection; "after a panic, on connection {connection}: {error}");
        }
        was_held(released.as_ref().err())
    };
    match catch_unwind(AssertUnwindSafe(release)) {
        Ok(was_held) => {
            restore_timeouts(conn, &mut tracker);
            report_abort(conn, &mut tracker, &mut None, false);
            was_held
        }
        Err(_) => {
            kill_silently(conn);
            false
        }
    }
}

/// Returns whether the locks were held until the release. `release_error` is the error that the release returned, if
/// any.
pub(crate) fn was_held(release_error: Option<&NamedLockError>) -> bool {
    matches!(release_error, None | Some(NamedLockError::TransactionLeftOpen { .. }))
}

fn restore_timeouts<C: AnyConnection>(conn: &mut C, tracker: &mut LockTracker) {
    if tracker.has_shortened_timeouts() {
        clean_up(conn, |conn| ready(tracker.restore_timeouts::<Blocking, C>(conn)));
    }
}

fn report_abort<C: AnyConnection>(
    conn: &mut C,
    tracker: &mut LockTracker,
    error: &mut Option<NamedLockError>,
    is_error_returned: bool,
) {
    clean_up(conn, |conn| ready(tracker.report_abort::<Blocking, C>(conn, error, is_error_returned)));
}

/// Runs a clean-up step, and kills the session if the application's `Instrumentation` hook panics during the step. The
/// panic is not propagated, because the closure has already finished, and a panic would discard its result.
fn clean_up<C: AnyConnection>(conn: &mut C, step: impl FnOnce(&mut C)) {
    if catch_unwind(AssertUnwindSafe(|| step(conn))).is_err() {
        kill_silently(conn);
    }
}

/// Removes the application's `Instrumentation` hook, so that it can't panic again, and then kills the session.
pub(crate) fn kill_silently<C: AnyConnection>(conn: &mut C) {
    let kill = || {
        conn.set_instrumentation(None::<Box<dyn Instrumentation>>);
        ready(kill_own::<Blocking, C>(conn));
    };
    let _ = catch_unwind(AssertUnwindSafe(kill));
}

/// Returns whether `session` holds the lock. The query is sent on `conn`, which belongs to a different session. Returns
/// `None` if the query fails, or if the response comes from a server other than `server`.
pub(crate) fn is_held_by<C: AnyConnection>(
    conn: &mut C,
    name: &LockName,
    session: ConnectionId,
    server: &ServerIncarnation,
) -> Option<bool> {
    let (found, found_on) = ready(held_on::<Blocking, C>(conn, name)).ok()?;
    found_on.is_same_as(server).then_some(found.holder == Some(session))
}

/// If the error is a `Timeout`, queries the server for the session that holds the lock and adds that session to the
/// error.
pub(crate) fn with_holder<C: AnyConnection>(mut error: NamedLockError, conn: &mut C) -> NamedLockError {
    if let NamedLockError::Timeout { name, holder, .. } = &mut error {
        *holder = ready(describe_holder::<Blocking, C>(conn, name)).ok().flatten().map(SessionInfo::for_error);
    }
    error
}
