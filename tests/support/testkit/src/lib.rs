//! Helpers that the test programs share. Most tests need only [`common`].

pub mod aborts;
pub mod backend;
pub mod challenges;
pub mod child;
pub mod clusters;
pub mod common;
pub mod conflicts;
pub mod database;
pub mod deadlock;
pub mod failing;
pub mod formats;
pub mod hooks;
pub mod ignoring;
pub mod interpreters;
pub mod interrupting;
pub mod logged;
pub mod manual;
#[cfg(feature = "async")]
pub mod nonblocking;
pub mod program;
pub mod proxy;
pub mod real_proxy;
pub mod round_trips;
pub mod statement_failures;
pub mod unfinished;
