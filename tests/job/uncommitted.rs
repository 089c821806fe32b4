//! Tests jobs in sessions without autocommit, and what happens to writes that raw SQL leaves uncommitted.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
    time::Duration,
};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{
    NamedLockConnection, NamedLockExt,
    job::{JobError, JobOutcome, JobState},
};
use test_server::Server;

use testkit::{
    backend::{Db, DbConnection},
    common::*,
};

use crate::{
    database::*,
    machine::{run_one_by_one, start_machine_at},
};

fn connect_without_autocommit(database: &Database) -> DbConnection {
    let mut conn = database.connect();
    conn.batch_execute("SET autocommit = 0").unwrap();
    conn
}

fn create_table(database: &Database) {
    database.connect().batch_execute("CREATE TABLE written (id INT)").unwrap();
}

fn committed_rows(database: &Database) -> Option<i64> {
    number(&mut database.connect(), "SELECT COUNT(*) AS number FROM written")
}

#[test]
fn a_job_for_a_key_runs_once_in_sessions_without_autocommit() {
    let (database, job) = (database_with_ledger(), job("off").once_for(7));
    let outcomes = [(); 3].map(|()| run(&job, &mut connect_without_autocommit(&database)).unwrap());
    assert_eq!(outcomes, [Expected::Ran, NEVER_AGAIN, NEVER_AGAIN]);
    assert_eq!(database.status(&job).runs, 1);
}

#[test]
fn on_a_server_without_autocommit_only_one_of_three_machines_runs_the_job() {
    let server = Server::start(server().product()).expect("a server");
    let mut conn = DbConnection::establish(server.url()).expect("a connection");
    conn.batch_execute(UP).expect("the migration");
    conn.batch_execute("SET GLOBAL autocommit = 0").expect("a setting");
    let job = job("global");
    let mut machines = [(); 3].map(|()| start_machine_at(server.url(), &job, Duration::ZERO));
    assert_eq!(run_one_by_one(&mut machines), ["working", "ran", "not due", "not due"]);
}

/// If the first session kept a row locked, the second session's run would block until `innodb_lock_wait_timeout`.
#[test]
fn a_session_without_autocommit_locks_no_row_of_the_ledger_when_the_job_is_not_due() {
    let (database, job) = (database_with_ledger(), job("not_due"));
    let mut waiting = connect_without_autocommit(&database);
    waiting.batch_execute("SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE").unwrap();
    let hourly = job.clone().at_most_every(HOUR);
    assert_eq!(run(&hourly, &mut waiting).unwrap(), RAN);
    assert_ne!(run(&hourly, &mut waiting).unwrap(), RAN);
    let mut other = database.connect();
    other.batch_execute("SET SESSION innodb_lock_wait_timeout = 1").unwrap();
    assert_eq!(run(&job.once_for(1), &mut other).unwrap(), RAN);
}

#[test]
fn uncommitted_writes_of_a_successful_closure_are_committed_with_the_end_of_the_run() {
    let database = database_with_ledger();
    create_table(&database);
    for (runs, before) in [(1, "BEGIN"), (2, "SET autocommit = 0")] {
        let (mut conn, job) = (connect_without_autocommit(&database), job("left").at_most_every(HOUR));
        let outcome = job.run(&mut conn, |conn| {
            conn.batch_execute(before)?;
            conn.batch_execute("INSERT INTO written VALUES (1)")?;
            Ok::<_, JobError>(())
        });
        drop(conn);
        assert_eq!(outcome.unwrap(), RAN, "{before}");
        assert_matches!(database.status(&job).state, JobState::Succeeded { .. }, "{before}");
        assert_eq!(committed_rows(&database), Some(runs), "{before}");
    }
}

