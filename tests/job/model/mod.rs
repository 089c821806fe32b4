//! Compares a job on the server with a model of its documentation, in random sequences of runs, failures, kills,
//! backfills, repairs and steps of the clock. After each step, the call's result, the status, the alarms and the stored
//! work must be those of the model.
//!
//! `JOB_SEED` sets the seed of the first sequence, and `JOB_SEQUENCES` the number of sequences. A test that fails
//! prints the seed and the steps of its last sequence.

mod rules;
mod site;

use std::{env, time::Duration};

use diesel::connection::SimpleConnection;
use fastrand::Rng;
use testkit::backend::DbConnection;

use self::{rules::*, site::*};
use crate::database::*;

const STEPS: usize = 60;
const KEYS: [&str; 3] = ["a", "b", "c"];

struct Sequence {
    random: Rng,
    model: Model,
    site: Site,
    /// The connection for runs and repairs.
    conn: DbConnection,
    /// The connection for the monitor, and for repairs during a run.
    other: DbConnection,
    /// The number of rows that the runs must have stored.
    charges: i64,
    /// The seed and the steps so far.
    log: Vec<String>,
}

impl Sequence {
    fn new(kind: Kind, seed: u64) -> Self {
        let (mut random, database) = (Rng::with_seed(seed), database_with_ledger());
        let (mut conn, other) = (database.connect(), database.connect());
        conn.batch_execute("CREATE TABLE charges (id SERIAL) ENGINE = InnoDB").unwrap();
        let retries = match random.u8(..5) {
            0 => Retries { max_attempts: None, has_backoff: false, stops_after_failure: true },
            _ => {
                let max_attempts = random.choice([None, Some(1), Some(2), Some(3)]).unwrap();
                Retries { max_attempts, has_backoff: random.bool(), stops_after_failure: false }
            }
        };
        let site = Site { database, by_name: job("model"), kind, retries, is_per_database: random.bool() };
        let log = vec![format!("JOB_SEED={seed}: {retries:?}")];
        Self { random, model: Model::new(kind, retries), site, conn, other, charges: 0, log }
    }

    fn step(&mut self) {
        let to_next_period = period_of(self.model.now) + LENGTH - self.model.now;
        let pauses = [MINUTE, MINUTE, MINUTE, MINUTE, HOUR, 5 * HOUR, to_next_period, DAY, 2 * DAY];
        self.model.now += self.random.choice(pauses).unwrap();
        self.set_clocks();
        match self.random.u8(..20) {
            0..11 => self.call(),
            11..14 => {
                let target = self.target();
                self.note(format!("mark_done {target:?}"));
                assert_eq!(self.site.mark_done(&mut self.conn, target), self.model.mark_done(target));
            }
            step @ 14..19 => {
                let mut target = self.target();
                // An operator may forget the key.
                target.key = target.key.filter(|_| self.model.kind != Kind::Keys || self.random.u8(..5) > 0);
                // Until a job has run for a period, only its options show that the call is not for its last key.
                target.has_schedule |= self.model.job.last.is_none() && target.period.is_none();
                if step < 17 {
                    self.note(format!("make_due {target:?}"));
                    assert_eq!(self.site.make_due(&mut self.conn, target), self.model.make_due(target));
                } else {
                    self.note(format!("allow_repeat {target:?}"));
                    assert_eq!(self.site.allow_repeat(&mut self.conn, target), self.model.allow_repeat(target));
                }
            }
            _ => {
                let age = self.random.choice([Duration::ZERO, HOUR, 2 * DAY]).unwrap();
                self.note(format!("remove_keys_older_than {age:?}"));
                let removed = self.site.by_name.remove_keys_older_than(&mut self.conn, age).unwrap();
                assert_eq!(removed, self.model.remove_keys_older_than(age));
            }
        }
        self.set_clocks();
        self.compare_monitor();
        assert_eq!(self.site.charges(&mut self.other), self.charges);
    }

    fn set_clocks(&mut self) {
        set_clock(&mut self.conn, self.model.now);
        set_clock(&mut self.other, self.model.now);
    }

    fn note(&mut self, step: String) {
        self.log.push(format!("at {:?}: {step}", self.model.now));
    }

