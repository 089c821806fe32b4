//! Tests jobs in sessions with unusual settings or an open transaction.

use std::assert_matches;

use diesel::{Connection, connection::SimpleConnection};
use diesel_named_lock::job::{JobError, JobOutcome, JobState, SingletonJob};

use testkit::common::*;

use crate::database::*;

const SETTINGS: [&str; 17] = [
    "SET NAMES latin1",
    "SET NAMES ascii",
    "SET NAMES gbk",
    "SET NAMES sjis",
    "SET character_set_connection = ucs2",
    "SET NAMES gbk, character_set_connection = ucs2",
    "SET character_set_client = latin1",
    "SET character_set_connection = latin1",
    "SET character_set_results = latin1",
    "SET sql_mode = ''",
    "SET sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH,STRICT_ALL_TABLES'",
    "SET sql_safe_updates = 1",
    "SET sql_select_limit = 1",
    "SET time_zone = '+09:45'",
    "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE",
    "SET autocommit = 0",
    "SET completion_type = 'CHAIN'",
];

const SETTINGS_OF_MARIADB: [&str; 2] =
    ["SET sql_mode = 'EMPTY_STRING_IS_NULL'", "SET /*M!100618 innodb_snapshot_isolation = 1, */ autocommit = 0"];

fn settings() -> impl Iterator<Item = &'static str> {
    SETTINGS.into_iter().chain(SETTINGS_OF_MARIADB.into_iter().filter(|_| !is_mysql()))
}

/// The job's name, key and error text all contain characters that `latin1` can't encode.
#[test]
fn session_settings_do_not_change_how_a_job_runs_or_is_recorded() {
    const ERROR: &str = "kein Papier in Fach é店🔒";

    let (database, name) = (database_with_ledger(), unique_name("odd"));
    for (number, setting) in settings().enumerate() {
        let (mut configured, mut usual) = (database.connect(), database.connect());
        configured.batch_execute(setting).unwrap();
        let named = SingletonJob::new(format!("{name}{number}é店")).unwrap();
        let (job, hourly) = (named.clone().once_for("clé店"), named.at_most_every(HOUR));
        let outcome: Result<JobOutcome<()>, Box<dyn std::error::Error>> = job.run(&mut configured, |configured| {
            for conn in [configured, &mut usual] {
                let state = job.status(conn)?.map(|last| last.state);
                assert_eq!(state, Some(JobState::Running), "{setting}");
            }
            Err(ERROR.into())
        });
        assert_eq!(outcome.unwrap_err().to_string(), ERROR, "{setting}");
        for conn in [&mut configured, &mut usual] {
            let Some(last) = job.status(conn).unwrap() else { panic!("{setting}: no run") };
            let JobState::Failed { error, .. } = last.state else { panic!("{setting}: {:?}", last.state) };
            assert_eq!((last.host, &*error), (host(), ERROR), "{setting}");
        }
        assert_eq!(run(&job, &mut configured).unwrap(), RAN, "{setting}: again, for it has failed");
        for conn in [&mut configured, &mut usual] {
            assert_eq!(run(&job, conn).unwrap(), NEVER_AGAIN, "{setting}");
            assert_matches!(run(&hourly, conn).unwrap(), JobOutcome::NotDue { next: Some(_), .. }, "{setting}");
        }
    }
}

/// If the failure were not recorded, the run would count as abandoned and the job would be due again at once.
#[test]
fn a_failure_is_recorded_even_if_the_sessions_character_set_cannot_encode_its_text() {
    let (database, job) = (database_with_ledger(), job("keeps").at_most_every(HOUR).no_retry_after_failure());
    let mut conn = database.connect();
    conn.batch_execute("SET NAMES latin1").unwrap();
    let failed = job.run(&mut conn, |_| Err::<(), Box<dyn std::error::Error>>("店".repeat(1000).into()));
    assert!(failed.is_err());
    let second = job.run(&mut conn, |_| Ok::<_, JobError>(())).unwrap();
    assert_matches!(second, JobOutcome::NotDue { .. });
}

#[test]
fn another_sessions_run_is_seen_despite_the_older_snapshot_of_a_raw_transaction() {
    let database = database_with_ledger();
    let newer_rows_are_errors = "SET /*M!100618 innodb_snapshot_isolation = 1, */ autocommit = 0; BEGIN";
    for begin in ["SET autocommit = 0; BEGIN", "SET autocommit = 0", newer_rows_are_errors] {
        if begin == newer_rows_are_errors && is_mysql() {
            continue;
        }
        let (mut conn, job) = (database.connect(), job("stale").at_most_every(HOUR));
        conn.batch_execute(begin).unwrap();
        assert_eq!(number(&mut conn, "SELECT COUNT(*) AS number FROM named_lock_ledger WHERE runs = 0"), Some(0));
        assert_eq!(run(&job, &mut database.connect()).unwrap(), RAN);
        let second = run(&job, &mut conn).unwrap();
        assert_matches!(second, JobOutcome::NotDue { .. }, "{begin}");
    }
}

/// A test transaction never commits, so it keeps its row locks. Jobs in two such transactions could deadlock if their
/// row locks conflicted.
#[test]
fn jobs_in_test_transactions_do_not_wait_for_each_other() {
    let database = database_with_ledger();
    let mut conns = [database.connect(), database.connect()];
    for conn in &mut conns {
        conn.batch_execute("SET SESSION innodb_lock_wait_timeout = 1").unwrap();
        conn.begin_test_transaction().unwrap();
    }
    for _ in 0..2 {
        for conn in &mut conns {
            assert_eq!(run(&job("in_test").once_for(1), conn).unwrap(), RAN);
        }
    }
}

/// With `sql_select_limit = 0`, a query returns no rows unless it has its own `LIMIT`.
#[test]
fn status_works_with_sql_select_limit_zero() {
    let (database, job) = (database_with_ledger(), job("no_rows").at_most_every(HOUR));
    let mut conn = database.connect();
    assert_eq!(run(&job, &mut conn).unwrap(), RAN);
    conn.batch_execute("SET sql_select_limit = 0").unwrap();
    assert!(job.status(&mut conn).unwrap().is_some());
}

fn host() -> String {
    gethostname::gethostname().to_string_lossy().into_owned()
}