#[test]
fn without_autocommit_a_job_commits_its_writes_only_with_a_ledger_or_a_transaction() {
    let database = database_with_ledger();
    create_table(&database);
    let insert = |conn: &mut DbConnection| conn.batch_execute("INSERT INTO written VALUES (1)");
    let connect = || connect_without_autocommit(&database);

    let outcome = job("no_ledger").run(&mut connect(), insert);
    assert_eq!((outcome, committed_rows(&database)), (Ok(RAN), Some(0)));
    let outcome = job("transaction").run(&mut connect(), |conn| conn.transaction(insert));
    assert_eq!((outcome, committed_rows(&database)), (Ok(RAN), Some(1)));
    let outcome = job("ledger").once_for(1).run(&mut connect(), insert);
    assert_eq!((outcome, committed_rows(&database)), (Ok(RAN), Some(2)));
    let outcome = job("run_transaction").run_transaction(&mut connect(), insert);
    assert_eq!((outcome, committed_rows(&database)), (Ok(RAN), Some(3)));
}

/// A commit at the end of the job would store the first half of a transaction that the caller then rolls back.
#[test]
fn without_autocommit_a_job_without_a_ledger_leaves_the_transaction_to_its_caller_as_diesel_and_a_section_do() {
    let database = database();
    create_table(&database);
    let mut conn = connect_without_autocommit(&database);
    let insert = |conn: &mut DbConnection| conn.batch_execute("INSERT INTO written VALUES (1)");
    for (end, stored) in [("ROLLBACK", 0), ("COMMIT", 3)] {
        insert(&mut conn).unwrap();
        conn.with_named_lock(unique_name("section"), PATIENCE, insert).unwrap();
        assert_eq!(job("no_ledger").run(&mut conn, insert), Ok(RAN));
        assert_eq!(committed_rows(&database), Some(0));
        conn.batch_execute(end).unwrap();
        assert_eq!(committed_rows(&database), Some(stored));
    }
}

#[test]
fn uncommitted_writes_of_a_failed_closure_are_rolled_back_and_the_failure_is_recorded() {
    let database = database_with_ledger();
    create_table(&database);
    let leave = |conn: &mut DbConnection, before: &str| {
        conn.batch_execute(before).and_then(|()| conn.batch_execute("INSERT INTO written VALUES (1)")).unwrap();
    };
    for before in ["BEGIN", "SET autocommit = 0"] {
        let (mut conn, failing, panicking) = (database.connect(), job("fails"), job("panics"));
        let (failing, panicking) = (failing.at_most_every(HOUR), panicking.at_most_every(HOUR));
        let failed = failing.run(&mut conn, |conn| {
            leave(conn, before);
            Err::<(), _>(JobError::from(diesel::result::Error::NotFound))
        });
        assert!(failed.is_err(), "{before}: {failed:?}");
        let panicked = catch_unwind(AssertUnwindSafe(|| {
            panicking.run(&mut conn, |conn| -> Result<(), JobError> {
                leave(conn, before);
                panic_on_purpose()
            })
        }));
        assert!(panicked.is_err(), "{before}");
        drop(conn);
        for job in [failing, panicking] {
            assert_matches!(database.status(&job).state, JobState::Failed { .. }, "{before}: {job:?}");
        }
        assert_eq!(committed_rows(&database), Some(0), "{before}");
    }
}

/// The end of the run can't be recorded because another session locks the job's row. If the job left the closure's
/// transaction open, the next `BEGIN` on the connection would commit that transaction.
#[test]
fn uncommitted_writes_are_rolled_back_if_the_end_of_the_run_cannot_be_recorded() {
    let database = database_with_ledger();
    let pool = database.pool_of_one();
    create_table(&database);
    for succeeds in [true, false] {
        let (mut conn, mut other, job) = (pool.get().unwrap(), database.connect(), job("locked").at_most_every(HOUR));
        conn.batch_execute("SET SESSION innodb_lock_wait_timeout = 1, autocommit = 0").unwrap();
        let outcome = job.run(&mut conn, |conn| {
            conn.batch_execute("BEGIN").and_then(|()| conn.batch_execute("INSERT INTO written VALUES (1)"))?;
            other.batch_execute("BEGIN; UPDATE named_lock_ledger SET host = 'x'")?;
            if succeeds { Ok(()) } else { Err(JobError::from(diesel::result::Error::NotFound)) }
        });
        assert_eq!(matches!(outcome, Err(JobError::NotRecorded { .. })), succeeds, "{outcome:?}");
        conn.transaction(|_| QueryResult::Ok(())).unwrap();
        assert_eq!(committed_rows(&database), Some(0), "{outcome:?}");
        // Roll back explicitly. If we only closed the connection, its row locks might last until the next iteration has
        // timed out waiting for them.
        other.batch_execute("ROLLBACK").unwrap();
    }
}