    fn key(&mut self) -> Option<&'static str> {
        let has_key = match self.model.kind {
            Kind::Periods => self.random.u8(..3) == 0,
            Kind::Interval => false,
            Kind::Keys => true,
        };
        self.random.choice(KEYS).filter(|_| has_key)
    }

    fn target(&mut self) -> Target {
        let key = self.key();
        let period = self.model.period(key, self.model.now).filter(|_| self.random.bool()).map(|current| {
            let last = self.model.job.last.map_or(current, |run| period_of(run.started));
            self.random.choice([current, current, last, last, last - LENGTH, current + LENGTH, current - HOUR]).unwrap()
        });
        Target { key, period, has_schedule: self.random.bool() }
    }

    fn work(&mut self) -> Work {
        let is_in_transaction = self.random.bool();
        Work {
            took: self.random.choice([Duration::ZERO, MINUTE, MINUTE, 20 * HOUR]).unwrap(),
            end: self
                .random
                .choice([End::Succeeded, End::Succeeded, End::Failed, End::Failed, End::Abandoned])
                .unwrap(),
            is_in_transaction,
            commits: is_in_transaction && self.random.bool(),
            keeps_session: !is_in_transaction && self.random.bool(),
        }
    }

    /// Calls the job, and sometimes tries each repair during its run.
    fn call(&mut self) {
        let (key, work, repairs) = (self.key(), self.work(), self.random.u8(..6) == 0);
        let has_key_lock = key.is_some() && self.random.bool();
        let job = if has_key_lock { self.site.job(key).lock_per_key() } else { self.site.job(key) };
        let (now, expected) = (self.model.now, self.model.call(key));
        let period = self.model.period(key, now).filter(|_| self.random.bool());
        let target = Target { key, period, has_schedule: self.random.bool() };
        self.note(format!(
            "call {key:?} {work:?}, key lock: {has_key_lock}, {:?}: {expected:?}",
            repairs.then_some(target)
        ));

        let can_repeat = !work.is_in_transaction || self.model.period(key, now).is_some();
        let called = self.site.call(&mut self.conn, &job, now, work, || {
            if repairs {
                assert_eq!(self.site.mark_done(&mut self.other, target), Err(Refusal::RunInProgress));
                assert_eq!(self.site.make_due(&mut self.other, target), Err(Refusal::RunInProgress));
                assert_eq!(
                    self.site.allow_repeat(&mut self.other, target),
                    can_repeat.ok_or(Refusal::RunInProgress).map(|()| true)
                );
            }
        });
        assert_eq!(called, expected);

        let Call::Runs { attempt, .. } = expected else { return };
        let is_partly_committed = work.commits && work.end != End::Succeeded;
        self.model.record(
            key,
            Run { started: now, ended: now + work.took, end: work.end, is_partly_committed },
            attempt,
        );
        if repairs && can_repeat {
            self.model.allow_repeat(target).unwrap();
        }
        self.model.now += work.took;
        self.charges += i64::from(!work.is_in_transaction || work.commits || work.end == End::Succeeded);
    }

    fn compare_monitor(&mut self) {
        let Self { model, site, other, .. } = self;
        // Until a job has run for a period, only its options show that its keys don't count for it.
        let needs_options = model.kind == Kind::Periods && model.job.last.is_none();
        let whole = match model.kind != Kind::Keys && self.random.bool() || needs_options {
            true => site.job(None),
            false => site.by_name.clone(),
        };
        for key in [None].into_iter().chain(KEYS.map(Some)) {
            let (own, is_summary) = (model.history(key), key.is_none() && model.kind == Kind::Keys);
            let expected = own.last.map(|run| {
                let is_given_up = !is_summary && own.is_given_up(model.retries);
                let period = model.period(key, run.started);
                (run.started, period, run.end, own.last_success, is_given_up, model.is_repeat_pending(key))
            });
            let (status, failures) =
                status(other, &key.map_or(whole.clone(), |key| site.by_name.clone().once_for(key))).unzip();
            assert_eq!(status, expected, "the status of {key:?}");
            // The job counts a run that was abandoned under a key's lock only when that key runs again.
            assert!(is_summary || failures.unwrap_or(0) == own.failures, "{failures:?} failures of {key:?}: {own:?}");
        }
        assert_eq!(alarms(other, &whole), model.alarms());
    }
}

impl Drop for Sequence {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log.join("\n"));
        }
    }
}

fn compare(kind: Kind, sequences: u64) {
    let setting = |name, default| env::var(name).map_or(default, |value| value.parse().expect("a number"));
    let first = setting("JOB_SEED", 1);
    for seed in first..first + setting("JOB_SEQUENCES", sequences) {
        let mut sequence = Sequence::new(kind, seed);
        (0..STEPS).for_each(|_| sequence.step());
    }
}

#[test]
fn a_job_with_periods_and_backfills_behaves_as_documented() {
    compare(Kind::Periods, 4);
}

#[test]
fn a_job_with_keys_behaves_as_documented() {
    compare(Kind::Keys, 2);
}

#[test]
fn a_job_with_an_interval_behaves_as_documented() {
    compare(Kind::Interval, 2);
}
