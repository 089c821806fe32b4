//! Tests `run_transaction` with a closure whose statements commit.

use std::assert_matches;

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob};
use log::Level;
use testkit::{backend::DbConnection, common::is_mysql, logged::logged};

use super::{database_with_invoices, insert, invoices};
use crate::database::{RAN, job};

fn run(job: &SingletonJob, conn: &mut DbConnection, batches: &[&str]) -> Result<JobOutcome<()>, JobError> {
    job.run_transaction(conn, |conn| Ok(batches.iter().try_for_each(|batch| conn.batch_execute(batch))?))
}

/// Returns whether `statement` commits an earlier write on this server.
fn commits(statement: &str, conn: &mut DbConnection) -> bool {
    let job = job("control");
    conn.batch_execute(&format!("BEGIN; {}; {statement}; ROLLBACK", insert(&job))).unwrap();
    invoices(&job, conn) == 1
}

#[test]
fn a_statement_that_commits_earlier_writes_is_reported_and_the_run_is_not_repeated() {
    let database = database_with_invoices();
    let mut conn = database.connect();
    conn.batch_execute("CREATE TABLE carts (id INT)").unwrap();
    for statement in [
        "TRUNCATE carts",
        "-- Clean up.\n truncate table carts",
        "ALTER TABLE carts COMMENT 'x'",
        "CREATE TABLE IF NOT EXISTS carts (id INT)",
        "DROP TABLE IF EXISTS missing",
        "RENAME TABLE carts TO old, old TO carts",
        "ANALYZE TABLE carts",
        "OPTIMIZE TABLE carts",
        "LOCK TABLES carts READ; UNLOCK TABLES",
        "BEGIN",
        "START TRANSACTION",
        "COMMIT",
    ] {
        assert!(commits(statement, &mut conn), "{statement}");
        for is_one_batch in [false, true] {
            let job = job("early").once_for(1);
            let batches = [&*insert(&job), statement, &*insert(&job)].map(String::from);
            let batches = if is_one_batch { vec![batches.join("; ")] } else { batches.into() };
            let error = run(&job, &mut conn, &Vec::from_iter(batches.iter().map(String::as_str))).unwrap_err();
            assert_matches!(error, JobError::CommittedEarly { .. });
            assert!(error.work_ran(), "{statement}: {error}");
            assert_matches!(run(&job, &mut conn, &[&insert(&job)]), Ok(JobOutcome::NotDue { .. }));
            assert_eq!(invoices(&job, &mut database.connect()), 2);
        }
    }
}

#[test]
fn a_run_that_fails_after_committing_its_writes_logs_the_remedy() {
    let database = database_with_invoices();
    let mut conn = database.connect();
    for (statement, is_logged) in [("DROP TABLE IF EXISTS missing", true), ("DO 1", false)] {
        let job = job("failing").once_for(1);
        let entries = logged(|| {
            let error = run(&job, &mut conn, &[&insert(&job), statement, "DELETE FROM missing"]).unwrap_err();
            assert!(error.to_string().contains("doesn't exist"), "{error}");
        });
        let warning = entries.iter().find(|entry| entry.text.contains("has committed its earlier writes"));
        assert_eq!(warning.map(|entry| entry.level), is_logged.then_some(Level::Warn), "{statement}");
        assert_eq!(invoices(&job, &mut conn), i64::from(is_logged));
    }
}

#[test]
fn statements_that_do_not_commit_are_accepted_after_a_write() {
    let database = database_with_invoices();
    let conn = &mut database.connect();
    for statement in [
        "CREATE TEMPORARY TABLE scratch (id INT); DROP TEMPORARY TABLE scratch",
        "PREPARE s FROM 'DO 1'; DROP PREPARE s",
        "DO '; TRUNCATE carts' /* ; COMMIT */",
        "DROP /*!40005 TEMPORARY */ TABLE IF EXISTS scratch",
    ] {
        assert!(!commits(statement, conn), "{statement}");
        let job = job("harmless").once_for(1);
        assert_eq!(run(&job, conn, &[&insert(&job), statement]).unwrap(), RAN);
    }
}

#[test]
fn a_commit_is_accepted_if_no_lasting_write_precedes_it() {
    let database = database_with_invoices();
    let mut works = vec![
        "CREATE TEMPORARY TABLE staged (id INT); INSERT INTO `staged` VALUES (1); ALTER TABLE staged ADD INDEX (id)",
        "CREATE TEMPORARY TABLE IF NOT EXISTS staged (id INT); UPDATE staged SET id = 1; TRUNCATE staged",
        "CREATE PROCEDURE p() BEGIN DO 1; INSERT INTO invoices VALUES (''); COMMIT; END",
    ];
    if !is_mysql() {
        works.push("DELETE FROM invoices WHERE job = ''; IF 0 THEN DO 1; OPTIMIZE TABLE invoices; END IF");
    }
    for work in works {
        let job = job("staged").once_for(1);
        assert_eq!(run(&job, &mut database.connect(), &[work, &insert(&job)]).expect(work), RAN);
    }
}

#[test]
fn each_remedy_of_the_error_makes_a_failed_run_safe_to_retry() {
    let database = database_with_invoices();
    let mut conn = database.connect();
    conn.batch_execute("CREATE TABLE carts (id INT)").unwrap();
    for work in ["TRUNCATE carts; {insert}", "{insert}; DELETE FROM carts"] {
        let job = job("remedy").once_for(1);
        let work = work.replace("{insert}", &insert(&job));
        run(&job, &mut conn, &[&work, "DELETE FROM missing"]).unwrap_err();
        assert_eq!(run(&job, &mut conn, &[&work]).unwrap(), RAN);
        assert_eq!(invoices(&job, &mut conn), 1);
    }
}

#[cfg(feature = "async")]
#[tokio::test]
async fn an_early_commit_is_reported_on_an_async_connection() {
    use diesel_async::{RunQueryDsl, SimpleAsyncConnection};
    use diesel_named_lock::nonblocking;

    let (database, job) = (database_with_invoices(), job("early").once_for(1));
    let mut conn = testkit::nonblocking::polling::connect_to(&database.tcp_url()).await;
    let (insert, job) = (insert(&job), nonblocking::job::SingletonJob::from(job));
    let result = job.run_transaction(&mut conn, async |conn| {
        diesel::sql_query(&insert).execute(conn).await?;
        Ok(conn.batch_execute("TRUNCATE invoices").await?)
    });
    assert_matches!(result.await, Err(JobError::CommittedEarly { .. }));
}
