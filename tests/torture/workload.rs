//! Generates the random sections that a thread runs. The same seed gives the same sections.

use std::time::Duration;

use fastrand::Rng;

use crate::{
    subject::{PERMITS, Subject, capacity},
    tables::{NAMES, SECTION_LOCKS},
    worker::WorkerOptions,
};

/// Describes one section and the work that it does.
#[derive(Debug, Clone)]
pub struct Plan {
    pub number: u32,
    pub subject: Subject,
    /// `None` means that the section waits forever.
    pub timeout: Option<Duration>,
    pub reentrant: bool,
    /// Whether the work runs inside a transaction.
    pub transaction: bool,
    /// Whether the work opens a transaction or a savepoint, and leaves it open.
    pub leaves_open: bool,
    /// How long the work sleeps between reading and writing the counters.
    pub delay: Option<Duration>,
    pub end: End,
    pub inner: Option<Box<Plan>>,
    pub catches_inner_panic: bool,
    /// Whether this section runs inside another section that holds one of the same locks.
    pub nested_in_same_lock: bool,
    /// Whether this inner section gets a separate connection from the `NamedLockPool`. This has no effect on a thread
    /// that doesn't use that pool.
    pub own_connection: bool,
    /// If this is set, a blocking thread runs the section with a guard instead of a closure.
    pub guarded: Option<Guarded>,
}

/// The plan for a guard, which moves to another thread to do its work.
#[derive(Debug, Clone, Copy)]
pub struct Guarded {
    /// How long the guard spends in `keep_alive` before the work starts.
    pub watched: Option<Duration>,
}

/// Describes which API an async section uses, and whether its future is dropped.
#[derive(Debug, Clone, Copy)]
pub struct TaskPlan {
    /// Whether the connection comes from deadpool instead of bb8.
    pub deadpool: bool,
    pub via_lock_pool: bool,
    /// Whether the section uses a guard instead of a closure.
    pub guard: bool,
    pub dropped: Option<DropPoint>,
    pub drop_outside_runtime: bool,
}

#[derive(Debug, Clone, Copy)]
pub enum DropPoint {
    /// Lets the future return `Poll::Pending` this many times, and drops it the next time that it is pending.
    Wait(u32),
    After(Duration),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Ok,
    Err,
    Panic,
}

pub struct Planner {
    rng: Rng,
    number: u32,
    /// Whether every section has a timeout of at most [`SHORT_TIMEOUT`].
    short_timeouts: bool,
    /// The percentage of sections that use permits or the `SharedLock`.
    over_permits: u32,
}

const SHORT_TIMEOUT: Duration = Duration::from_millis(300);
const INNER_PERMIT_TIMEOUT: Duration = Duration::from_millis(20);

impl Planner {
    pub fn new(options: &WorkerOptions, thread: u8) -> Self {
        let WorkerOptions { seed, process, life, locking, short_timeouts, .. } = *options;
        // Multiplying this key by a large constant gives neighbouring threads very different seeds.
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

    /// Sometimes returns a pause, which simulates other work between two sections.
    pub fn pause(&mut self) -> Option<Duration> {
        self.chance(20).then(|| Duration::from_micros(self.rng.u64(..2_000)))
    }

    fn section_over(&mut self, subject: Subject) -> Plan {
        self.number += 1;
        // Sections on permits or the `SharedLock` always sleep. Otherwise they would hardly ever overlap.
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

    /// Plans a section inside `outer`. The inner section acquires the same locks as `outer`, other locks, or a mix of
    /// both.
    ///
    /// A section that requests a held lock is refused unless it is re-entrant. Inside a transaction, only a re-entrant
    /// section on locks that are already held can run.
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
        // If the outer section's guard holds the same lock, an inner section on a separate connection could only wait
        // until its timeout. Avoid that combination.
        plan.own_connection = self.chance(20) && !(outer.guarded.is_some() && plan.nested_in_same_lock);
        if plan.own_connection {
            // All of the pool's connections may belong to outer sections that are each waiting for a second connection.
            // A short timeout ends that deadlock.
            plan.timeout = plan
                .timeout
                .map(|timeout| timeout.clamp(Duration::from_millis(1), SHORT_TIMEOUT))
                .or(Some(SHORT_TIMEOUT));
        }
        // The server can't detect a deadlock in which a session waits for a permit. Such a deadlock lasts until the
        // timeout, so keep the timeout short.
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
            // These timeouts are about as long as other sections hold a lock, so they can expire just as the lock is
            // granted.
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
        // Taking the smaller of two random indexes makes the first lock the most contended.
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
