//! Which sections a thread runs: drawn from its seed.

use std::time::Duration;

use fastrand::Rng;

use crate::{
    subject::{PERMITS, Subject, capacity},
    tables::{NAMES, SECTION_LOCKS},
    worker::WorkerOptions,
};

/// One section, with what happens inside.
#[derive(Debug, Clone)]
pub struct Plan {
    pub number: u32,
    pub subject: Subject,
    /// `None`: for ever.
    pub timeout: Option<Duration>,
    pub reentrant: bool,
    /// The work is inside a transaction.
    pub transaction: bool,
    /// The work opens a transaction, or a savepoint, and leaves it open.
    pub leaves_open: bool,
    /// Between reading and writing.
    pub delay: Option<Duration>,
    pub end: End,
    pub inner: Option<Box<Plan>>,
    /// A panic of the inner section ends there.
    pub catches_inner_panic: bool,
    /// It is inside of another section over one of its locks.
    pub nested_in_same_lock: bool,
    /// It is inside of another section, and queues for a connection of its own, if its thread queues at all.
    pub own_connection: bool,
    /// A thread runs it by a guard instead of a closure.
    pub guarded: Option<Guarded>,
}

/// A guard, which goes to another thread for its work.
#[derive(Debug, Clone, Copy)]
pub struct Guarded {
    /// Before, it is watched for so long.
    pub watched: Option<Duration>,
}

/// How a task comes to its section, and what becomes of its future.
#[derive(Debug, Clone, Copy)]
pub struct TaskPlan {
    /// On a connection of deadpool instead of bb8.
    pub deadpool: bool,
    /// Through a `NamedLockPool`.
    pub via_lock_pool: bool,
    /// By a guard instead of a closure.
    pub guard: bool,
    pub dropped: Option<DropPoint>,
    /// It is dropped outside a runtime.
    pub drop_outside_runtime: bool,
}

/// When a future is dropped.
#[derive(Debug, Clone, Copy)]
pub enum DropPoint {
    /// As it waits for the so-manieth time, from 0.
    Wait(u32),
    After(Duration),
}

/// How the work ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Ok,
    Err,
    Panic,
}

pub struct Planner {
    rng: Rng,
    number: u32,
    /// No timeout is longer than this, and none is endless.
    short_timeouts: bool,
    /// So many of a hundred sections are over permits, or over a lock that is shared or exclusive.
    over_permits: u32,
}

const SHORT_TIMEOUT: Duration = Duration::from_millis(300);
const INNER_PERMIT_TIMEOUT: Duration = Duration::from_millis(20);

