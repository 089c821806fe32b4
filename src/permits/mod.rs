//! Locks that allow several holders at once: [`Permits`] is a semaphore, and [`SharedLock`] is a reader–writer lock.

// For maintainers: this module only validates its arguments and builds a `NamedLock`. `Permits` and `SharedLock` are
// both made of numbered named locks, called *slots*, and one more named lock, the *turnstile*. A session must hold the
// turnstile while it waits for slots, so all other waiting sessions queue for the turnstile on the server.
// `crate::name::slots` builds the locks' names, and `crate::section` acquires and releases the locks. `nonblocking.rs`
// wraps both types so that they return the async `NamedLock`.

#[cfg(feature = "async")]
pub(crate) mod nonblocking;

pub use crate::error::permits::InvalidPermits;
use crate::{
    error::NamedLockError,
    lock::NamedLock,
    name::{
        LockName, count_chars,
        family::{self, FamilyKind},
        slots::{Slots, Wanted},
    },
};

/// A semaphore that works across all machines: a fixed number of permits, each of which has one holder at a time.
///
/// [`permit`](Self::permit) returns an ordinary [`NamedLock`], with the usual options and errors. You can use it to run
/// a section, to acquire a guard, or with a [`NamedLockPool`](crate::pool::NamedLockPool).
///
/// ```no_run
/// use diesel::MysqlConnection;
/// use diesel_named_lock::{NamedLockError, permits::Permits};
///
/// # fn render(_: &mut MysqlConnection) -> Result<(), NamedLockError> { Ok(()) }
/// # fn run(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
/// // At most three at a time, in all processes.
/// let renderers = Permits::new("renderers", 3)?;
/// renderers.permit().run(conn, render)?;
/// # Ok(())
/// # }
/// ```
///
/// # How it works
///
/// Each permit is a named lock. For the name `mail`, these locks are `mail:permit#1`, `mail:permit#2` and so on.
/// Waiting sections queue for one more lock, `mail:permit#wait`, which is called the *turnstile*. The server grants the
/// turnstile first come, first served, [as far as we observe](crate::docs::timeouts_and_retries#retrying). Like any
/// named lock, a permit belongs to a session, so the permit can't leak. If a process dies, the server frees the permit
/// of that process at once.
///
/// A permit stays held until its section ends. As with any lock, the section fails if the permit was lost. Log lines
/// and errors name the specific lock that they concern, such as `mail:permit#2`. The exceptions are
/// [`AlreadyHeld`](NamedLockError::AlreadyHeld) and errors from a pool's queue, which use the name `mail:permit` for
/// all permits. These names are the same in all versions of this crate.
///
/// With the feature `operator`, `NamedLock::holders` returns the sessions that hold permits, and
/// `operator::NamedLocks::grouped` lists both the holders and the waiters, for all names.
///
/// # What it costs
///
/// If a permit is free, a section costs two round trips, as with any lock. If no permit is free, the first waiting
/// section polls for a permit. Each polling statement lasts from 1 ms to 50 ms on the server. For each name, only one
/// session polls at a time, and it sends at most about 20 statements a second. The other sections wait in the server's
/// queue, as they would for any lock. So a permit that becomes free is acquired within 50 ms, or within a few
/// milliseconds if sections are short.
///
/// In a [`NamedLockPool`](crate::pool::NamedLockPool), only one thread at a time waits for a permit on the server,
/// while the other threads queue without a connection. Permits are never handed off from thread to thread, so each
/// section acquires its own permit.
///
/// Each call to `permit()` allocates one lock name per permit. If that cost matters, keep the returned `NamedLock` and
/// reuse it.
///
/// # What it does not promise
///
/// * **Every program must use the same number of permits.** If one program uses 3 and another uses 5, up to 5 sections
///   run at once. The program with the smaller number logs a warning when it detects the mismatch.
/// * A session can't add to the permits that it already holds for a name, so use [`permits`](Self::permits) to acquire
///   several at once. A nested section on the same connection returns [`AlreadyHeld`](NamedLockError::AlreadyHeld),
///   unless it needs only one permit and is [`reentrant`](NamedLock::reentrant). A nested section on another connection
///   acquires an additional permit, so nested sections may wait for each other until they time out.
/// * If the session that is first in line for a permit is part of a deadlock, MySQL does not detect the deadlock, which
///   then ends with a timeout. MariaDB may report a [`Deadlock`](NamedLockError::Deadlock) even though another permit
///   would have become free. That error can go to the session that waits for the permit, or to a session that waits for
///   another lock.
/// * A section with a timeout of zero may still wait for up to a second, and then fail. This happens if a permit is
///   free while another section is slow to finish acquiring a permit.
/// * If the client that is first in line is paused, for example by `SIGSTOP` or a debugger, it blocks the clients
///   behind it even if a permit is free.
/// * Permits are independent of a [`NamedLock`] with the same name, so the permits and that lock don't exclude each
///   other.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Permits {
    name: LockName,
    count: u32,
}