/// The closure switches to a database without the ledger. The code that records the failure therefore stops before it
/// sends its usual `ROLLBACK`.
#[test]
fn uncommitted_writes_are_rolled_back_if_a_panic_cannot_be_recorded() {
    let (database, job) = (database_with_ledger(), job("unrecorded").at_most_every(HOUR));
    create_table(&database);
    let mut conn = database.connect();
    let panics = || {
        job.run(&mut conn, |conn| -> Result<(), JobError> {
            conn.batch_execute("BEGIN; INSERT INTO written VALUES (1); USE information_schema")?;
            panic_on_purpose()
        })
    };
    assert!(catch_unwind(AssertUnwindSafe(panics)).is_err());
    conn.batch_execute("COMMIT").unwrap();
    assert_eq!(committed_rows(&database), Some(0));
}

/// An open transaction would block the next migration of the ledger table, and every job would then queue behind that
/// migration.
#[test]
fn calls_that_write_nothing_leave_no_transaction_open_without_autocommit() {
    let (database, job) = (database_with_ledger(), job("idle").once_for(1).lock_per_key());
    let assert_none_is_open = |call: &str| {
        let lock = "SET lock_wait_timeout = 1; LOCK TABLES named_lock_ledger WRITE; UNLOCK TABLES";
        assert_eq!(database.connect().batch_execute(lock), Ok(()), "after {call}");
    };
    during_run(&job, &database, || {
        let (mut conn, mut reader) =
            (connect_without_autocommit(&database), database.connect_with_grants(&["SELECT ON named_lock_ledger"]));
        assert_matches!(run(&job, &mut conn), Ok(JobOutcome::Busy(_)));
        assert_none_is_open("a busy run");
        assert_eq!(job.remove_keys_older_than(&mut conn, DAY).unwrap(), 0);
        assert_none_is_open("the removal of no key");
        reader.batch_execute("SET autocommit = 0").unwrap();
        assert_matches!(job.allow_repeat(&mut reader), Err(JobError::Ledger { .. }));
        assert_none_is_open("a refused `allow_repeat`");
        assert_matches!(job.make_due(&mut conn), Err(JobError::RunInProgress { .. }));
        assert_none_is_open("a refused `make_due`");
    });
}

/// A job first commits any transaction that raw SQL has begun. If that commit fails, the application's writes are lost,
/// so the job must return an error. The test needs its own server because `FLUSH TABLES WITH READ LOCK` would block all
/// other tests.
#[test]
fn a_commit_before_the_job_that_fails_is_an_error_even_if_the_job_is_not_due() {
    let server = Server::start(server().product()).expect("a server");
    let connect = || DbConnection::establish(server.url()).expect("a connection");
    let (mut conn, mut backup, job) = (connect(), connect(), job("not_committed").at_most_every(HOUR));
    conn.batch_execute(UP).and_then(|()| conn.batch_execute("CREATE TABLE written (id INT)")).unwrap();
    conn.batch_execute("SET autocommit = 0").unwrap();
    assert_eq!(run(&job, &mut conn).unwrap(), RAN);
    conn.batch_execute("SET SESSION lock_wait_timeout = 1").unwrap();
    conn.batch_execute("BEGIN").and_then(|()| conn.batch_execute("INSERT INTO written VALUES (1)")).unwrap();
    backup.batch_execute("FLUSH TABLES WITH READ LOCK").unwrap();
    let outcome = run(&job, &mut conn);
    assert_matches!(outcome, Err(JobError::Ledger { .. }));
}