impl Planner {
    pub fn new(options: &WorkerOptions, thread: u8) -> Self {
        let WorkerOptions { seed, process, life, locking, short_timeouts, .. } = *options;
        // Spread, so that neighbours draw different numbers.
        let thread_key = (u64::from(process) << 32 | u64::from(life) << 16 | u64::from(thread)).wrapping_add(1);
        let over_permits = if locking.is_permit_bug() { 90 } else { 25 };
        Self {
            rng: Rng::with_seed(seed ^ thread_key.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            number: 0,
            short_timeouts,
            over_permits,
        }
    }

    pub fn next_plan(&mut self) -> Plan {
        let subject = match self.chance(self.over_permits) {
            true => self.permits_or_shared_lock(),
            false if self.chance(80) => Subject::Locks(vec![self.lock()]),
            false => Subject::Locks(self.several()),
        };
        let mut plan = self.section_over(subject);
        plan.guarded = self.chance(25).then(|| self.guarded());
        if self.chance(30) {
            plan.inner = Some(Box::new(self.inner_of(&plan)));
        }
        plan
    }

    pub fn next_task_plan(&mut self) -> TaskPlan {
        let (deadpool, via_lock_pool, guard, drop_outside_runtime) =
            (self.chance(50), self.chance(50), self.chance(30), self.chance(25));
        let dropped = match self.rng.u32(..100) {
            0..12 => Some(DropPoint::Wait(self.rng.u32(..30))),
            12..20 => Some(DropPoint::After(Duration::from_micros(self.rng.u64(..20_000)))),
            _ => None,
        };
        TaskPlan { deadpool, via_lock_pool, guard, dropped, drop_outside_runtime }
    }

    /// Now and then, a thread does something else between two sections.
    pub fn pause(&mut self) -> Option<Duration> {
        self.chance(20).then(|| Duration::from_micros(self.rng.u64(..2_000)))
    }

    fn section_over(&mut self, subject: Subject) -> Plan {
        self.number += 1;
        // Otherwise those that need not be alone would hardly ever meet.
        let has_delay = !matches!(subject, Subject::Locks(_)) || self.chance(40);
        Plan {
            number: self.number,
            subject,
            timeout: self.timeout(),
            reentrant: self.chance(10),
            transaction: self.chance(40),
            leaves_open: self.chance(6),
            delay: has_delay.then(|| Duration::from_micros(self.rng.u64(..1_500))),
            end: match self.rng.u32(..100) {
                0..8 => End::Err,
                8..16 => End::Panic,
                _ => End::Ok,
            },
            inner: None,
            catches_inner_panic: self.chance(50),
            nested_in_same_lock: false,
            own_connection: false,
            guarded: None,
        }
    }

    /// Over another lock, over the same one (re-entrant, or to be refused), or over the same and others. Inside a
    /// transaction, only a re-entrant one over locks that are already held runs.
    fn inner_of(&mut self, outer: &Plan) -> Plan {
        let subject = match (self.rng.u32(..4), &outer.subject) {
            (0, _) => self.permits_or_shared_lock(),
            (1, subject) => subject.clone(),
            (2, Subject::Permits { name, .. }) => self.permits(name),
            (2, Subject::Shared | Subject::Exclusive) => self.shared_or_exclusive(),
            (kind, outer) => {
                let mut locks = self.several();
                locks.truncate(self.rng.usize(1..=locks.len()));
                if let (2, Subject::Locks(outer)) = (kind, outer) {
                    locks.retain(|lock| !outer.contains(lock));
                    locks.push(outer[0]);
                }
                Subject::Locks(locks)
            }
        };
        let mut plan = self.section_over(subject);
        plan.reentrant = self.chance(80);
        plan.nested_in_same_lock = plan.subject.has_common_lock(&outer.subject);
        // Who waits for a lock whose guard is elsewhere waits for its timeout.
        plan.own_connection = self.chance(20) && !(outer.guarded.is_some() && plan.nested_in_same_lock);
        if plan.own_connection {
            // Others may be in the same place, with all connections among them.
            plan.timeout = plan
                .timeout
                .map(|timeout| timeout.clamp(Duration::from_millis(1), SHORT_TIMEOUT))
                .or(Some(SHORT_TIMEOUT));
        }
        // The server finds no deadlock in which a session waits for a permit: it lasts for so long.
        if !matches!(plan.subject, Subject::Locks(_)) {
            plan.timeout = Some(plan.timeout.map_or(INNER_PERMIT_TIMEOUT, |timeout| timeout.min(INNER_PERMIT_TIMEOUT)));
        }
        plan
    }

    fn guarded(&mut self) -> Guarded {
        Guarded { watched: self.chance(50).then(|| Duration::from_micros(self.rng.u64(..3_000))) }
    }

    fn timeout(&mut self) -> Option<Duration> {
        let timeout = match self.rng.u32(..100) {
            0..10 => Some(Duration::ZERO),
            // As long as others hold the lock: it interrupts at the moment of the grant.
            10..35 => Some(Duration::from_millis(self.rng.u64(1..=12))),
            35..45 => Some(Duration::from_millis(self.rng.u64(1..=900))),
            45..90 => Some(Duration::from_secs(self.rng.u64(1..=2))),
            _ => None,
        };
        if self.short_timeouts {
            Some(timeout.map_or(SHORT_TIMEOUT, |timeout| timeout.min(SHORT_TIMEOUT)))
        } else {
            timeout
        }
    }

    fn lock(&mut self) -> &'static str {
        // The first is the busiest.
        NAMES[self.rng.usize(..SECTION_LOCKS).min(self.rng.usize(..SECTION_LOCKS))]
    }

    fn permits_or_shared_lock(&mut self) -> Subject {
        match self.rng.usize(..=PERMITS.len()) {
            index if index < PERMITS.len() => self.permits(PERMITS[index].0),
            _ => self.shared_or_exclusive(),
        }
    }

    fn permits(&mut self, name: &'static str) -> Subject {
        let wanted = if self.chance(75) { 1 } else { self.rng.u32(1..=capacity(name)) };
        Subject::Permits { name, wanted }
    }

    fn shared_or_exclusive(&mut self) -> Subject {
        if self.chance(75) { Subject::Shared } else { Subject::Exclusive }
    }

    fn several(&mut self) -> Vec<&'static str> {
        let mut locks = NAMES[..SECTION_LOCKS].to_vec();
        self.rng.shuffle(&mut locks);
        locks.truncate(self.rng.usize(2..=3));
        locks
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.u32(..100) < percent
    }
}
