//! Reads the ledger for people and for monitoring systems. Nothing in this module takes a lock or changes a row.
//!
//! `blocking` and `nonblocking` contain the public functions, and share the async code in the other modules.

mod abandoned;
pub(crate) mod alarm;
#[cfg(feature = "blocking")]
mod blocking;
mod keys;
#[cfg(feature = "async")]
pub(crate) mod nonblocking;
mod pages;

#[cfg(feature = "blocking")]
pub use self::blocking::{read_ledger, read_ledger_page, server_time};
pub use self::{alarm::Alarm, pages::LedgerCursor};
