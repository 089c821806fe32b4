//! Tests what the guides say about which writes are committed.

use std::assert_matches;

use diesel::{connection::SimpleConnection, prelude::*, result::Error::NotFound};
use diesel_named_lock::{
    NamedLock,
    NamedLockError::{self, Database as Sql, Lost, Timeout},
    job::SingletonJob,
    migration::{MIGRATIONS, MigrationExt},
};
use testkit::{
    backend::DbConnection,
    common::*,
    database::{Database, database},
    failing::failing_query,
    interrupting::InterruptingProxy,
};

use crate::copied::committed::{Failure::*, run_and_classify};

fn database_and_lock() -> (Database, NamedLock) {
    let database = database();
    database.connect().batch_execute("CREATE TABLE written (id INT) ENGINE = InnoDB").unwrap();
    (database, NamedLock::new(unique_name("written")).unwrap().timeout(PATIENCE))
}

fn insert(conn: &mut DbConnection) -> QueryResult<()> {
    conn.batch_execute("INSERT INTO written VALUES (1)")
}

fn committed_rows(database: &Database) -> i64 {
    number(&mut database.connect(), "SELECT COUNT(*) AS number FROM written").unwrap()
}

#[test]
fn lost_is_classified_as_committed_only_if_the_closure_returned_ok() {
    let (database, lock) = database_and_lock();
    let write_and_lose = |conn: &mut DbConnection| {
        insert(conn)?;
        release_lock(conn, lock.names()[0].as_str());
        Ok::<_, NamedLockError>(())
    };
    let inner = lock.clone().reentrant();
    let outcome = run_and_classify(&lock, &mut database.connect(), |conn| inner.run(conn, write_and_lose));
    assert_matches!(outcome, Err(NotCommitted(Lost { .. })));
    assert_eq!(committed_rows(&database), 0);

    let outcome = run_and_classify(&lock, &mut database.connect(), write_and_lose);
    assert_matches!(outcome, Err(Committed(Lost { .. })));
    assert_eq!(committed_rows(&database), 1);
}

#[test]
fn a_failure_of_the_wait_of_begin_or_of_the_closure_is_classified_as_not_committed() {
    let (database, lock) = database_and_lock();
    let proxy = InterruptingProxy::to(&database.tcp_url());
    let conn = &mut DbConnection::establish(proxy.url()).unwrap();

    let holder = hold_elsewhere(lock.names()[0].as_str());
    let outcome = run_and_classify(&lock.clone().no_wait(), conn, |conn| Ok(insert(conn)?));
    assert_matches!(outcome, Err(NotCommitted(Timeout { .. })));
    drop(holder);

    let outcome = run_and_classify(&lock, conn, |conn| Ok(insert(conn).and_then(|()| failing_query(conn))?));
    assert_matches!(outcome, Err(NotCommitted(Sql(_))));

    proxy.interrupt(1, "BEGIN");
    let outcome = run_and_classify(&lock, conn, |conn| Ok(insert(conn)?));
    assert_matches!(outcome, Err(NotCommitted(Sql(_))));
    assert_eq!(committed_rows(&database), 0);
}

#[test]
fn a_failed_commit_is_classified_as_unknown_whether_or_not_the_server_executed_it() {
    let (database, lock) = database_and_lock();
    let outcome = run_and_classify(&lock, &mut database.connect(), |conn| {
        insert(conn)?;
        let session = id(conn);
        kill(session);
        wait_until("the session to end", || !is_alive(session));
        Ok(())
    });
    assert_matches!(outcome, Err(Unknown(Sql(_))));
    assert_eq!(committed_rows(&database), 0);

    let proxy = InterruptingProxy::to(&database.tcp_url());
    let conn = &mut DbConnection::establish(proxy.url()).unwrap();
    proxy.interrupt_after("COMMIT");
    let outcome = run_and_classify(&lock, conn, |conn| Ok(insert(conn)?));
    assert_matches!(outcome, Err(Unknown(Sql(_))));
    assert_eq!(committed_rows(&database), 1);
}

#[test]
fn without_autocommit_a_failed_job_rolls_back_only_uncommitted_writes_and_only_with_a_ledger() {
    let (database, _) = database_and_lock();
    database.connect().run_pending_migrations_locked(MIGRATIONS, PATIENCE).unwrap();
    let rows_left_by = |job: SingletonJob, work: fn(&mut DbConnection) -> QueryResult<()>| {
        let (conn, before) = (&mut database.connect(), committed_rows(&database));
        conn.batch_execute("SET autocommit = 0").unwrap();
        assert_eq!(job.run(conn, |conn| work(conn).and(Err::<(), _>(NotFound))), Err(NotFound));
        // The connection's next user commits whatever the job has left open.
        conn.transaction(|_| QueryResult::Ok(())).unwrap();
        committed_rows(&database) - before
    };
    let job = || SingletonJob::new(unique_name("fails")).unwrap();
    assert_eq!(rows_left_by(job().once_for(1), insert), 0);
    assert_eq!(rows_left_by(job().once_for(1), |conn| insert(conn).and_then(|()| conn.transaction(insert))), 2);
    assert_eq!(rows_left_by(job(), insert), 1);
    assert_eq!(rows_left_by(job(), |conn| conn.transaction(|conn| insert(conn).and(Err(NotFound)))), 0);
}
