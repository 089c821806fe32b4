//! A *contender* is a thread that runs one random section after another, and records each in the storm's history.

use std::{
    cell::Cell,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::PathBuf,
    thread::sleep,
    time::Duration,
};

use diesel::{prelude::*, r2d2::NopErrorHandler, r2d2::Pool, sql_query};
use diesel_named_lock::{
    NamedLock, NamedLockError,
    quorum::{QuorumError, QuorumGuard},
};
use testkit::{
    backend::DbConnection,
    common::{Manager, begin},
};

use super::history::{Event, Log, Nanos, Outcome, SectionId, Thread, now};
use crate::fixture::{TestQuorum, builder_for_pools};

/// The settings that all contenders share.
#[derive(Debug, Clone)]
pub struct Config {
    pub urls: [String; 3],
    pub name: String,
    pub history: PathBuf,
    pub answer_within: Duration,
    pub idle_limit: Duration,
}

/// The idle limit during a storm, after which a server ends the session of a silent client. A guard checks each node
/// three times per idle limit, and acquires a lost node again after two or three checks.
pub const IDLE_LIMIT: Duration = Duration::from_secs(2);

impl Config {
    /// Builds a quorum with its own pools. Their short connection timeout lets them find a restarted server within a
    /// second.
    pub fn quorum(&self) -> TestQuorum {
        let pool = |url: &String| {
            Pool::builder()
                .max_size(4)
                .min_idle(Some(0))
                .connection_timeout(Duration::from_secs(1))
                .error_handler(Box::new(NopErrorHandler))
                .build_unchecked(Manager::new(url))
        };
        builder_for_pools(&self.urls.each_ref().map(pool)).answer_within(self.answer_within).build().expect("a quorum")
    }

    pub fn lock(&self) -> NamedLock {
        NamedLock::new(&self.name).expect("a valid name").idle_limit(self.idle_limit)
    }
}

#[derive(Debug, Clone, Copy)]
enum Api {
    Run,
    TryRun,
    /// Acquires a guard, and releases it without using its connection.
    Release,
    Drop,
    WithConn,
}

#[derive(Debug, Clone, Copy)]
enum Work {
    Sleep,
    /// Sleeps on the server, with `DO SLEEP`.
    Query,
    LeaveOpen,
    Fail,
    Panic,
}

#[derive(Debug, Clone, Copy)]
pub struct Plan {
    api: Api,
    work: Work,
    time: Duration,
    timeout: Duration,
}

impl Plan {
    pub fn random() -> Self {
        let api = match fastrand::u32(..100) {
            0..50 => Api::Run,
            50..60 => Api::TryRun,
            60..75 => Api::Release,
            75..80 => Api::Drop,
            _ => Api::WithConn,
        };
        let work = match fastrand::u32(..100) {
            0..60 => Work::Sleep,
            60..90 => Work::Query,
            90..95 => Work::LeaveOpen,
            95..98 => Work::Fail,
            _ => Work::Panic,
        };
        // A few sections last long enough to span the suspension of a server, or to acquire a lost node again.
        let time = Duration::from_micros(match fastrand::u32(..300) {
            0 => fastrand::u64(500_000..5_000_000),
            1..15 => fastrand::u64(20_000..100_000),
            _ => fastrand::u64(..4_000),
        });
        let timeout = Duration::from_millis(fastrand::choice([30, 500, 2_000, 3_000, 5_000]).expect("a choice"));
        Self { api, work, time, timeout }
    }

    /// Returns a random plan whose outcome is `Ok` as long as the lock is free and no fault is injected.
    pub fn without_failures() -> Self {
        let api = fastrand::choice([Api::Run, Api::TryRun, Api::Release, Api::WithConn]).expect("a choice");
        let work = fastrand::choice([Work::Sleep, Work::Query]).expect("a choice");
        Self { api, work, time: Duration::from_millis(1), timeout: Duration::from_secs(20) }
    }
}

pub struct Contender {
    pub quorum: TestQuorum,
    lock: NamedLock,
    log: Log,
    thread: Thread,
    sections: u32,
}

impl Contender {
    pub fn new(config: &Config, quorum: TestQuorum, thread: Thread) -> Self {
        let log = Log::open(&config.history).expect("the history");
        Self { quorum, lock: config.lock(), log, thread, sections: 0 }
    }

    pub fn contend(&mut self) {
        self.section(Plan::random());
        if fastrand::bool() {
            sleep(Duration::from_millis(fastrand::u64(..10)));
        }
    }

