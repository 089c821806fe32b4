//! A section on a blocking connection, also if the closure panics.

use std::{
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Duration, Instant},
};

use diesel::result::{Error, QueryResult};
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
        hook, status,
    },
    error::NamedLockError,
    lock::{NamedLock, owned::Owned},
    name::{LockName, names::Names},
    section::{
        acquire::Request,
        kill::kill_own,
        log_line::{self, TARGET},
        outcome::Section,
        queries::{describe_holder, held_on},
        tracker::LockTracker,
    },
    session::ConnectionId,
    statement::holder::ServerIncarnation,
};

/// A section whose locks are held, on a connection that it borrows or owns. It must be finished. A panic before that
/// releases the locks, too.
pub(crate) struct ActiveSection<P: BlockingAccess> {
    guarded: Guarded<P>,
    waited: Duration,
    granted: Instant,
    /// Whether the closure has returned `Err`.
    returned_error: bool,
}

/// The access to a blocking connection.
pub(crate) trait BlockingAccess: Access<Target: AnyConnection> {}

impl<P: Access<Target: AnyConnection>> BlockingAccess for P {}

type Guarded<P> = ScopeGuard<(P, LockTracker), fn((P, LockTracker)), OnUnwind>;

/// Acquires the locks. A timeout names their holder.
pub(crate) fn enter<P: BlockingAccess>(conn: P, lock: &NamedLock) -> Result<ActiveSection<P>, NamedLockError> {
    begin(conn, lock.locks().clone(), lock.request()?)
        .map_err(|(mut conn, error)| with_holder(error, conn.connection()))
}

/// Acquires the locks, or returns the connection with the reason.
pub(crate) fn begin<P: BlockingAccess>(
    conn: P,
    names: Names,
    request: Request,
) -> Result<ActiveSection<P>, (P, NamedLockError)> {
    // Armed before the acquire, because a hook of the application may panic in it.
    let mut guarded = guard(conn, LockTracker::new(names));
    let (conn, tracker) = &mut *guarded;
    if let Err(error) = ready(tracker.acquire::<Blocking, _>(conn.connection(), &request)) {
        restore_timeouts(conn.connection(), tracker);
        return Err((ScopeGuard::into_inner(guarded).0, error));
    }
    let waited = request.deadline.elapsed();
    log_line::acquired(tracker, waited);
    Ok(ActiveSection { guarded, waited, granted: Instant::now(), returned_error: false })
}

/// Continues with locks that are already held.
pub(crate) fn resume<P: BlockingAccess>(conn: P, tracker: LockTracker, waited: Duration) -> ActiveSection<P> {
    ActiveSection { guarded: guard(conn, tracker), waited, granted: Instant::now(), returned_error: false }
}

fn guard<P: BlockingAccess>(conn: P, tracker: LockTracker) -> Guarded<P> {
    scopeguard::guard_on_unwind((conn, tracker), |(mut conn, tracker)| {
        // A second panic, in the `to_connection` of `run_within`, would abort the process.
        let _ = catch_unwind(AssertUnwindSafe(|| release_unwinding(conn.connection(), tracker)));
    })
}

impl<P: BlockingAccess> ActiveSection<P> {
    pub(crate) fn run<T>(mut self, work: impl FnOnce(&mut P::Outer) -> T) -> Section<T> {
        let value = work(self.outer());
        self.finish(value).1
    }

    pub(crate) fn run_fallible<T, E>(
        mut self,
        work: impl FnOnce(&mut P::Outer) -> Result<T, E>,
    ) -> Section<Result<T, E>> {
        let result = work(self.outer());
        self.note_result(&result);
        self.finish(result).1
    }

    /// Runs the transaction of a guard. After a failed statement it clears the cache at once, because the guard's owner
    /// may retry.
    pub(crate) fn transaction<T, E: From<Error>>(
        &mut self,
        work: impl FnOnce(&mut P::Target) -> Result<T, E>,
    ) -> Result<T, E> {
        let result = transaction(self.conn(), false, work);
        self.note_result(&result);
        self.clear_cache_if_failed();
        result
    }

