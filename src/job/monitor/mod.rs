//! Reads the ledger for people and for monitoring systems. Nothing in this module takes a lock or changes a row.

#[cfg(feature = "blocking")]
mod blocking;
#[cfg(feature = "async")]
pub(crate) mod nonblocking;

#[cfg(feature = "blocking")]
pub use self::blocking::{read_ledger, server_time};
