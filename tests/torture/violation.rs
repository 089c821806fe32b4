//! The violations that make a run fail.

use std::fmt;

use clap::ValueEnum;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, ValueEnum)]
pub enum Kind {
    /// A lock had too many holders at the same time. The limit is one section for a named lock, and the number of
    /// permits for a semaphore.
    Overlap,
    /// A section overlapped with another, although its result confirmed that the lock was held throughout.
    FalseOk,
    /// A section overwrote an update without having read it, or a section returned `Ok` but its update is missing.
    LostUpdate,
    /// A session holds a lock outside any section. This includes the locks that implement permits.
    Leak,
    /// A wait continued long after its timeout, or a worker did not finish.
    NeverWoken,
    /// An acquire returned `Timeout` before its timeout had expired.
    TooEarly,
    /// A section failed, and no injected fault explains the failure.
    Unprovoked,
    /// A session was killed or closed, although it had no fault other than `KILL QUERY`.
    HealthyKilled,
    /// A process went too long without a successful section, although every fault is brief.
    NoRecovery,
    /// The server had more sessions than the pools allow for.
    TooManySessions,
    /// Any other event that should never happen, such as an unplanned panic.
    Impossible,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub kind: Kind,
    pub what: String,
    /// The rows, reports and statements that are printed as evidence.
    pub rows: Vec<String>,
}

impl Violation {
    pub fn new(kind: Kind, what: impl Into<String>) -> Self {
        Self { kind, what: what.into(), rows: Vec::new() }
    }

    pub fn with(mut self, row: impl fmt::Display) -> Self {
        self.rows.push(row.to_string());
        self
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.what)?;
        self.rows.iter().try_for_each(|row| write!(f, "\n    {row}"))
    }
}