    /// On a connection with a hook of the application, an `Err` is the only sign that a statement may have failed.
    pub(crate) fn note_result<T, E>(&mut self, result: &Result<T, E>) {
        self.returned_error = result.is_err();
    }

    /// A failed statement that stayed in the cache could hang the next section on this connection, with its lock.
    pub(crate) fn clear_cache_if_failed(&mut self) {
        let returned_error = mem::take(&mut self.returned_error);
        if hook::has_failed(self.conn()).unwrap_or(returned_error) && !self.tracker().was_killed() {
            clean_up(self.conn(), cache::clear);
        }
    }

    /// A section inside this one, over the same locks, as a re-entrant one. It needs no query.
    #[cfg(feature = "job")]
    pub(crate) fn inside(&mut self) -> ActiveSection<Reborrowed<'_, P>> {
        let (conn, tracker) = &mut *self.guarded;
        resume(Reborrowed(conn), tracker.inside(), self.waited)
    }

    pub(crate) fn tracker(&mut self) -> &mut LockTracker {
        &mut self.guarded.1
    }

    pub(crate) fn conn(&mut self) -> &mut P::Target {
        self.guarded.0.connection()
    }

    pub(crate) fn outer(&mut self) -> &mut P::Outer {
        self.guarded.0.outer()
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

    /// As far as Diesel knows.
    pub(crate) fn has_no_transaction(&mut self) -> bool {
        matches!(self.depth(), Ok(0))
    }

    /// How many transactions and savepoints are open, as far as Diesel knows.
    pub(crate) fn depth(&mut self) -> QueryResult<u32> {
        status::depth(self.conn())
    }

    /// Whether the server says that the locks are held.
    pub(crate) fn is_confirmed(&mut self) -> bool {
        let (conn, tracker) = &mut *self.guarded;
        ready(tracker.is_confirmed::<Blocking, _>(conn.connection()))
    }

    /// Returns the server on which the first lock is held, if that server confirms it.
    pub(crate) fn confirmed_on(&mut self) -> Option<ServerIncarnation> {
        let (conn, tracker) = &mut *self.guarded;
        ready(tracker.confirmed_on::<Blocking, _>(conn.connection()))
    }

    /// How long the locks have been held.
    pub(crate) fn held(&self) -> Duration {
        self.granted.elapsed()
    }

    /// Whether the session of the connection holds the locks.
    pub(crate) fn still_holds(&mut self) -> Result<bool, NamedLockError> {
        let (conn, tracker) = &mut *self.guarded;
        Ok(ready(tracker.still_holds::<Blocking, _>(conn.connection()))?)
    }

    pub(crate) fn finish<T>(self, value: T) -> (P, Section<T>) {
        let (conn, tracker, section) = self.finish_quietly(value);
        log_line::ended(&tracker, section.waited, section.held, section.error.as_ref());
        (conn, section)
    }

    /// Releases the locks, for a caller that logs the end by itself.
    pub(crate) fn finish_quietly<T>(mut self, value: T) -> (P, LockTracker, Section<T>) {
        let (waited, granted) = (self.waited, self.granted);
        let (conn, tracker) = &mut *self.guarded;
        let error = ready(tracker.release::<Blocking, _>(conn.connection())).err();
        let held = granted.elapsed();
        restore_timeouts(conn.connection(), tracker);
        self.clear_cache_if_failed();
        let (conn, tracker) = self.disarm();
        (conn, tracker, Section { value, waited, held, error })
    }

    /// Ends the section without a release. The locks are kept for the next section on this connection.
    pub(crate) fn keep<T>(self, value: T) -> (P, Section<T>, LockTracker) {
        let (waited, held) = (self.waited, self.held());
        // While the locks are guarded, because a logger may panic.
        log_line::kept(&self.guarded.1, waited, held);
        let (conn, tracker) = self.disarm();
        (conn, Section { value, waited, held, error: None }, tracker)
    }

    /// Releases the locks after a panic of the closure that was caught. Returns whether they were held until then.
    ///
    /// Kills the session, as r2d2 closes a connection that it gets back in a panic: raw SQL of the closure may have
    /// left a transaction in the session.
    pub(crate) fn end_after_panic(self) -> (P, bool) {
        let (mut conn, tracker) = self.disarm();
        let was_held = release_unwinding(conn.connection(), tracker);
        kill_silently(conn.connection());
        (conn, was_held)
    }

    /// Called by hand, because a section in a destructor may end while another panic unwinds, which is not a panic of
    /// this section.
    fn disarm(self) -> (P, LockTracker) {
        ScopeGuard::into_inner(self.guarded)
    }
}

