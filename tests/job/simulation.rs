//! Simulates a nightly job for up to 90 days, in two databases and on both blocking and async hosts. The simulation
//! includes skewed clocks, outages, failures, killed runs, backfills and changes of the job's offset. Set `JOB_SEED` to
//! get a different sequence of events.

use std::{
    assert_matches, env, thread,
    time::{Duration, Instant},
};

use diesel::{QueryResult, result::Error::NotFound};
use diesel_named_lock::job::{JobError, JobOutcome, JobRun, SingletonJob};
use fastrand::Rng;
use testkit::{backend::DbConnection, common::*};

use crate::{database::*, monitor::alarms};

const MAX_ATTEMPTS: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq)]
enum End {
    Success,
    Failure,
    Killed,
}

enum Host {
    Blocking(DbConnection),
    #[cfg(feature = "async")]
    Async(testkit::backend::AsyncDbConnection, tokio::runtime::Runtime),
}

impl Host {
    fn connect(database: &Database, number: usize) -> Self {
        match number {
            #[cfg(feature = "async")]
            0 => {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                Self::Async(runtime.block_on(testkit::nonblocking::polling::connect_to(&database.tcp_url())), runtime)
            }
            _ => Self::Blocking(database.connect()),
        }
    }

    fn run(
        &mut self,
        job: &SingletonJob,
        at: Duration,
        work: impl FnOnce(JobRun) -> QueryResult<()> + Send,
    ) -> QueryResult<JobOutcome<()>> {
        match self {
            Self::Blocking(conn) => {
                set_clock(conn, at);
                job.run_with(conn, |_, run| work(run))
            }
            #[cfg(feature = "async")]
            Self::Async(conn, runtime) => runtime.block_on(async {
                diesel_async::SimpleAsyncConnection::batch_execute(conn, &clock_at(at)).await?;
                let job = diesel_named_lock::nonblocking::job::SingletonJob::from(job.clone());
                job.run_with(conn, async move |_, run| work(run)).await
            }),
        }
    }

    /// Calls the job with the server's clock set to `at`. If the job runs, `end` decides how the run ends.
    fn fire(&mut self, database: &Database, job: &SingletonJob, at: Duration, end: End) -> Option<JobRun> {
        let (fired, mut ran) = (Instant::now(), None);
        let outcome = self.run(job, at, |run| {
            assert!(run.period.iter().all(|period| period.start <= time(at + fired.elapsed())), "early: {run:?}");
            ran = Some(run);
            if end == End::Killed {
                let lock = job.lock_name_on(&mut database.connect())?;
                let session = holder(lock.as_str()).unwrap();
                kill(session);
                wait_until("the lock to be lost", || holder(lock.as_str()) != Some(session));
            }
            if end == End::Failure { Err(NotFound) } else { Ok(()) }
        });
        match (ran.as_ref().map(|_| end), outcome) {
            (Some(End::Killed), Err(_)) => *self = Self::connect(database, matches!(self, Self::Blocking(_)).into()),
            (Some(End::Success), Ok(JobOutcome::Ran(()))) | (Some(End::Failure), Err(NotFound)) => {}
            (None, Ok(JobOutcome::Busy(_) | JobOutcome::NotDue { .. })) => {}
            (None, Err(error)) => assert_matches!(error.into(), JobError::GivenUp { .. }),
            unexpected => panic!("{unexpected:?}"),
        }
        ran
    }
}

/// One database, and the hosts that run the job in it.
struct Site {
    hosts: [Host; 3],
    database: Database,
    random: Rng,
}

impl Site {
    /// Calls the job concurrently on a random subset of the hosts, each slightly before or after `at`. Returns the runs
    /// that took place and the [`End`] that was chosen for them, or `None` if the subset was empty.
    fn tick(&mut self, job: &SingletonJob, at: Duration) -> Option<(Vec<JobRun>, End)> {
        let Self { hosts, database, random } = self;
        let end = random.choice([End::Success, End::Success, End::Failure, End::Killed]).unwrap();
        let (database, up) = (&*database, random.usize(0..=hosts.len()));
        random.shuffle(hosts);
        let runs = thread::scope(|scope| {
            let threads = Vec::from_iter(hosts[..up].iter_mut().map(|host| {
                // A host that calls early waits in real time for the period to start, so keep that wait short.
                let at = if random.bool() { at - SECOND / 20 } else { at + random.u32(0..10) * SECOND };
                scope.spawn(move || host.fire(database, job, at, end))
            }));
            threads.into_iter().filter_map(|thread| thread.join().unwrap()).collect()
        });
        (up > 0).then_some((runs, end))
    }

