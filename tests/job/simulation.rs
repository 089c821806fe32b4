//! Three hosts run a nightly job for 90 days, with skewed clocks, outages, failures and killed runs. `JOB_SEED` chooses another history.

use std::{env, sync::Mutex, thread, time::Duration};

use diesel::result::Error::NotFound;
use diesel_named_lock::job::{JobOutcome, JobRun, SingletonJob};
use fastrand::Rng;
use testkit::{backend::DbConnection, world::*};

use crate::database::*;

const MAX_ATTEMPTS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq)]
enum End {
    Success,
    Failure,
    Killed,
}

struct Simulation {
    database: Database,
    job: SingletonJob,
    /// The runs of the current day.
    runs: Mutex<Vec<(JobRun, End)>>,
}

impl Simulation {
    /// A host's timer fires when the server's clock shows `at`. If the job runs, it ends with `end`.
    fn fire(&self, conn: &mut DbConnection, at: Duration, end: End) {
        set_clock(conn, at);
        let mut ended = None;
        let outcome = self.job.run_with(conn, |conn, run| {
            self.runs.lock().unwrap().push((run, end));
            ended = Some(end);
            if end == End::Killed {
                let session = id(conn);
                kill(session);
                wait_until("the lock to be lost", || holder(self.job.name().as_str()) != Some(session));
            }
            if end == End::Failure { Err(NotFound) } else { Ok(()) }
        });
        match (ended, outcome) {
            (Some(End::Killed), Err(_)) => *conn = self.database.connect(),
            (Some(End::Success), Ok(JobOutcome::Ran(()))) | (Some(End::Failure), Err(NotFound)) => {}
            (None, Ok(JobOutcome::Busy(_) | JobOutcome::NotDue { .. })) => {}
            unexpected => panic!("{unexpected:?}"),
        }
    }

    /// The hosts that are up fire together, each up to 9 seconds early or late. Returns the end that a run must have, if any host is up.
    fn tick(&self, hosts: &mut [DbConnection], at: Duration, random: &mut Rng) -> Option<End> {
        let end = random.choice([End::Success, End::Success, End::Failure, End::Killed]).unwrap();
        let up = random.usize(0..=hosts.len());
        random.shuffle(hosts);
        thread::scope(|scope| {
            for conn in &mut hosts[..up] {
                let at = at - 9 * SECOND + Duration::from_millis(random.u64(0..=18_000));
                scope.spawn(move || self.fire(conn, at, end));
            }
        });
        (up > 0).then_some(end)
    }
}

#[test]
fn in_ninety_days_no_period_is_skipped_and_none_succeeds_twice() {
    let mut random = Rng::with_seed(env::var("JOB_SEED").map_or(1, |seed| seed.parse().expect("a number")));
    let job = job("nightly").once_per(DAY).offset(2 * HOUR).retry_backoff(5 * MINUTE, HOUR);
    let job = job.max_attempts(MAX_ATTEMPTS as u32);
    let simulation = Simulation { database: database_with_ledger(), job, runs: Mutex::default() };
    let mut hosts = [(); 3].map(|()| simulation.database.connect());
    let (mut total, mut failures) = (0, 0);
    for day in 0..90 {
        let start = day * DAY + 2 * HOUR;
        let mut expected = Vec::new();
        for after in [Duration::ZERO, HOUR, 7 * HOUR, DAY - MINUTE] {
            let end = simulation.tick(&mut hosts, start + after, &mut random);
            let is_due = !expected.contains(&End::Success) && expected.len() < MAX_ATTEMPTS;
            expected.extend(end.filter(|_| is_due));
        }
        let runs = simulation.runs.lock().unwrap().split_off(0);
        assert_eq!(Vec::from_iter(runs.iter().map(|run| run.1)), expected, "day {day}");
        for (attempt, (run, end)) in (1..).zip(runs) {
            assert_eq!((run.period, run.attempt), (Some(time(start)..time(start + DAY)), attempt), "day {day}");
            total += 1;
            failures = if end == End::Success { 0 } else { failures + 1 };
        }
        let recorded = simulation.job.status(&mut hosts[0]).unwrap().map(|status| (status.runs, status.failures));
        assert_eq!(recorded.unwrap_or_default(), (total, failures), "day {day}");
    }
}
