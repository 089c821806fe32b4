//! Tests `run_transaction` with a closure whose SQL commits or rolls back the job's transaction.

use std::assert_matches;

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobOutcome, JobState, SingletonJob};
use log::Level;
use testkit::{
    backend::DbConnection,
    common::{is_mysql, number, server},
    conflicts::{self, Conflict},
    deadlock::Deadlock,
    logged::logged,
    manual::{assert_guide_says, assert_short},
};

use super::{
    host::{
        Shop,
        Step::{self, Fail, Ignore, Kill, Meanwhile, Panic, Sql, Write},
    },
    in_shared_database,
    other_engines::{WRITE_NOTE, mixes_engines},
};
use crate::database::{DAY, HOUR, RAN, advised_period, clock_at, job, time};

pub const DUPLICATE_KEY: &str = "INSERT INTO carts VALUES (1, 1), (1, 1)";

pub fn shop() -> Shop {
    Shop::at(server().tcp_url())
}

/// Asserts that a run with `steps` succeeds and stores its invoices, and returns whether it was logged as not atomic.
#[track_caller]
pub fn assert_succeeds(shop: &Shop, steps: &[Step<'_>]) -> bool {
    let invoices = steps.iter().filter(|step| matches!(step, Write)).count() as i64;
    let is_logged = shop.hosts().map(|host| {
        let job = job("succeeds").once_for(1);
        let entries = logged(|| assert_eq!(host.run(&job, steps).unwrap().unwrap(), RAN));
        assert_matches!(host.run(&job, steps), Some(Ok(JobOutcome::NotDue { .. })));
        assert_eq!((shop.invoices(&job), shop.status(&job).given_up), (invoices, false));
        entries.iter().any(|entry| entry.level == Level::Warn && entry.text.contains("was not atomic"))
    });
    let is_logged = Vec::from_iter(is_logged);
    assert!(is_logged.iter().all(|&logged| logged == is_logged[0]), "{is_logged:?}");
    is_logged[0]
}

/// Asserts that a run with `steps` does not succeed and stores nothing, and that the next call retries it.
#[track_caller]
pub fn assert_is_retried(shop: &Shop, steps: &[Step<'_>]) {
    for host in shop.hosts() {
        let job = job("retried").once_for(1);
        assert_matches!(host.run(&job, steps), None | Some(Err(_)));
        assert_eq!((shop.invoices(&job), shop.status(&job).given_up), (0, false));
        assert_eq!((host.run(&job, &[Write]).unwrap().unwrap(), shop.invoices(&job)), (RAN, 1));
    }
}

/// Asserts that a run with `steps` stores one invoice without succeeding, and that no later call repeats it.
#[track_caller]
pub fn assert_is_given_up(shop: &Shop, steps: &[Step<'_>]) {
    for host in shop.hosts() {
        let job = job("given_up").once_for(1);
        match (host.run(&job, steps), steps.last()) {
            (outcome, Some(Panic | Kill)) => assert_matches!(outcome, None | Some(Err(_))),
            (outcome, _) => {
                assert_matches!(outcome, Some(Err(error @ JobError::CommittedEarly { .. })) if error.work_ran())
            }
        }
        assert_matches!(host.run(&job, &[Write]), Some(Err(JobError::GivenUp { .. })));
        assert_eq!((shop.invoices(&job), shop.status(&job).given_up), (1, true));
    }
}

/// Runs one case of each kind, for the tests of clusters and proxies.
pub fn assert_each_kind_of_run_is_judged_correctly(shop: &Shop) {
    assert!(!assert_succeeds(shop, &[Write, Ignore(DUPLICATE_KEY), Write]));
    assert!(assert_succeeds(shop, &[Sql("TRUNCATE carts"), Write, Sql("CALL commits()"), Write]));
    assert_is_retried(shop, &[Write, Sql("CALL rolls_back()"), Write, Fail]);
    assert_is_retried(shop, &[Write, Kill]);
    assert_is_given_up(shop, &[Write, Sql("CALL commits()"), Write, Sql("CALL rolls_back()")]);
    assert_is_given_up(shop, &[Write, Sql("TRUNCATE carts"), Write, Kill]);
    assert_is_given_up(shop, &[Sql("CALL rolls_back()"), Write, Sql("ANALYZE TABLE carts")]);
}

const TOGGLE_AUTOCOMMIT: &str = "SET autocommit = 1, autocommit = 0";

const COMMITTING: [&str; 10] = [
    "CALL commits()",
    "CALL stages()",
    "TRUNCATE carts",
    "/*!40000 ALTER TABLE carts COMMENT 'x' */",
    "CHECK TABLE carts",
    "LOCK TABLES carts READ; UNLOCK TABLES",
    "BEGIN",
    "COMMIT",
    TOGGLE_AUTOCOMMIT,
    "PREPARE s FROM 'COMMIT'; EXECUTE s",
];

#[test]
fn a_run_that_commits_early_and_completes_succeeds_and_is_logged_as_not_atomic() {
    let shop = shop();
    for sql in COMMITTING {
        assert!(assert_succeeds(&shop, &[Write, Sql(sql), Write]), "{sql}");
    }
}

#[test]
fn a_run_that_fails_after_any_statement_that_commits_is_not_repeated() {
    let shop = shop();
    for sql in COMMITTING {
        println!("{sql}");
        assert_is_given_up(&shop, &[Write, Sql(sql), Write, Fail]);
    }
}

#[test]
fn a_run_that_panics_or_is_killed_or_rolls_back_after_a_commit_is_not_repeated() {
    let shop = shop();
    for end in [Panic, Kill, Sql("ROLLBACK"), Sql("CALL rolls_back()")] {
        assert_is_given_up(&shop, &[Write, Sql("CALL commits()"), Write, end]);
    }
}

#[test]
fn a_run_that_commits_after_a_rollback_and_returns_ok_is_not_repeated() {
    let shop = shop();
    assert_is_given_up(&shop, &[Write, Sql("CALL rolls_back()"), Write, Sql("ANALYZE TABLE carts")]);
    let others = ["CREATE TABLE IF NOT EXISTS carts (id INT)", "DROP TABLE IF EXISTS absent", "SET autocommit = 1"];
    for sql in COMMITTING.into_iter().filter(|&sql| sql != TOGGLE_AUTOCOMMIT).chain(others) {
        println!("{sql}");
        assert_is_given_up(&shop, &[Write, Sql("ROLLBACK"), Write, Sql(sql)]);
    }
    // No counter of the server shows this commit, so only our hook can notice it.
    for host in shop.hosts().filter(|host| !host.has_own_hook) {
        let job = job("toggles").once_for(1);
        let outcome = host.run(&job, &[Sql("ROLLBACK"), Write, Sql(TOGGLE_AUTOCOMMIT)]);
        assert_matches!(outcome, Some(Err(JobError::CommittedEarly { .. })));
    }
}

#[test]
fn a_run_that_commits_after_a_rollback_and_fails_is_not_repeated() {
    let shop = shop();
    for sql in COMMITTING.into_iter().filter(|&sql| sql != TOGGLE_AUTOCOMMIT) {
        println!("{sql}");
        assert_is_given_up(&shop, &[Write, Sql("CALL rolls_back()"), Write, Sql(sql), Fail]);
    }
}

#[test]
fn a_run_that_ignores_a_deadlock_and_then_commits_is_not_repeated() {
    let shop = shop();
    for host in shop.hosts() {
        let (job, deadlock) = (job("ignores").once_for(1), Deadlock::new());
        let [first, losing] = [deadlock.first_write(), deadlock.losing_write()].map(|sql| in_shared_database(&sql));
        let steps = [Sql(&first), Meanwhile(&|| deadlock.start_rival()), Ignore(&losing), Write, Sql("TRUNCATE carts")];
        assert_matches!(host.run(&job, &steps), Some(Err(JobError::CommittedEarly { .. })));
        assert_matches!(host.run(&job, &[Write]), Some(Err(JobError::GivenUp { .. })));
        assert_eq!(shop.invoices(&job), 1);
    }
}

#[test]
fn a_run_that_returns_its_deadlock_is_retried_even_after_a_procedure_or_a_temporary_table() {
    let shop = shop();
    shop.connect().batch_execute("CREATE PROCEDURE harmless() DELETE FROM carts").unwrap();
    for host in shop.hosts() {
        let (job, deadlock) = (job("returns").once_for(1), Deadlock::new());
        let [first, losing] = [deadlock.first_write(), deadlock.losing_write()].map(|sql| in_shared_database(&sql));
        let before = Sql("CALL harmless(); CREATE TEMPORARY TABLE scratch (id INT); DROP TEMPORARY TABLE scratch");
        let steps = [before, Sql(&first), Meanwhile(&|| deadlock.start_rival()), Sql(&losing)];
        assert_matches!(host.run(&job, &steps), Some(Err(JobError::Lock(_))));
        assert_eq!((host.run(&job, &[Write]).unwrap().unwrap(), shop.invoices(&job)), (RAN, 1));
    }
}

#[test]
fn a_run_that_is_completely_rolled_back_is_retried() {
    let shop = shop();
    for end in [Fail, Panic, Kill] {
        assert_is_retried(&shop, &[Write, end]);
    }
    assert_is_retried(&shop, &[Write, Sql("CALL rolls_back()"), Write, Fail]);
    let plain = "SET @n = 1; SAVEPOINT own; DELETE FROM carts; ROLLBACK TO SAVEPOINT own; SHOW TABLES";
    assert_is_retried(
        &shop.with_limited_account(),
        &[Write, Sql("ROLLBACK"), Sql(plain), Ignore(DUPLICATE_KEY), Write],
    );
}

#[test]
fn a_run_that_ignores_the_deadlock_of_a_locking_read_is_retried() {
    let shop = shop();
    for host in shop.hosts() {
        let (job, deadlock) = (job("read").once_for(1), Deadlock::new());
        let (first, read) = (in_shared_database(&deadlock.first_write()), deadlock.losing_read());
        let steps = [Sql(&first), Meanwhile(&|| deadlock.start_rival()), Ignore(&read), Write];
        assert_matches!(host.run(&job, &steps), Some(Err(JobError::CommitFailed { .. })));
        assert_eq!((deadlock.is_first_write_stored(), shop.invoices(&job)), (false, 0));
        assert_eq!(host.run(&job, &[Write]).unwrap().unwrap(), RAN);
    }
}

#[test]
fn a_run_that_ignores_an_outdated_snapshot_is_retried_in_any_language() {
    if !conflicts::has_snapshot_isolation() {
        return;
    }
    let shop = shop();
    for mut host in shop.hosts() {
        host.settings = "SET innodb_snapshot_isolation = ON, lc_messages = de_DE";
        let (job, conflict) = (job("german").once_for(1), Conflict::on(server()));
        let (first, losing) = (conflict.first_write(), conflict.losing_write());
        let outdate = || shop.connect().batch_execute(&losing).unwrap();
        let steps = [Write, Sql(&first), Meanwhile(&outdate), Ignore(&losing), Write];
        assert_matches!(host.run(&job, &steps), Some(Err(JobError::CommitFailed { .. })));
        assert_eq!((host.run(&job, &[Write]).unwrap().unwrap(), shop.invoices(&job)), (RAN, 1));
    }
}

#[test]
fn handled_errors_savepoints_and_statements_that_do_not_commit_cause_no_alarm() {
    let shop = shop();
    let mut harmless = vec![
        Ignore(DUPLICATE_KEY),
        Sql("SAVEPOINT own; DELETE FROM invoices; ROLLBACK TO SAVEPOINT own; RELEASE SAVEPOINT own"),
        Sql("CREATE TEMPORARY TABLE scratch (id INT); DROP /*!40005 TEMPORARY */ TABLE scratch"),
        Sql("DO '; TRUNCATE carts' /* ; COMMIT */"),
    ];
    if !is_mysql() {
        harmless.push(Sql("IF 0 THEN COMMIT; END IF"));
    }
    for step in harmless {
        assert!(!assert_succeeds(&shop, &[Write, step, Write]));
    }
}

#[test]
fn unusual_session_settings_change_no_result() {
    let shop = shop();
    for settings in [
        "SET autocommit = 0",
        "SET completion_type = CHAIN",
        "SET max_error_count = 0",
        "SET character_set_connection = ucs2",
    ] {
        for mut host in shop.hosts() {
            host.settings = settings;
            let [completes, rolls_back, fails] = ["completes", "rolls_back", "fails"].map(|name| job(name).once_for(1));
            assert_eq!(host.run(&completes, &[Write, Sql("TRUNCATE carts")]).unwrap().unwrap(), RAN, "{settings}");
            let outcome = host.run(&rolls_back, &[Write, Sql("CALL rolls_back()"), Fail]);
            assert_matches!(outcome, Some(Err(JobError::Lock(_))), "{settings}");
            let outcome = host.run(&rolls_back, &[Write, Sql("CALL rolls_back()")]);
            assert_matches!(outcome, Some(Err(JobError::CommittedEarly { .. })), "{settings}");
            let outcome = host.run(&fails, &[Write, Sql("TRUNCATE carts"), Fail]);
            assert_matches!(outcome, Some(Err(JobError::CommittedEarly { .. })), "{settings}");
        }
    }
}

#[test]
fn the_next_period_or_interval_and_other_keys_run_after_a_run_was_given_up() {
    let shop = shop();
    let mut host = shop.hosts().next().unwrap();
    let [today, tonight, tomorrow] = [HOUR, 23 * HOUR, DAY + HOUR].map(clock_at);
    for (job, next) in [(job("period").once_per(DAY), DAY), (job("interval").at_most_every(DAY), DAY + HOUR)] {
        host.settings = &today;
        host.run(&job, &[Write, Sql("COMMIT"), Kill]).unwrap().unwrap_err();
        host.settings = &tonight;
        assert_matches!(host.run(&job, &[Write]), Some(Err(JobError::GivenUp { next: due, .. })) if due == Some(time(next)));
        host.settings = &tomorrow;
        assert_eq!((host.run(&job, &[Write]).unwrap().unwrap(), shop.invoices(&job)), (RAN, 2));
        assert!(!shop.status(&job).given_up);
    }
    for job in [job("keys"), job("own_locks").lock_per_key()] {
        host.run(&job.clone().once_for(1), &[Write, Sql("COMMIT"), Fail]).unwrap().unwrap_err();
        assert_eq!(host.run(&job.clone().once_for(2), &[Write]).unwrap().unwrap(), RAN);
        assert_eq!(job.given_up_keys(&mut shop.connect()).unwrap(), ["1"]);
    }
}

#[test]
fn the_error_later_calls_the_status_and_the_monitor_name_the_cause_and_the_remedy() {
    let shop = shop();
    let host = shop.hosts().next().unwrap();
    for job in [job("key").once_for(1), job("period").once_per(SingletonJob::MAX_INTERVAL)] {
        let error = host.run(&job, &[Write, Sql("COMMIT"), Fail]).unwrap().unwrap_err().to_string();
        assert!(error.contains("Record not found"), "{error}");
        let later = host.run(&job, &[Write]).unwrap().unwrap_err().to_string();
        let alarms = job.alarms(&mut shop.connect(), DAY).unwrap();
        for message in [error, later, alarms.last().unwrap().to_string()] {
            assert!(message.contains("given up, and may be partly committed"), "{message}");
            assert_guide_says(&message, &["Check the data", "`mark_done`", "`make_due`"]);
            assert_short(&message);
        }
        assert_matches!(shop.status(&job).state, JobState::Failed { error, .. } if error == "Record not found");
    }
}

#[test]
fn a_run_that_commits_and_handles_an_error_is_given_up_without_a_false_claim_and_succeeds_with_delete_from() {
    let shop = shop();
    for host in shop.hosts() {
        let job = job("handles").once_for(1);
        let steps = |empty_carts| [Write, Ignore(DUPLICATE_KEY), Sql(empty_carts)];
        let error = host.run(&job, &steps("TRUNCATE carts")).unwrap().unwrap_err().to_string();
        assert_eq!(shop.invoices(&job), 1, "all writes are stored");
        assert!(error.contains("writes may be missing") && !error.contains("has rolled back writes"), "{error}");
        let later = host.run(&job, &[Write]).unwrap().unwrap_err().to_string();
        for message in [error, later] {
            assert!(
                message.contains("use `run`") && message.contains("`DELETE FROM` instead of `TRUNCATE`"),
                "{message}"
            );
            assert_short(&message);
        }

        shop.connect().batch_execute("DELETE FROM invoices").unwrap();
        job.make_due(&mut shop.connect()).unwrap();
        assert_eq!((host.run(&job, &steps("DELETE FROM carts")).unwrap().unwrap(), shop.invoices(&job)), (RAN, 1));
    }
}

#[test]
fn the_advice_stores_each_days_charge_once_whether_it_is_followed_at_once_or_a_day_late() {
    let shop = shop();
    let (mut host, conn) = (shop.hosts().next().unwrap(), &mut shop.connect());
    let [today, tomorrow] = [HOUR, DAY + HOUR].map(clock_at);
    let mut failures = vec![
        ("invoices", vec![Sql("CALL rolls_back()"), Write, Sql("ANALYZE TABLE carts")]),
        ("invoices", vec![Write, Ignore(DUPLICATE_KEY), Sql("TRUNCATE carts")]),
    ];
    failures.extend(mixes_engines(&shop).then(|| ("notes", vec![Sql(WRITE_NOTE), Fail])));
    for (table, steps) in failures {
        for (is_late, repeats) in [(false, false), (false, true), (true, false), (true, true)] {
            let job = job("advice").once_per(DAY);
            let charge = |job: &SingletonJob, conn: &mut DbConnection| {
                job.run(conn, |conn| conn.batch_execute(&format!("INSERT INTO {table} (job) VALUES ('charge')")))
                    .unwrap()
            };
            conn.batch_execute(&format!("DELETE FROM {table}; {today}")).unwrap();
            host.settings = &today;
            let message = host.run(&job, &steps).unwrap().unwrap_err().to_string();
            let period = advised_period(&message);
            assert_eq!(shop.rows(table), 1, "{message}");
            if is_late {
                conn.batch_execute(&tomorrow).unwrap();
                assert_eq!(charge(&job, conn), RAN);
            }
            let failed = job.clone().for_period(period);
            if repeats {
                conn.batch_execute(&format!("DELETE FROM {table} WHERE job <> 'charge'")).unwrap();
                if let Err(refusal) = failed.make_due(conn) {
                    assert!(is_late && refusal.to_string().contains("backfill"), "{refusal}");
                    assert_eq!(charge(&SingletonJob::new(job.name()).unwrap().once_for("backfill"), conn), RAN);
                }
            } else {
                assert_eq!(failed.mark_done(conn).is_err(), is_late);
            }
            assert_eq!(charge(&job, conn) == RAN, repeats && !is_late);
            assert_eq!((shop.rows(table), job.alarms(conn, DAY).unwrap()), (1 + i64::from(is_late), vec![]));
        }
    }
}

#[test]
fn the_warning_of_a_run_that_was_not_atomic_names_both_cures() {
    let (shop, job) = (shop(), job("warns").once_for(1));
    let entries = logged(|| drop(shop.hosts().next().unwrap().run(&job, &[Sql("TRUNCATE carts")])));
    let warning = &entries.iter().find(|entry| entry.text.contains("was not atomic")).unwrap().text;
    assert!(warning.contains("`run`") && warning.contains("`DELETE FROM`"), "{warning}");
    assert_short(warning);
}

#[test]
fn a_run_of_run_that_succeeds_but_leaves_a_transaction_open_is_not_repeated() {
    let shop = shop();
    for left_open in ["SET autocommit = 0; SELECT COUNT(*) INTO @carts FROM carts", "BEGIN; DELETE FROM invoices"] {
        let (job, mut conn) = (job("left_open").once_for(1), shop.connect());
        let mut run =
            || job.run(&mut conn, |conn| Ok(conn.batch_execute(&format!("{}; {left_open}", super::insert(&job)))?));
        assert_matches!(run(), Err(JobError::Lock(diesel_named_lock::NamedLockError::TransactionLeftOpen { .. })));
        assert_matches!(run(), Err(JobError::GivenUp { .. }));
        assert_eq!((shop.invoices(&job), shop.status(&job).given_up), (1, true));
    }
}

#[test]
fn make_due_lets_a_partly_committed_run_be_repeated_and_mark_done_settles_it() {
    let shop = shop();
    let (host, conn) = (shop.hosts().next().unwrap(), &mut shop.connect());
    for repeats in [false, true] {
        for job in [
            job("key").once_for(1),
            job("period").once_per(SingletonJob::MAX_INTERVAL),
            job("interval").at_most_every(DAY),
        ] {
            host.run(&job, &[Write, Sql("COMMIT"), Kill]).unwrap().unwrap_err();
            assert!(shop.status(&job).committed_early);
            if repeats { job.make_due(conn).map(drop) } else { job.mark_done(conn).map(drop) }.unwrap();
            assert!(!shop.status(&job).committed_early);
            assert_eq!(host.run(&job, &[Write]).unwrap().unwrap() == RAN, repeats);
            assert_eq!((shop.invoices(&job), job.alarms(conn, DAY).unwrap()), (1 + i64::from(repeats), vec![]));
        }
    }
}

#[test]
fn the_stored_flags_of_a_partly_committed_run_never_change() {
    let (shop, job) = (shop(), job("stored").once_for("key"));
    shop.hosts().next().unwrap().run(&job, &[Sql("COMMIT"), Kill]).unwrap().unwrap_err();
    let stored = "SELECT CAST(waived_run AS SIGNED) AS number FROM named_lock_ledger WHERE job_key = 'key'";
    assert_eq!(number(&mut shop.connect(), stored), Some(123_000_000_000_000_001));
}
