//! [`Permits`] and [`SharedLock`] for async connections.

use crate::{error::NamedLockError, lock::nonblocking::NamedLock, name::LockName, permits};

/// A semaphore for async connections. See the blocking [`Permits`](permits::Permits) for how permits work.
///
/// ```no_run
/// use diesel_async::AsyncMysqlConnection;
/// use diesel_named_lock::{NamedLockError, nonblocking::permits::Permits};
///
/// # async fn render(_: &mut AsyncMysqlConnection) -> Result<(), NamedLockError> { Ok(()) }
/// # async fn run(conn: &mut AsyncMysqlConnection) -> Result<(), NamedLockError> {
/// let renderers = Permits::new("renderers", 3)?;
/// renderers.permit().run(conn, render).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Permits(permits::Permits);

impl Permits {
    /// The largest number of permits.
    pub const MAX_COUNT: u32 = permits::Permits::MAX_COUNT;

    /// The maximum length of a name, in characters.
    pub const MAX_NAME_CHARS: usize = permits::Permits::MAX_NAME_CHARS;

    /// Creates a semaphore with `count` permits. See the blocking [`Permits::new`](permits::Permits::new) for details.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Permits::new`](permits::Permits::new).
    pub fn new(name: impl TryInto<LockName, Error: Into<NamedLockError>>, count: u32) -> Result<Self, NamedLockError> {
        permits::Permits::new(name, count).map(Self)
    }

    /// Creates permits for a `static`. The arguments are checked at compile time.
    ///
    /// # Panics
    ///
    /// Panics if [`new`](Self::new) would return an error.
    #[must_use]
    pub const fn from_static(name: &'static str, count: u32) -> Self {
        Self(permits::Permits::from_static(name, count))
    }

    /// Returns a lock that acquires one permit.
    pub fn permit(&self) -> NamedLock {
        self.0.permit().into()
    }

    /// Returns a lock that acquires `wanted` permits, either all of them or none.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::InvalidPermits`] if `wanted` is 0 or more than the number of permits.
    pub fn permits(&self, wanted: u32) -> Result<NamedLock, NamedLockError> {
        self.0.permits(wanted).map(Into::into)
    }

    /// Returns the number of permits.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.0.count()
    }
}

/// A reader–writer lock for async connections. See the blocking [`SharedLock`](permits::SharedLock) for how it works.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SharedLock(permits::SharedLock);

impl SharedLock {
    /// The maximum number of sections that can share the lock.
    pub const MAX_SHARED: u32 = permits::SharedLock::MAX_SHARED;

    /// The maximum length of a name, in characters.
    pub const MAX_NAME_CHARS: usize = permits::SharedLock::MAX_NAME_CHARS;

    /// Creates a shared lock with the given name. See the blocking [`SharedLock::new`](permits::SharedLock::new) for
    /// details.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`SharedLock::new`](permits::SharedLock::new).
    pub fn new(name: impl TryInto<LockName, Error: Into<NamedLockError>>) -> Result<Self, NamedLockError> {
        permits::SharedLock::new(name).map(Self)
    }

    /// Creates a lock for a `static`, with a name that is checked at compile time.
    ///
    /// # Panics
    ///
    /// Panics if [`new`](Self::new) would return an error.
    #[must_use]
    pub const fn from_static(name: &'static str) -> Self {
        Self(permits::SharedLock::from_static(name))
    }

    /// Returns a lock for shared access. Its section can run at the same time as other shared sections, but never at
    /// the same time as an exclusive section.
    pub fn shared(&self) -> NamedLock {
        self.0.shared().into()
    }

    /// Returns a lock for exclusive access. Its section runs only while no other section holds this `SharedLock`.
    pub fn exclusive(&self) -> NamedLock {
        self.0.exclusive().into()
    }
}

impl From<permits::Permits> for Permits {
    fn from(permits: permits::Permits) -> Self {
        Self(permits)
    }
}

impl From<Permits> for permits::Permits {
    fn from(Permits(permits): Permits) -> Self {
        permits
    }
}

impl From<permits::SharedLock> for SharedLock {
    fn from(lock: permits::SharedLock) -> Self {
        Self(lock)
    }
}

impl From<SharedLock> for permits::SharedLock {
    fn from(SharedLock(lock): SharedLock) -> Self {
        lock
    }
}