impl Permits {
    /// The largest number of permits.
    pub const MAX_COUNT: u32 = family::MAX_SLOTS;

    /// The maximum length of a name, in characters. It leaves room for the suffix that is appended to form the locks'
    /// names.
    pub const MAX_NAME_CHARS: usize = family::MAX_NAME_CHARS;

    /// Creates permits with this name. `name` is a `&str`, `String`, [`LockName`] or `&LockName`.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::InvalidPermits`] if `count` is 0 or more than 64, or if the name has more than 52
    /// characters. Returns [`NamedLockError::InvalidName`] if the name is not valid.
    pub fn new(name: impl TryInto<LockName, Error: Into<NamedLockError>>, count: u32) -> Result<Self, NamedLockError> {
        let name = validate_name(name)?;
        if count == 0 || count > Self::MAX_COUNT {
            return Err(InvalidPermits::Count(count).into());
        }
        Ok(Self { name, count })
    }

    /// Creates permits for a `static`. The arguments are checked at compile time.
    ///
    /// ```
    /// use diesel_named_lock::permits::Permits;
    ///
    /// static RENDERERS: Permits = Permits::from_static("renderers", 3);
    /// ```
    ///
    /// # Panics
    ///
    /// Panics if [`new`](Self::new) would return an error.
    #[must_use]
    pub const fn from_static(name: &'static str, count: u32) -> Self {
        assert!(count > 0 && count <= Self::MAX_COUNT, "the number of permits must be from 1 to 64");
        Self { name: validate_static_name(name), count }
    }

    /// Returns a lock that acquires one permit.
    ///
    /// The returned lock's [`names`](NamedLock::names) contain the single name `name:permit`, which a pool uses for its
    /// queue and its events. A guard instead reports the names of the locks that it actually holds, such as
    /// `name:permit#2`.
    pub fn permit(&self) -> NamedLock {
        self.lock_for(1)
    }

    /// Returns a lock that acquires `wanted` permits, either all of them or none. Use it for work that needs a larger
    /// share of the resource.
    ///
    /// Each permit after the first costs one more round trip. A section that is first in line keeps that place until it
    /// has all of its permits. So it can't be starved by sections that need fewer permits.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::{NamedLockError, permits::Permits};
    /// # fn render_film(_: &mut MysqlConnection) -> Result<(), NamedLockError> { Ok(()) }
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    /// Permits::new("renderers", 3)?.permits(2)?.run(conn, render_film)
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::InvalidPermits`] if `wanted` is 0 or more than the number of permits.
    pub fn permits(&self, wanted: u32) -> Result<NamedLock, NamedLockError> {
        match wanted {
            1.. if wanted <= self.count => Ok(self.lock_for(wanted)),
            _ => Err(InvalidPermits::Wanted { wanted, count: self.count }.into()),
        }
    }

    /// Returns the number of permits.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    fn lock_for(&self, wanted: u32) -> NamedLock {
        NamedLock::of_slots(Slots::new(FamilyKind::Permits, &self.name, self.count, Wanted::Some(wanted as usize)))
    }
}

/// A reader–writer lock, which is either shared by many sections or held exclusively by one section.
///
/// [`shared`](Self::shared) and [`exclusive`](Self::exclusive) each return an ordinary [`NamedLock`].
///
/// ```no_run
/// use diesel::MysqlConnection;
/// use diesel_named_lock::{NamedLockError, permits::SharedLock};
///
/// # fn search(_: &mut MysqlConnection) -> Result<(), NamedLockError> { Ok(()) }
/// # fn rebuild(_: &mut MysqlConnection) -> Result<(), NamedLockError> { Ok(()) }
/// # fn run(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
/// let index = SharedLock::new("search-index")?;
/// index.shared().run(conn, search)?;
/// index.exclusive().run(conn, rebuild)?;
/// # Ok(())
/// # }
/// ```
///
/// # How it works
///
/// A `SharedLock` named `index` consists of the 64 named locks `index:shared#1` to `index:shared#64`, and the
/// [turnstile](Permits#how-it-works) `index:shared#wait`. A shared section works like a [permit](Permits): it passes
/// the turnstile and holds one of the 64 locks. An exclusive section keeps the turnstile, so that no other section can
/// enter, and then waits until it holds all 64 locks. Sections are served first come, first served, so neither kind
/// starves the other. However, an async `wait_forever` [can be
/// overtaken](crate::docs::timeouts_and_retries#waiting-for-ever).
///
/// # What it costs
///
/// If the lock is free, a shared section costs two round trips. An exclusive section costs 14 round trips, because one
/// statement acquires or releases at most ten of its locks. An exclusive section that has to wait needs additional
/// round trips, but it waits in the server's queue and does not poll. A shared section also waits without polling while
/// the lock is held exclusively.
///
/// # What it does not promise
///
/// * At most 64 sections can share the lock. A 65th section has to wait, and so does every section that arrives after
///   it.
/// * A shared lock can't be upgraded, because two sections that both tried to upgrade would wait for each other. An
///   exclusive section that is nested in a shared section on the same connection returns
///   [`AlreadyHeld`](NamedLockError::AlreadyHeld) at once. Instead, end the shared section, begin an exclusive section,
///   and read your data again. **In a pool, the nested exclusive section gets a different connection.** The exclusive
///   section then waits for its own thread's shared section until the timeout, and blocks every section that arrives
///   later.
/// * If a client dies while it waits for exclusive access, the clients behind it wait for up to a second longer,
///   because the server checks for dead clients only once a second.
/// * An exclusive lock can't be downgraded. If you end an exclusive section and begin a shared section, another
///   exclusive section may run in between.
/// * [The limits of permits](Permits#what-it-does-not-promise) also apply. The exception is that programs can't
///   disagree about the number of permits, which is fixed for a `SharedLock`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SharedLock {
    name: LockName,
}

