//! Follows the advice for a period whose run needs a repair, both at once and one period late.

use std::{assert_matches, time::Duration};

use diesel::{Connection, connection::SimpleConnection, result::Error::NotFound};
use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob};
use testkit::{backend::DbConnection, common::*, hooks::before_statement, logged::logged, manual::*};

use crate::database::*;

/// A daily job that charges two items for each day.
struct Shop {
    database: Database,
    conn: DbConnection,
    by_name: SingletonJob,
    daily: SingletonJob,
}

fn charge(conn: &mut DbConnection, day: u32, item: u32) -> Result<(), JobError> {
    Ok(conn.batch_execute(&format!("INSERT INTO charges (day, item) VALUES ({day}, {item})"))?)
}

impl Shop {
    fn new() -> Self {
        let (database, by_name) = (database_with_ledger(), job("charge"));
        let mut conn = database.connect();
        conn.batch_execute("CREATE TABLE charges (id SERIAL, day INT, item INT) ENGINE = InnoDB").unwrap();
        set_clock(&mut conn, HOUR);
        Self { database, conn, daily: by_name.clone().once_per(DAY), by_name }
    }

    /// Calls the job on `day`, as its timer does. If the job runs, it succeeds.
    fn tick(&mut self, day: u32) {
        set_clock(&mut self.conn, day * DAY + 2 * HOUR);
        let _ =
            self.daily.run_transaction(&mut self.conn, |conn| charge(conn, day, 1).and(charge(conn, day, 2))).unwrap();
    }

    /// Lets the first day's run fail after it has committed one item. Returns every message about that run.
    fn fail_after_commit(&mut self) -> [String; 4] {
        let mut error = None;
        let log = logged(|| {
            let work = |conn: &mut DbConnection| {
                charge(conn, 0, 1)?;
                conn.batch_execute("COMMIT")?;
                Err::<(), _>(JobError::from(NotFound))
            };
            error = self.daily.run_transaction(&mut self.conn, work).err();
        });
        let warning = log.into_iter().find(|entry| entry.text.contains("given up")).unwrap().text;
        let later = run(&self.daily, &mut self.conn).unwrap_err();
        let alarms = self.by_name.alarms(&mut self.conn, DAY).unwrap();
        [error.unwrap().to_string(), warning, later.to_string(), alarms[0].to_string()]
    }

    /// Uses up the first day's only attempt, with a run that stores `items` items and then fails or is killed. Returns
    /// the error of the next call.
    fn give_up(&mut self, items: u32, is_killed: bool, is_in_transaction: bool) -> String {
        let (limited, mut host) = (self.daily.clone().max_attempts(1).fail_if_given_up(), self.database.connect());
        set_clock(&mut host, HOUR);
        let work = |conn: &mut DbConnection| {
            (1..=items).try_for_each(|item| charge(conn, 0, item))?;
            if is_killed {
                kill(id(conn));
            }
            Err::<(), _>(JobError::from(NotFound))
        };
        match is_in_transaction {
            true => limited.run_transaction(&mut host, work).unwrap_err(),
            false => limited.run(&mut host, work).unwrap_err(),
        };
        assert_free_soon(limited.name().as_str());
        run(&limited, &mut self.conn).unwrap_err().to_string()
    }

    /// Does what `message` says, and no more. So the data is checked only if the message asks for that.
    fn follow(&mut self, message: &str) {
        let named = self.by_name.clone().for_period(advised_period(message));
        if self.finds_work_complete(message) {
            assert_matches!(named.mark_done(&mut self.conn), Ok(_) | Err(JobError::PeriodOver { .. }));
            return;
        }
        if message.contains("undoing the work") {
            assert_guide_says(&message, &["Check the data", "`mark_done`", "undo the stored part", "`make_due`"]);
            self.conn.batch_execute("DELETE FROM charges WHERE day = 0").unwrap();
        }
        match named.make_due(&mut self.conn) {
            Ok(_) | Err(JobError::AlreadySucceeded { .. }) => {}
            Err(error) => self.backfill(&error),
        }
    }

    fn finds_work_complete(&mut self, message: &str) -> bool {
        message.contains("check the data")
            && number(&mut self.conn, "SELECT COUNT(*) AS number FROM charges WHERE day = 0") == Some(2)
    }

    /// Makes up for the first day as `error` advises.
    fn backfill(&mut self, error: &JobError) {
        assert_matches!(error, JobError::PeriodOver { .. });
        assert_short(&error.to_string());
        assert_guide_says(error, &["only if the data shows", "with a key instead of a period"]);
        if !self.finds_work_complete(&error.to_string()) {
            let backfill = self.by_name.clone().once_for("day 0");
            let outcome = backfill.run(&mut self.conn, |conn| charge(conn, 0, 1).and(charge(conn, 0, 2)));
            assert_matches!(outcome, Ok(JobOutcome::Ran(())));
        }
    }