    pub fn section(&mut self, plan: Plan) -> Outcome {
        self.sections += 1;
        let id = SectionId { of: self.thread, number: self.sections };
        let timeout = if matches!(plan.api, Api::TryRun) { Duration::ZERO } else { plan.timeout };
        let body = SectionBody { log: &self.log, id, closure_end: Cell::new(None), leaves_open: Cell::new(false) };
        self.log.write(&Event::Requested { id, at: now(), timeout: timeout.as_nanos() as Nanos });
        let ended = catch_unwind(AssertUnwindSafe(|| self.perform(plan, &body)));
        let at = now();
        let outcome = ended.unwrap_or(Outcome::Panicked);
        if body.leaves_open.get() && outcome == Outcome::Ok {
            self.report_violation("its transaction was rolled back, and it was told `Ok`");
        }
        self.log.write(&Event::Ended { id, at, closure_end: body.closure_end.get(), outcome });
        outcome
    }

    fn perform(&self, plan: Plan, body: &SectionBody<'_>) -> Outcome {
        let lock = self.lock.clone().timeout(plan.timeout);
        match plan.api {
            Api::Run => self.outcome(self.quorum.run(&lock, |conn| body.run_timed(|| body.work(conn, plan)))),
            Api::TryRun => match self.quorum.try_run(&lock, |conn| body.run_timed(|| body.work(conn, plan))) {
                Ok(None) => Outcome::Busy,
                ended => self.outcome(ended.map(drop)),
            },
            Api::Release | Api::Drop | Api::WithConn => match self.quorum.acquire(&lock) {
                Ok(guard) => self.hold(guard, plan, body),
                Err(error) => self.outcome(Err(error.into())),
            },
        }
    }

    /// Runs a section with `guard`. If the plan releases the guard, the outcome is the result of that release, even if
    /// a closure failed.
    fn hold(&self, mut guard: QuorumGuard<Manager>, plan: Plan, body: &SectionBody<'_>) -> Outcome {
        body.run_timed(|| match plan.api {
            Api::WithConn => {
                let parts = fastrand::u32(1..=4);
                let part = Plan { time: plan.time / parts, ..plan };
                // Ignore errors here, because only the release decides the section's outcome.
                (0..parts).for_each(|_| drop(guard.with_conn(|conn| body.work(conn, part))));
            }
            _ => sleep(plan.time),
        });
        let is_lost = guard.is_lost();
        if matches!(plan.api, Api::Drop) {
            return Outcome::Dropped;
        }
        let released = guard.release();
        if is_lost && released.is_ok() {
            self.report_violation("it knew that it was lost, and was told `Ok`");
        }
        self.outcome(released.map_err(Failed::from))
    }

    fn outcome(&self, ended: Result<(), Failed>) -> Outcome {
        let Err(failed) = ended else { return Outcome::Ok };
        match failed {
            Failed::Work => Outcome::WorkFailed,
            Failed::Lock(QuorumError::Lost { .. }) => Outcome::Lost,
            Failed::Lock(QuorumError::Timeout { .. }) => Outcome::Timeout,
            Failed::Lock(QuorumError::NoMajority { .. }) => Outcome::NoMajority,
            Failed::Lock(QuorumError::Lock(NamedLockError::TransactionLeftOpen { .. })) => Outcome::LeftOpen,
            Failed::Lock(error) => {
                self.report_violation(&error.to_string());
                Outcome::Impossible
            }
        }
    }

    fn report_violation(&self, what: &str) {
        self.log.write(&Event::Violation { process: self.thread.process, what: what.to_owned() });
    }
}

/// Why a section has failed.
enum Failed {
    /// One of the closure's statements failed, or the plan told the closure to fail.
    Work,
    Lock(QuorumError),
}

impl From<QuorumError> for Failed {
    fn from(error: QuorumError) -> Self {
        Self::Lock(error)
    }
}

impl From<diesel::result::Error> for Failed {
    fn from(_: diesel::result::Error) -> Self {
        Self::Work
    }
}

/// Does the work inside one section, and records its timing for the history.
struct SectionBody<'a> {
    log: &'a Log,
    id: SectionId,
    closure_end: Cell<Option<Nanos>>,
    leaves_open: Cell<bool>,
}

impl SectionBody<'_> {
    /// Logs the start time, runs `closure`, and stores the end time even if `closure` panics.
    fn run_timed<T>(&self, closure: impl FnOnce() -> T) -> T {
        let began = now();
        self.log.write(&Event::Began { id: self.id, at: began });
        let value = catch_unwind(AssertUnwindSafe(closure));
        self.closure_end.set(Some(now()));
        value.unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn work(&self, conn: &mut DbConnection, plan: Plan) -> Result<(), Failed> {
        match plan.work {
            Work::Query => drop(sql_query(format!("DO SLEEP({})", plan.time.as_secs_f64())).execute(conn)?),
            Work::LeaveOpen => {
                // If an earlier closure of this guard left a transaction open, `begin` creates a savepoint.
                begin(conn)?;
                self.leaves_open.set(true);
            }
            Work::Sleep | Work::Fail | Work::Panic => sleep(plan.time),
        }
        match plan.work {
            Work::Fail => Err(Failed::Work),
            // Unlike `panic!`, `resume_unwind` skips the panic hook, so no message is printed.
            Work::Panic => resume_unwind(Box::new("on purpose")),
            _ => Ok(()),
        }
    }
}
