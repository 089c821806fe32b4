//! The history of a run: the rows that the server recorded, and the result that each section returned.

use std::{collections::HashSet, fmt, time::Duration};

use clap::ValueEnum;

use crate::{subject::capacity, violation::Violation};

/// Identifies a section within a run. The id fits into a `BIGINT` column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SectionId(pub u64);

impl SectionId {
    /// `life` counts how often this worker process has been killed and restarted.
    pub fn new(process: u8, life: u16, thread: u8, number: u32) -> Self {
        Self(u64::from(process) << 56 | u64::from(life) << 40 | u64::from(thread) << 32 | u64::from(number))
    }

    pub fn thread(self) -> u8 {
        (self.0 >> 32) as u8
    }
}

impl fmt::Display for SectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(id) = self;
        let (process, life, thread, number) = (id >> 56, id >> 40 & 0xffff, id >> 32 & 0xff, id & 0xffff_ffff);
        write!(f, "section {number} of thread {thread}, process {process} (life {life})")
    }
}

/// The result of a section, as its caller saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, ValueEnum)]
pub enum Outcome {
    /// The work succeeded, and the lock was held to the end.
    Ok,
    /// The work returned an error, as its plan required.
    WorkFailed,
    /// A statement of the work failed.
    WorkBroke,
    Panicked,
    Lost,
    LeftOpen,
    Swapped,
    Timeout,
    Deadlock,
    Interrupted,
    Broken,
    Refused,
    AlreadyHeld,
    OpenTransaction,
    /// The section has no result, because its future was dropped.
    Dropped,
}

impl Outcome {
    /// Returns whether a section with this outcome is counted as having run its closure.
    pub fn ran(self) -> bool {
        self <= Self::Swapped
    }
}

/// A worker's report of one section. There is no report if the worker is killed during the section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    pub section: SectionId,
    /// The id of the section's session, or `None` if it is unknown, for example because the query for it failed.
    pub connection: Option<u64>,
    /// Whether the section used a `NamedLockPool`.
    pub via_lock_pool: bool,
    pub by_guard: bool,
    /// The number of counters that the section must have updated if its outcome is `Ok`.
    pub updates: usize,
    /// `None` means that the section waits forever.
    pub timeout: Option<Duration>,
    /// The time from the call until the work began, or until the call returned if the work never ran.
    pub waited: Duration,
    pub outcome: Outcome,
    /// Whether the result confirmed that the lock was held for the whole duration of the work.
    pub alone: bool,
    /// Whether the section ran inside another section that holds one of the same locks.
    pub nested_in_same_lock: bool,
}

/// A row of `events`, which a section writes on its own session when it enters or leaves. The table is not
/// transactional, so the row survives however the section ends. The ids give the order in which the server wrote the
/// rows.
#[derive(Debug, Clone, diesel::Queryable)]
pub struct Event {
    pub id: u64,
    pub section: u64,
    pub name: String,
    pub connection: u64,
    pub kind: String,
    /// How much of the lock's [capacity] the section holds.
    pub weight: u32,
}

/// A row of `writes`. A trigger inserts one for each update of a counter, so the row exists if and only if the update
/// took effect.
#[derive(Debug, Clone, diesel::Queryable)]
pub struct Write {
    pub id: u64,
    pub section: u64,
    pub name: String,
    /// The counter's value just before the update.
    pub found: i64,
    /// The new value, which is one more than the value that the section had read.
    pub value: i64,
}

/// A row of `counters`, read at the end of the run.
#[derive(Debug, Clone, diesel::Queryable)]
pub struct Counter {
    pub name: String,
    pub value: i64,
}

/// A session that sent a `KILL` statement for itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SelfKill {
    pub connection: u64,
    /// Whether an acquire was interrupted just as the lock was granted. In that case, the crate can't tell whether an
    /// outer section holds the lock, and has to kill the session.
    pub at_grant: bool,
    /// The last statements that were sent on the connection.
    pub last: Vec<String>,
}

/// A connection that the worker or its pool has closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Closed {
    pub connection: u64,
    /// The last statements that were sent on the connection.
    pub last: Vec<String>,
}

/// A session that has disappeared from the server while its worker process is still running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gone {
    pub connection: u64,
    pub process: u8,
    pub life: u16,
}

/// A session that was killed or closed because the future of its section was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GivenUp {
    pub connection: u64,
    /// The time from the drop until the session no longer held any lock.
    pub free_after: Duration,
}

/// The input of the checker.
#[derive(Debug, Default)]
pub struct History {
    pub events: Vec<Event>,
    pub writes: Vec<Write>,
    pub counters: Vec<Counter>,
    pub reports: Vec<Report>,
    /// The sessions to which the fault injector sent `KILL QUERY` or `KILL CONNECTION`.
    pub interrupted: HashSet<u64>,
    /// The sessions to which the fault injector sent `KILL CONNECTION`.
    pub killed_by_injector: HashSet<u64>,
    /// The number of `KILL` statements that the fault injector sent.
    pub kills: usize,
    pub killed: Vec<SelfKill>,
    pub closed: Vec<Closed>,
    pub gone: Vec<Gone>,
    pub given_up: Vec<GivenUp>,
    /// The violations that were detected during the run, before the checker started.
    pub runtime_violations: Vec<Violation>,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, section, name, connection, kind, weight } = self;
        write!(
            f,
            "events {id}: {kind} `{name}` ({weight} of {}), connection {connection}, {}",
            capacity(name),
            SectionId(*section)
        )
    }
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, section, name, found, value } = self;
        write!(f, "writes {id}: `{name}` from {found} to {value}, {}", SectionId(*section))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { section, connection, timeout, waited, outcome, alone, .. } = self;
        let timeout = timeout.map_or_else(|| "no timeout".to_owned(), |timeout| format!("timeout {timeout:?}"));
        let connection = connection.map_or_else(|| "?".to_owned(), |id| id.to_string());
        let alone = if *alone { ", told that it was alone" } else { "" };
        write!(f, "{section}, connection {connection}: {outcome:?}{alone}; waited {waited:?}, {timeout}")
    }
}
