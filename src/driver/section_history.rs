//! What the crate remembers about a session from one section to the next. The connection's `hook` stores it.

use std::time::Instant;

use super::{abort_counts::AbortCounts, open_transaction::Memory};
use crate::name::{LockName, names::Names};

#[derive(Default)]
pub(crate) struct SectionHistory {
    pub(super) transactions: Memory,
    pub(crate) aborts: AbortCounts,
    /// Whether a section has found the server writable.
    pub(crate) was_writable: bool,
    /// When a section was first refused because the server is read-only.
    pub(crate) first_refusal: Option<Instant>,
    /// The names that the application gave to running sections, each with the locks that the section holds instead.
    pub(crate) aliases: Vec<(LockName, Names)>,
    /// How often the statement cache of a wrapped async connection has been cleared.
    pub(super) leaky_clears: u8,
    /// How many sections are running.
    pub(crate) sections: u32,
    /// Counts the application's statements that may have set `autocommit`, but only while a section is running.
    pub(crate) autocommit_changes: u64,
    /// How many of the running sections don't allow a read-only server.
    pub(crate) sections_on_primary: u32,
}
