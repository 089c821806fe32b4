//! Tools for operators: see who holds which lock, look for dangers to named locks on a server, and kill the session
//! that holds a lock.
//!
//! The equivalent functions for `diesel-async` connections are in `nonblocking::operator`.

// `blocking` and `nonblocking` contain the public functions. Most of them are thin wrappers around `protocol`, which
// implements the operations once for any `Driver`.
//
// To list locks, `sql::named_locks` queries one row per holder or waiter, and `protocol` collects the rows into the
// types of the module `named_locks`. The module `families` then groups the locks that belong to the same permits or
// shared lock.
//
// To create a server report, `sql::facts` queries *facts*, which are the raw settings and state of the server.
// `diagnosis` turns the facts into *findings*, which say what a fact means for named locks. The types of the findings
// are in `report`.
//
// Listing locks and killing sessions can need privileges. If the server denies a statement, `sql` builds an
// `OperatorError` that contains the missing `GRANT`.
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