    /// Tries to run the job for a new key, with a single attempt. If that attempt fails, returns the alarm that the
    /// monitor must raise.
    fn backfill(&mut self, job: &SingletonJob, at: Duration) -> Option<String> {
        let key = format!("{:08}", at.as_secs());
        let job = job.clone().once_for(&key).max_attempts(1);
        let job = if self.random.bool() { job.lock_per_key() } else { job };
        let (runs, end) = self.tick(&job, at)?;
        assert_eq!(runs.len(), 1);
        (end != End::Success).then(|| format!("key {key:?} was given up"))
    }
}

fn simulate(job: &SingletonJob, seed: u64, days: u32) {
    let database = database_with_ledger();
    let mut monitor = database.connect();
    let mut site = Site {
        hosts: [0, 1, 2].map(|number| Host::connect(&database, number)),
        database,
        random: Rng::with_seed(seed),
    };
    let nightly = job.clone().once_per(DAY).retry_backoff(5 * MINUTE, HOUR).max_attempts(MAX_ATTEMPTS as u32);
    let (mut offset, mut total, mut failures, mut period_alarm, mut key_alarms) = (2 * HOUR, 0, 0, None, Vec::new());
    for day in 1..=days {
        let mut ends = Vec::new();
        for after in [Duration::ZERO, HOUR, 12 * HOUR, DAY - MINUTE] {
            if after == 12 * HOUR && site.random.u8(..5) == 0 {
                offset = site.random.u32(0..6) * HOUR;
            }
            let start = day * DAY + offset;
            if total > 0 && site.random.u8(..10) == 0 {
                key_alarms.extend(site.backfill(job, start + after));
            }
            let Some((runs, end)) = site.tick(&nightly.clone().offset(offset), start + after) else { continue };
            let is_due = !ends.contains(&End::Success) && ends.len() < MAX_ATTEMPTS;
            let expected = is_due.then(|| (Some(time(start)..time(start + DAY)), ends.len() as u64 + 1));
            assert_eq!(
                Vec::from_iter(runs.into_iter().map(|run| (run.period, run.attempt))),
                expected.as_slice(),
                "day {day}"
            );
            if is_due {
                ends.push(end);
                total += 1;
                failures = if end == End::Success { 0 } else { failures + 1 };
                period_alarm = (end != End::Success && ends.len() == MAX_ATTEMPTS)
                    .then(|| format!("period {} was given up", humantime::format_rfc3339(time(start))));
            }
        }
        let recorded = job.status(&mut monitor).unwrap().map(|status| (status.runs, status.failures));
        assert_eq!(recorded.unwrap_or_default(), (total, failures), "day {day}");
        let raised = alarms(&mut monitor, job, DAY).into_iter().filter(|alarm| alarm.contains("given up"));
        let expected = period_alarm.iter().chain(&key_alarms).cloned();
        assert_eq!(Vec::from_iter(raised), Vec::from_iter(expected), "day {day}");
    }
}

fn simulate_both_sites(days: u32) {
    let seed: u64 = env::var("JOB_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let job = &job("nightly").per_database().fail_if_given_up();
    if is_mysql_5_7() {
        // On MySQL 5.7, a session that one site kills may hang if the other site connects at that moment. So simulate
        // the sites one after the other.
        return [seed, !seed].into_iter().for_each(|seed| simulate(job, seed, days));
    }
    thread::scope(|scope| drop([seed, !seed].map(|seed| scope.spawn(move || simulate(job, seed, days)))));
}

#[test]
fn each_period_runs_once_and_never_early_and_the_monitor_reports_whatever_is_given_up() {
    simulate_both_sites(15);
}

mod slow {
    #[test]
    fn each_period_runs_once_and_never_early_for_ninety_days() {
        super::simulate_both_sites(90);
    }
}