#[test]
fn without_autocommit_an_open_transaction_is_committed_before_the_closure_starts() {
    let (database, job) = (database_with_ledger(), job("before").at_most_every(HOUR));
    create_table(&database);
    let mut conn = connect_without_autocommit(&database);
    conn.batch_execute("BEGIN").and_then(|()| conn.batch_execute("INSERT INTO written VALUES (1)")).unwrap();
    let outcome = job.run(&mut conn, |_| Ok::<_, JobError>((committed_rows(&database), database.status(&job).state)));
    assert_eq!(outcome.unwrap(), JobOutcome::Ran((Some(1), JobState::Running)));
}

#[test]
fn a_failed_run_does_not_roll_back_a_connection_that_the_closure_swapped_in() {
    let (database, job) = (database_with_ledger(), job("swapped_in").at_most_every(HOUR));
    create_table(&database);
    let (mut conn, mut other) = (database.connect(), database.connect());
    other.batch_execute("BEGIN").and_then(|()| other.batch_execute("INSERT INTO written VALUES (1)")).unwrap();
    let outcome = job.run(&mut conn, |conn| {
        std::mem::swap(conn, &mut other);
        Err::<(), _>(JobError::from(diesel::result::Error::NotFound))
    });
    assert!(outcome.is_err(), "{outcome:?}");
    assert_eq!(number(&mut conn, "SELECT COUNT(*) AS number FROM written"), Some(1));
    assert_eq!(committed_rows(&database), Some(0));
}

/// If a commit is killed while it waits for a backup, the server may roll the transaction back. The test needs its own
/// server because the backup would block all other tests.
#[test]
fn after_a_commit_is_killed_during_a_backup_the_outcome_matches_the_stored_rows() {
    let server = Server::start(server().product()).expect("a server");
    let connect = || DbConnection::establish(server.url()).expect("a connection");
    let (mut conn, mut backup, mut observer) = (connect(), connect(), connect());
    conn.batch_execute(UP).and_then(|()| conn.batch_execute("CREATE TABLE written (id INT)")).unwrap();
    let (block, end): (&[&str], _) = match is_mysql() {
        true => (&["FLUSH TABLES WITH READ LOCK"], "UNLOCK TABLES"),
        false => (
            &["BACKUP STAGE START", "BACKUP STAGE FLUSH", "BACKUP STAGE BLOCK_DDL", "BACKUP STAGE BLOCK_COMMIT"],
            "BACKUP STAGE END",
        ),
    };
    conn.batch_execute("SET autocommit = 0").unwrap();
    let (own, job) = (id(&mut conn), job("backup").at_most_every(HOUR));
    let outcome = thread::scope(|scope| {
        job.run(&mut conn, |conn| {
            conn.batch_execute("BEGIN").and_then(|()| conn.batch_execute("INSERT INTO written VALUES (1)"))?;
            block.iter().for_each(|statement| backup.batch_execute(statement).unwrap());
            // Move `backup` into the thread. If the thread panics, that connection is closed, which unblocks the job.
            scope.spawn(move || {
                let waits = format!(
                    "SELECT COUNT(*) AS number FROM information_schema.PROCESSLIST
                     WHERE ID = {own} AND (INFO LIKE 'COMMIT%' OR INFO LIKE 'UPDATE%')"
                );
                wait_until("the end to wait for the backup", || number(&mut observer, &waits) == Some(1));
                observer.batch_execute(&format!("KILL QUERY {own}")).unwrap();
                backup.batch_execute(end).unwrap();
            });
            Ok::<_, JobError>(())
        })
    });
    println!("{outcome:?}");
    drop(conn);
    let rows = number(&mut connect(), "SELECT COUNT(*) AS number FROM written");
    let state = job.status(&mut connect()).unwrap().unwrap().state;
    match outcome {
        Ok(outcome) => {
            assert_eq!((outcome, rows), (RAN, Some(1)));
            assert_matches!(state, JobState::Succeeded { .. });
        }
        Err(JobError::NotRecorded { .. }) => assert_eq!((state, rows), (JobState::Abandoned, Some(0))),
        Err(other) => panic!("{other:?}"),
    }
}

