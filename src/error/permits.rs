//! The error for invalid arguments of permits and shared locks.

use crate::name::LockName;

/// The error returned when [`Permits`](crate::permits::Permits) or a [`SharedLock`](crate::permits::SharedLock) is
/// given an invalid number or name. Nothing was sent to the server.
///
/// ```
/// use diesel_named_lock::permits::Permits;
///
/// let error = Permits::new("mail", 0).unwrap_err();
/// assert_eq!(error.to_string(), "invalid number of permits 0: must be from 1 to 64");
/// let error = Permits::new("mail", 3)?.permits(4).unwrap_err();
/// assert_eq!(error.to_string(), "invalid number of permits to acquire 4: must be from 1 to 3, the number of permits");
/// # Ok::<_, diesel_named_lock::NamedLockError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidPermits {
    /// The number of permits is zero, or too large.
    #[error("invalid number of permits {0}: must be from 1 to 64")]
    Count(u32),
    /// The number of permits to acquire at once is zero, or larger than the total number of permits.
    #[error("invalid number of permits to acquire {wanted}: must be from 1 to {count}, the number of permits")]
    #[non_exhaustive]
    Wanted {
        /// The number that was refused.
        wanted: u32,
        /// The total number of permits.
        count: u32,
    },
    /// The name is a valid lock name, but is too long for the suffix that this crate appends, such as `:permit#wait`.
    #[error(
        "name `{name}` of permits or of a shared lock has {chars} characters, more than 52: shorten it",
        name = .name.escaped()
    )]
    #[non_exhaustive]
    NameTooLong {
        /// The name that was refused.
        name: LockName,
        /// The number of characters in the name.
        chars: usize,
    },
}