    /// Repeats the first day's work as `message` advises.
    fn repeat(&mut self, message: &str, is_late: bool) {
        let made_due = self.by_name.clone().for_period(advised_period(message)).make_due(&mut self.conn);
        assert_eq!(made_due.is_err(), is_late, "{made_due:?}");
        if let Err(error) = made_due {
            self.backfill(&error);
        }
    }

    /// Lets the timer catch up, and asserts that both days have each item once.
    #[track_caller]
    fn assert_all_is_charged_once(mut self, is_late: bool) {
        (is_late.into()..2).for_each(|day| self.tick(day));
        let count =
            |what| number(&mut self.database.connect(), &format!("SELECT COUNT({what}) AS number FROM charges"));
        assert_eq!(["*", "DISTINCT day, item"].map(count), [Some(4); 2]);
        assert_eq!(self.by_name.alarms(&mut self.conn, DAY).unwrap(), []);
    }
}

/// Calls `test` with each time at which an operator may act: at once, on the next day before that day's run, and after
/// that run. `test` receives the function that lets the time pass, and whether the first day is then over.
fn at_once_and_late(test: impl Fn(Shop, fn(&mut Shop), bool)) {
    test(Shop::new(), |_| {}, false);
    test(Shop::new(), |shop| _ = set_clock(&mut shop.conn, DAY + HOUR), true);
    test(Shop::new(), |shop| shop.tick(1), true);
}

#[test]
fn every_message_about_a_partly_committed_run_names_its_period() {
    let mut shop = Shop::new();
    for message in shop.fail_after_commit() {
        assert_eq!(advised_period(&message), time(Duration::ZERO));
        assert!(message.contains("after undoing the work") && !message.contains("allow_repeat"), "{message}");
    }
    assert_eq!(shop.database.status(&shop.by_name).period, Some(time(Duration::ZERO)..time(DAY)));
}

#[test]
fn a_partly_committed_run_that_is_undone_is_repeated_once() {
    at_once_and_late(|mut shop, wait, is_late| {
        let [error, ..] = shop.fail_after_commit();
        wait(&mut shop);
        shop.conn.batch_execute("DELETE FROM charges WHERE day = 0").unwrap();
        shop.repeat(&error, is_late);
        shop.assert_all_is_charged_once(is_late);
    });
}

#[test]
fn a_partly_committed_run_that_is_finished_by_hand_is_not_repeated_and_no_other_period_is_skipped() {
    at_once_and_late(|mut shop, wait, is_late| {
        let [error, ..] = shop.fail_after_commit();
        wait(&mut shop);
        charge(&mut shop.conn, 0, 2).unwrap();
        for _ in ["the first call", "a repeated call"] {
            let marked = shop.by_name.clone().for_period(advised_period(&error)).mark_done(&mut shop.conn);
            assert_matches!(marked, Ok(_) | Err(JobError::PeriodOver { .. }));
        }
        shop.assert_all_is_charged_once(is_late);
    });
}

#[test]
fn the_advice_for_a_period_that_has_used_up_its_attempts_stores_its_work_once() {
    for (items, is_killed, is_in_transaction) in
        [(0, false, false), (1, false, false), (2, true, false), (2, false, true), (2, true, true)]
    {
        at_once_and_late(|mut shop, wait, is_late| {
            let error = shop.give_up(items, is_killed, is_in_transaction);
            // After a kill, nobody has seen whether the server could roll back every write.
            assert_eq!(error.contains("work may be done"), is_killed || !is_in_transaction, "{error}");
            wait(&mut shop);
            for _ in ["one operator", "a second operator"] {
                shop.follow(&error);
            }
            shop.assert_all_is_charged_once(is_late);
        });
    }
}

#[test]
fn a_period_that_a_colleague_has_repaired_is_not_stored_again_after_the_next_period_has_run() {
    let mut shop = Shop::new();
    let error = shop.give_up(2, false, true);
    shop.follow(&error);
    (0..2).for_each(|day| shop.tick(day));
    shop.follow(&error);
    shop.assert_all_is_charged_once(true);
}

#[test]
fn the_advice_after_an_unrecorded_run_never_settles_the_failed_run_of_a_later_period() {
    for is_late in [false, true] {
        let mut shop = Shop::new();
        let error = shop.daily.run(&mut shop.conn, |conn| {
            charge(conn, 0, 1).and(charge(conn, 0, 2))?;
            Ok(conn.batch_execute("SET SESSION TRANSACTION READ ONLY")?)
        });
        let error: JobError = error.unwrap_err();
        shop.conn.batch_execute("SET SESSION TRANSACTION READ WRITE").unwrap();
        if is_late {
            set_clock(&mut shop.conn, DAY + HOUR);
            run_and_fail(&shop.daily, &mut shop.conn);
        }
        let marked = shop.daily.clone().for_period(advised_period(&error.to_string())).mark_done(&mut shop.conn);
        assert_matches!((is_late, marked), (false, Ok(_)) | (true, Err(JobError::PeriodOver { .. })));
        shop.assert_all_is_charged_once(is_late);
    }
}