/// The job must notice a deadlock even if it can't read the error number. The helper's closure hides that number by
/// setting `max_error_count = 0`.
#[test]
fn a_deadlock_while_recording_the_end_returns_not_recorded() {
    let database = database_with_ledger();
    assert_deadlock_returns_not_recorded(&database, &mut database.connect());
}

#[cfg(feature = "async")]
#[test]
fn a_deadlock_at_the_end_of_a_job_is_also_noticed_on_an_async_wrapper() {
    use diesel_async::async_connection_wrapper::AsyncConnectionWrapper;
    use testkit::backend::AsyncDbConnection;

    let database = database_with_ledger();
    assert_deadlock_returns_not_recorded(
        &database,
        &mut AsyncConnectionWrapper::<AsyncDbConnection>::establish(&testkit::nonblocking::polling::async_driver_url(
            &database.tcp_url(),
        ))
        .unwrap(),
    );
}

fn assert_deadlock_returns_not_recorded<C: NamedLockConnection<Db>>(database: &Database, conn: &mut C) {
    conn.batch_execute("SET autocommit = 0").unwrap();
    let job = job("deadlock").at_most_every(HOUR);
    create_table(database);
    let mut other = database.connect();
    other.batch_execute("INSERT INTO written VALUES (1); CREATE TABLE more (id INT)").unwrap();
    let outcome = thread::scope(|scope| {
        job.run(conn, |conn| {
            // The server resolves a deadlock by rolling back the transaction that has changed less. Insert many rows in
            // `other`, so that the job's transaction is the one that is rolled back.
            other.batch_execute("BEGIN; SELECT * FROM named_lock_ledger FOR UPDATE")?;
            (0..100).try_for_each(|_| other.batch_execute("INSERT INTO more VALUES (1)"))?;
            let statements = ["SET max_error_count = 0", "BEGIN", "UPDATE written SET id = 3 WHERE id = 1"];
            statements.iter().try_for_each(|statement| conn.batch_execute(statement))?;
            scope.spawn(|| other.batch_execute("UPDATE written SET id = 4 WHERE id = 1; COMMIT").unwrap());
            Ok::<_, JobError>(())
        })
    });
    assert_matches!(outcome, Err(JobError::NotRecorded { .. }));
    let fours = "SELECT COUNT(*) AS number FROM written WHERE id = 4";
    assert_eq!(number(&mut database.connect(), fours), Some(1));
}

#[test]
fn a_closure_that_leaves_its_session_unable_to_write_the_ledger_gets_not_recorded() {
    let database = database_with_ledger();
    create_table(&database);
    let xa = unique_name("xa");
    let xa = format!("XA START '{xa}'; INSERT INTO written VALUES (1); XA END '{xa}'");
    for left in [
        "LOCK TABLES written WRITE",
        &xa,
        "START TRANSACTION READ ONLY",
        "SET TRANSACTION READ ONLY; BEGIN",
        "SET SESSION TRANSACTION READ ONLY",
        "USE mysql",
        "SET SESSION pseudo_thread_id = 4000000000",
    ] {
        let (mut conn, job) = (database.connect(), job("left").at_most_every(HOUR));
        if left.contains("START") || left.contains("BEGIN") {
            // With autocommit, the job would roll the transaction back instead of recording its end in it.
            conn.batch_execute("SET autocommit = 0").unwrap();
        }
        let outcome = job.run(&mut conn, |conn| Ok::<_, JobError>(conn.batch_execute(left)?));
        drop(conn);
        assert_matches!(outcome, Err(JobError::NotRecorded { .. }), "{left}");
        assert_free_soon(job.name().as_str());
        assert_eq!(database.status(&job).state, JobState::Abandoned, "{left}");
    }
}
