//! Derives the kind, the time and the victim of each fault from the seed.

use std::{fmt, time::Duration};

use fastrand::Rng;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Fault {
    KillConnection(Target),
    KillQuery(Target),
    /// Sends several `KILL QUERY` statements with pauses, so that each interrupts a different statement of the same
    /// session.
    Burst(Target),
    /// Sends many `KILL QUERY` statements without a pause, in order to hit a short time window. The report calls this a
    /// "rain".
    Batch(Target),
    /// Sends `KILL QUERY` to a lock's waiters just as one of them is granted the lock. That waiter may hold the lock
    /// even though it was interrupted.
    Grant,
    KillWorker,
    StopWorker,
    StopServer,
}

/// The kind of session that a fault should hit. If there is no such session at the moment, the fault hits any session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Target {
    Any,
    Busy,
    Waiter,
    Holder,
}

#[derive(Debug, Clone, Copy)]
pub struct PlannedFault {
    /// The delay since the previous fault.
    pub after: Duration,
    pub fault: Fault,
    /// Selects the victim. The victim's index is this number modulo the number of candidates.
    pub victim: usize,
    /// How long `StopWorker` or `StopServer` pauses its process.
    pub time: Duration,
    /// The number of `KILL QUERY` statements in a `Burst`.
    pub interrupts: usize,
    /// The pause before each `KILL QUERY` of a `Burst`.
    pub gap: Duration,
}

/// The faults that a run may inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultSet {
    None,
    /// Only `Burst`, `Batch` and `Grant`, which send plenty of `KILL QUERY` statements but never `KILL CONNECTION`.
    Queries,
    All,
}

pub struct Schedule {
    rng: Rng,
    fault_set: FaultSet,
    /// The mean time between two faults.
    fault_interval: Duration,
}

impl Schedule {
    pub fn new(seed: u64, fault_set: FaultSet, fault_interval: Duration) -> Self {
        Self { rng: Rng::with_seed(seed), fault_set, fault_interval }
    }

    pub fn next_fault(&mut self) -> PlannedFault {
        PlannedFault {
            after: self.fault_interval.mul_f64(2.0 * self.rng.f64()),
            fault: self.fault(),
            victim: self.rng.u16(..).into(),
            time: Duration::from_millis(match self.rng.u32(..10) {
                0 => self.rng.u64(300..1_200),
                _ => self.rng.u64(5..150),
            }),
            interrupts: self.rng.usize(2..=9),
            gap: Duration::from_micros(self.rng.u64(..400)),
        }
    }

    fn fault(&mut self) -> Fault {
        let range = if self.fault_set == FaultSet::All { 0..100 } else { 10..60 };
        let roll = self.rng.u32(range);
        let target = [Target::Any, Target::Busy, Target::Waiter, Target::Holder][self.rng.usize(..4)];
        match roll {
            0..10 => Fault::KillQuery(target),
            10..25 => Fault::Burst(target),
            25..40 => Fault::Batch(target),
            40..60 => Fault::Grant,
            60..94 => Fault::KillConnection(target),
            94..96 => Fault::KillWorker,
            96..98 => Fault::StopWorker,
            _ => Fault::StopServer,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KillConnection(target) => write!(f, "KILL CONNECTION of {target}"),
            Self::KillQuery(target) => write!(f, "KILL QUERY of {target}"),
            Self::Burst(target) => write!(f, "burst of KILL QUERY on {target}"),
            Self::Batch(target) => write!(f, "rain of KILL QUERY on {target}"),
            Self::Grant => write!(f, "KILL QUERY at the moment of a grant"),
            Self::KillWorker => write!(f, "kill -9 of a worker"),
            Self::StopWorker => write!(f, "SIGSTOP of a worker"),
            Self::StopServer => write!(f, "SIGSTOP of the server"),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Any => "any session",
            Self::Busy => "one at a statement",
            Self::Waiter => "a waiter",
            Self::Holder => "a holder",
        })
    }
}
