//! The types that describe a fault scenario, its expected results, and what was actually observed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use diesel_named_lock::NamedLockError;

use crate::{fixture::Fixture, lock::Kind};

/// The time bound for a lock that must be free by the time the section returns. Another session must get the lock on
/// its first attempt, without waiting.
pub const AT_ONCE: Duration = Duration::ZERO;

/// The time allowed for the server to end a session. That normally takes milliseconds, but on a busy machine any of the
/// threads involved may stall for seconds.
pub const AMPLE_TIME: Duration = Duration::from_secs(20);

#[derive(Debug, Clone)]
pub struct Scenario {
    pub name: &'static str,
    pub run: fn(&Fixture),
    pub kind: Kind,
    pub expected: Expected,
}

#[derive(Debug, Clone)]
pub struct Expected {
    /// The outcomes that the caller must see at least once each.
    pub required: &'static [Outcome],
    /// The outcomes that the caller may see in addition to the `required` ones.
    pub allowed: &'static [Outcome],
    /// The longest time until the lock is free, measured from the event in `since`.
    pub free_within: Duration,
    /// The event from which `free_within` is measured, as text for the report.
    pub since: &'static str,
    /// The permitted results for the pool's connection after the fault: kept, replaced, or either. The list is empty
    /// if the scenario has no pool.
    pub pool: &'static [PoolConnection],
    pub server: ServerImpact,
}

/// What a scenario does to its server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerImpact {
    /// The server keeps running, so other scenarios can use it at the same time.
    Unharmed,
    /// The server's process is suspended for a while, and its sessions survive.
    Stopped,
    /// The server's process is killed, which ends all of its sessions.
    Killed,
}

/// How a section ended, from the caller's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Ok,
    Timeout,
    AlreadyHeld,
    TransactionLeftOpen,
    Deadlock,
    Interrupted,
    Lost,
    ConnectionSwapped,
    Broken,
    Refused,
    /// The closure returned a database error.
    WorkFailed,
    Panicked,
    /// The caller got no result, because its process was killed.
    ProcessKilled,
    /// The caller got no result, because the section's future was dropped.
    Dropped,
}

/// Which connection a pool returns after a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PoolConnection {
    /// The connection that suffered the fault.
    Kept,
    /// A different connection.
    Replaced,
}

/// The results that a scenario recorded while it ran.
#[derive(Debug, Default)]
pub struct Observed {
    pub outcomes: BTreeMap<Outcome, u32>,
    /// The longest time until the lock was free.
    pub free_after: Option<Duration>,
    pub pool: BTreeSet<PoolConnection>,
    /// Extra information for the report.
    pub notes: Vec<String>,
    /// The messages of failed checks. Any entry fails the scenario.
    pub violations: Vec<String>,
}

/// Creates a scenario that must produce the `required` outcomes. By default, the lock must be free as soon as the
/// section ends, there is no pool, and the server is unharmed.
pub fn scenario(name: &'static str, run: fn(&Fixture), required: &'static [Outcome]) -> Scenario {
    let (allowed, pool, server) = (&[][..], &[][..], ServerImpact::Unharmed);
    let expected = Expected { required, allowed, free_within: AT_ONCE, since: "the section's end", pool, server };
    Scenario { name, run, kind: Kind::Named, expected }
}

impl Scenario {
    pub fn allowed(mut self, allowed: &'static [Outcome]) -> Self {
        self.expected.allowed = allowed;
        self
    }

    pub fn with_kind(mut self, kind: Kind) -> Self {
        self.kind = kind;
        self
    }

    pub fn free_within(mut self, bound: Duration) -> Self {
        self.expected.free_within = bound;
        self
    }

    pub fn since(mut self, what: &'static str) -> Self {
        self.expected.since = what;
        self
    }

    pub fn pool(mut self, pool: &'static [PoolConnection]) -> Self {
        self.expected.pool = pool;
        self
    }

    pub fn server(mut self, server: ServerImpact) -> Self {
        self.expected.server = server;
        self
    }
}

impl Expected {
    /// Returns a message for each way in which `seen` deviates from this expectation.
    pub fn differences(&self, seen: &Observed) -> Vec<String> {
        let mut differences = seen.violations.clone();
        for missing in self.required.iter().filter(|outcome| !seen.outcomes.contains_key(outcome)) {
            differences.push(format!("{missing:?} was not seen"));
        }
        for other in
            seen.outcomes.keys().filter(|outcome| !self.required.iter().chain(self.allowed).any(|o| o == *outcome))
        {
            differences.push(format!("{other:?} was seen"));
        }
        match seen.free_after {
            None => differences.push("nobody has looked whether the lock is free".into()),
            Some(after) if after > self.free_within => {
                differences.push(format!("the lock was free {after:.1?} after {}", self.since));
            }
            Some(_) => {}
        }
        if seen.pool.is_empty() != self.pool.is_empty() || seen.pool.iter().any(|served| !self.pool.contains(served)) {
            differences.push(format!("the pool served {:?}", seen.pool));
        }
        differences
    }
}

impl Outcome {
    pub fn of(error: &NamedLockError) -> Self {
        match error {
            NamedLockError::Timeout { .. } => Self::Timeout,
            NamedLockError::AlreadyHeld { .. } => Self::AlreadyHeld,
            NamedLockError::TransactionLeftOpen { .. } => Self::TransactionLeftOpen,
            NamedLockError::Deadlock { .. } => Self::Deadlock,
            NamedLockError::Interrupted { .. } => Self::Interrupted,
            NamedLockError::Lost { .. } => Self::Lost,
            NamedLockError::ConnectionSwapped { .. } => Self::ConnectionSwapped,
            NamedLockError::Broken { .. } => Self::Broken,
            NamedLockError::Refused { .. } => Self::Refused,
            NamedLockError::Database(_) => Self::WorkFailed,
            other => panic!("no scenario expects {other:?}"),
        }
    }
}