impl<C: AnyConnection> ActiveSection<Owned<C>> {
    pub(crate) fn conn_ref(&self) -> &C {
        &self.guarded.0
    }
}

/// Releases locks that were kept for a section that did not come. Returns whether they were held until then.
pub(crate) fn release_kept<C: AnyConnection>(conn: &mut C, tracker: LockTracker) -> bool {
    let mut guarded = guard(conn, tracker);
    let (conn, tracker) = &mut *guarded;
    let released = ready(tracker.release::<Blocking, C>(conn));
    log_line::hand_off_unclaimed(tracker, &released);
    ScopeGuard::into_inner(guarded);
    was_held(released.as_ref().err())
}

/// Cleans up during a panic. Nothing may panic here again, not even a hook of the application. Returns whether the
/// locks were held until the release.
fn release_unwinding<C: AnyConnection>(conn: &mut C, mut tracker: LockTracker) -> bool {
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
            was_held
        }
        Err(_) => {
            kill_silently(conn);
            false
        }
    }
}

/// Whether the locks were held to the end, by the outcome of the release.
pub(crate) fn was_held(release_error: Option<&NamedLockError>) -> bool {
    matches!(release_error, None | Some(NamedLockError::TransactionLeftOpen { .. }))
}

fn restore_timeouts<C: AnyConnection>(conn: &mut C, tracker: &mut LockTracker) {
    if tracker.has_shortened_timeouts() {
        clean_up(conn, |conn| ready(tracker.restore_timeouts::<Blocking, C>(conn)));
    }
}

/// The closure has ended, so a panic of a hook must not cost the caller its outcome.
fn clean_up<C: AnyConnection>(conn: &mut C, step: impl FnOnce(&mut C)) {
    if catch_unwind(AssertUnwindSafe(|| step(conn))).is_err() {
        kill_silently(conn);
    }
}

/// Kills the session without the application's hooks, because they must not panic again.
pub(crate) fn kill_silently<C: AnyConnection>(conn: &mut C) {
    let kill = || {
        status::silence(conn);
        ready(kill_own::<Blocking, C>(conn));
    };
    let _ = catch_unwind(AssertUnwindSafe(kill));
}

/// Whether another session holds the lock. `None`: there was no response, or it came from another server.
pub(crate) fn is_held_by<C: AnyConnection>(
    conn: &mut C,
    name: &LockName,
    session: ConnectionId,
    server: &ServerIncarnation,
) -> Option<bool> {
    let (found, found_on) = ready(held_on::<Blocking, C>(conn, name)).ok()?;
    found_on.is_still(server).then_some(found.holder == Some(session))
}

/// Adds the holder of the lock to a timeout, if the server says who it is.
pub(crate) fn with_holder<C: AnyConnection>(mut error: NamedLockError, conn: &mut C) -> NamedLockError {
    if let NamedLockError::Timeout { name, holder, .. } = &mut error {
        *holder = ready(describe_holder::<Blocking, C>(conn, name)).ok().flatten().map(Box::new);
    }
    error
}