impl SharedLock {
    /// The maximum number of sections that can share the lock.
    pub const MAX_SHARED: u32 = family::MAX_SLOTS;

    /// The maximum length of a name, in characters. It leaves room for the suffix that is appended to form the locks'
    /// names.
    pub const MAX_NAME_CHARS: usize = family::MAX_NAME_CHARS;

    /// Creates a lock with this name. `name` is a `&str`, `String`, [`LockName`] or `&LockName`.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::InvalidPermits`] if the name has more than 52 characters. Returns
    /// [`NamedLockError::InvalidName`] if the name is not valid.
    pub fn new(name: impl TryInto<LockName, Error: Into<NamedLockError>>) -> Result<Self, NamedLockError> {
        Ok(Self { name: validate_name(name)? })
    }

    /// Creates a lock for a `static`, with a name that is checked at compile time.
    ///
    /// # Panics
    ///
    /// Panics if [`new`](Self::new) would return an error.
    #[must_use]
    pub const fn from_static(name: &'static str) -> Self {
        Self { name: validate_static_name(name) }
    }

    /// Returns a lock for shared access. Its section can run at the same time as other shared sections, but never at
    /// the same time as an exclusive section.
    pub fn shared(&self) -> NamedLock {
        self.lock_for(Wanted::Some(1))
    }

    /// Returns a lock for exclusive access. Its section runs only while no other section holds this `SharedLock`.
    pub fn exclusive(&self) -> NamedLock {
        self.lock_for(Wanted::All)
    }

    fn lock_for(&self, wanted: Wanted) -> NamedLock {
        NamedLock::of_slots(Slots::new(FamilyKind::Shared, &self.name, Self::MAX_SHARED, wanted))
    }
}

fn validate_name(name: impl TryInto<LockName, Error: Into<NamedLockError>>) -> Result<LockName, NamedLockError> {
    let name = name.try_into().map_err(Into::into)?;
    match count_chars(name.as_str()) {
        ..=Permits::MAX_NAME_CHARS => Ok(name),
        chars => Err(InvalidPermits::NameTooLong { name, chars }.into()),
    }
}

const fn validate_static_name(name: &'static str) -> LockName {
    assert!(count_chars(name) <= Permits::MAX_NAME_CHARS, "a name of permits must have at most 52 characters");
    LockName::from_static(name)
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    /// The locks' names and their order must never change, because programs that use different versions of this crate
    /// must still exclude each other.
    #[test]
    fn the_names_of_the_locks_and_their_order_never_change() {
        let names = |lock: NamedLock| {
            let slots = lock.request().unwrap().slots.unwrap();
            slots.all().iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let permits = Permits::new("a", 2).unwrap();
        assert_eq!(names(permits.permit()), ["a:permit#wait", "a:permit#1", "a:permit#2"]);
        assert_eq!(names(permits.permits(2).unwrap()), names(permits.permit()));
        let lock = SharedLock::new("a").unwrap();
        let slots = (1..=64).map(|slot| format!("a:shared#{slot}"));
        let expected: Vec<_> = iter::once("a:shared#wait".to_owned()).chain(slots).collect();
        assert_eq!(names(lock.shared()), expected);
        assert_eq!(names(lock.exclusive()), expected);
    }
}
