//! For operators: who holds which lock, whether named locks are safe on a server, and killing the session that holds
//! one.
//!
//! For the connections of `diesel-async`, the same is in `nonblocking::operator`.

#[cfg(feature = "blocking")]
mod blocking;
mod diagnosis;
pub(crate) mod error;
mod families;
mod named_locks;
#[cfg(feature = "async")]
pub(crate) mod nonblocking;
pub(crate) mod protocol;
mod report;
mod sql;

#[cfg(feature = "blocking")]
pub use self::blocking::{break_lock, kill_holder, named_locks, server_report};
pub use self::{
    error::OperatorError,
    families::{FamilyHolder, GroupedLocks, LockFamily},
    named_locks::{LockState, NamedLocks},
    report::{Finding, Product, ServerReport, Severity, Topic},
};
pub use crate::name::family::FamilyKind;