#[test]
fn the_advice_after_an_unrecorded_run_does_not_mark_work_that_was_rolled_back_as_done() {
    let mut shop = Shop::new();
    let mut host = shop.database.connect();
    set_clock(&mut host, HOUR);
    host.batch_execute("SET autocommit = 0").unwrap();
    let session = id(&mut host);
    host.set_instrumentation(before_statement(1, "UPDATE named_lock_ledger", move || {
        kill(session);
        wait_until("the killed session to be gone", || !is_alive(session));
    }));
    let error = shop.daily.run(&mut host, |conn| charge(conn, 0, 1).and(charge(conn, 0, 2))).unwrap_err();
    assert_matches!(error, JobError::NotRecorded { .. });
    let message = error.to_string();
    if !message.contains("check the data") || shop.finds_work_complete(&message) {
        shop.by_name.clone().for_period(advised_period(&message)).mark_done(&mut shop.conn).unwrap();
    }
    shop.assert_all_is_charged_once(false);
}

#[test]
fn marking_the_current_period_of_a_renamed_job_again_on_the_next_day_skips_nothing() {
    let mut shop = Shop::new();
    shop.tick(0);
    shop.by_name = job("renamed");
    shop.daily = shop.by_name.clone().once_per(DAY);
    assert_guide_says(&"docs/jobs.md#renaming-a-job", &["Repair", "`mark_done`", "`for_period`"]);
    let finished = shop.daily.clone().for_period(time(Duration::ZERO));
    for day in 0..2 {
        set_clock(&mut shop.conn, day * DAY + HOUR);
        assert_eq!(finished.mark_done(&mut shop.conn).unwrap().changed, day == 0);
        shop.tick(day);
    }
    shop.assert_all_is_charged_once(true);
}

#[test]
fn a_repeat_is_refused_if_the_next_period_runs_just_before_its_write() {
    let mut shop = Shop::new();
    shop.tick(0);
    let (mut operator, mut host, daily) = (shop.database.connect(), shop.database.connect(), shop.daily.clone());
    set_clock(&mut operator, DAY - MINUTE);
    set_clock(&mut host, DAY);
    operator.set_instrumentation(before_statement(1, "UPDATE named_lock_ledger", move || {
        _ = assert_runs(&daily, &mut host)
    }));
    let made_due = shop.by_name.clone().for_period(time(Duration::ZERO)).allow_repeat(&mut operator);
    assert_matches!(made_due, Err(JobError::PeriodOver { .. }));
    set_clock(&mut shop.conn, DAY + HOUR);
    assert_eq!(run(&shop.daily, &mut shop.conn).unwrap(), not_before(time(2 * DAY)));
}

#[test]
fn a_repeat_is_refused_once_a_call_would_count_for_the_next_period() {
    let mut shop = Shop::new();
    shop.tick(0);
    set_clock(&mut shop.conn, DAY - SECOND);
    let made_due = shop.by_name.clone().for_period(time(Duration::ZERO)).allow_repeat(&mut shop.conn);
    assert_matches!(made_due, Err(JobError::PeriodOver { .. }));
}

#[test]
fn after_a_change_of_the_offset_a_period_can_be_named_by_its_old_or_its_new_start() {
    for start in [Duration::ZERO, HOUR] {
        let mut shop = Shop::new();
        shop.tick(0);
        let later = shop.daily.offset(HOUR);
        assert!(!later.clone().for_period(time(start)).mark_done(&mut shop.conn).unwrap().changed);
        later.clone().for_period(time(start)).allow_repeat(&mut shop.conn).unwrap();
        assert_runs(&later, &mut shop.conn);
    }
}

#[test]
fn a_period_that_begins_within_a_second_can_be_named_by_the_whole_second() {
    let mut shop = Shop::new();
    let job = shop.daily.offset(SECOND / 2).max_attempts(1).fail_if_given_up();
    run_and_fail(&job, &mut shop.conn);
    let error = run(&job, &mut shop.conn).unwrap_err().to_string();
    shop.by_name.for_period(advised_period(&error)).make_due(&mut shop.conn).unwrap();
    assert_runs(&job, &mut shop.conn);
}

#[test]
fn a_named_period_is_refused_for_a_run_a_key_and_an_interval() {
    let mut shop = Shop::new();
    let (named, conn) = (shop.by_name.for_period(time(Duration::ZERO)), &mut shop.conn);
    assert_matches!(run(&named.clone().once_per(DAY), conn), Err(JobError::InvalidOptions { .. }));
    for job in [named.clone().once_for(1), named.at_most_every(DAY)] {
        assert_matches!(job.make_due(conn), Err(JobError::InvalidOptions { .. }));
        assert_matches!(job.mark_done(conn), Err(JobError::InvalidOptions { .. }));
    }
}
