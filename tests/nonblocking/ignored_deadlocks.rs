//! Tests a locked transaction whose closure ignores an error.

use std::assert_matches;

use diesel::sql_query;
use diesel_async::{RunQueryDsl, SimpleAsyncConnection};
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLock, pool::NamedLockPool},
};
use test_server::Server;
use testkit::{
    backend::AsyncDbConnection,
    common::{server, unique_name},
    conflicts::*,
    deadlock::Deadlock,
    nonblocking::{polling::connect_to, *},
};

async fn ignore_deadlock(conn: &mut AsyncDbConnection) -> Result<(), NamedLockError> {
    let deadlock = Deadlock::new();
    sql_query(deadlock.first_write()).execute(conn).await?;
    deadlock.start_rival();
    sql_query(deadlock.losing_write()).execute(conn).await.unwrap_err();
    Ok(())
}

#[tokio::test]
async fn a_transaction_fails_if_its_closure_ignores_a_deadlock() {
    let (lock, locks) =
        (NamedLock::new(unique_name("ignored")).unwrap().timeout(LONG), NamedLockPool::new(bb8_of(1).await));
    let mut results = vec![lock.run_transaction(&mut connect().await, async |conn| ignore_deadlock(conn).await).await];
    results.push(locks.run_transaction(&lock, async |conn| ignore_deadlock(conn).await).await);
    let mut guard = lock.acquire(connect().await).await.unwrap();
    results.push(guard.transaction(async |conn| ignore_deadlock(conn).await).await);
    guard.release().await.unwrap();
    let mut guard = locks.acquire(&lock).await.unwrap();
    results.push(guard.transaction(async |conn| ignore_deadlock(conn).await).await);
    guard.release().await.unwrap();
    let in_batch = async |conn: &mut AsyncDbConnection| {
        let deadlock = Deadlock::new();
        conn.batch_execute(&deadlock.first_write()).await?;
        deadlock.start_rival();
        conn.batch_execute(&deadlock.losing_write()).await.unwrap_err();
        Ok(())
    };
    results.push(lock.run_transaction(&mut connect().await, in_batch).await);
    for result in results {
        assert_matches!(result, Err(NamedLockError::TransactionAborted { .. }));
    }
}

#[derive(diesel::QueryableByName)]
struct AnyRow {}

/// diesel-async reports a query as finished before its rows arrive, so no hook sees this deadlock.
#[tokio::test]
async fn a_transaction_fails_if_its_closure_ignores_the_deadlock_of_a_locking_read() {
    for locking in ["FOR UPDATE", "LOCK IN SHARE MODE"] {
        let (deadlock, lock) = (Deadlock::new(), NamedLock::new(unique_name("read")).unwrap());
        let work = async |conn: &mut AsyncDbConnection| {
            sql_query(deadlock.first_write()).execute(conn).await?;
            deadlock.start_rival();
            let read = sql_query(deadlock.losing_read().replace("FOR UPDATE", locking));
            assert!(read.load::<AnyRow>(conn).await.is_err());
            Ok(())
        };
        let result = lock.run_transaction(&mut connect().await, work).await;
        assert_matches!(result, Err(NamedLockError::TransactionAborted { .. }), "{locking}");
    }
}

#[tokio::test]
async fn a_transaction_with_a_locking_read_commits_even_if_it_has_run_ddl_or_handled_a_duplicate_key() {
    for last in ["DO 0", "DROP TABLE IF EXISTS no_such_table", "SET @n = 1", "COMMIT"] {
        let (deadlock, lock) = (Deadlock::new(), NamedLock::new(unique_name("read")).unwrap());
        let work = async |conn: &mut AsyncDbConnection| {
            sql_query(deadlock.losing_read()).load::<AnyRow>(conn).await?;
            sql_query(deadlock.first_write()).execute(conn).await?;
            sql_query(deadlock.duplicate_key()).execute(conn).await.unwrap_err();
            conn.batch_execute(last).await
        };
        assert_eq!(lock.run_transaction(&mut connect().await, work).await, Ok(()), "{last}");
        assert!(deadlock.is_first_write_stored());
    }
}

/// Returns the result of a transaction that ignores a conflict, and whether its first write is stored.
async fn ignore_conflict(
    server: &Server,
    setting: &str,
    provoke: fn(&mut Conflict),
) -> (Result<(), NamedLockError>, bool) {
    let (mut conflict, mut conn) = (Conflict::on(server), connect_to(server.tcp_url()).await);
    let work = async |conn: &mut AsyncDbConnection| {
        conn.batch_execute(&format!("{setting}; {}", conflict.first_write())).await?;
        provoke(&mut conflict);
        sql_query(conflict.losing_write()).execute(conn).await.unwrap_err();
        Ok(())
    };
    let result = NamedLock::new(unique_name("ignored")).unwrap().run_transaction(&mut conn, work).await;
    (result, conflict.is_first_write_stored())
}

#[tokio::test]
async fn a_transaction_fails_if_its_closure_ignores_an_outdated_snapshot() {
    if has_snapshot_isolation() {
        let outcome = ignore_conflict(server(), SNAPSHOT_ISOLATION, Conflict::outdate_snapshot).await;
        assert_matches!(outcome, (Err(NamedLockError::TransactionAborted { .. }), false));
    }
}

#[tokio::test]
async fn by_default_a_transaction_commits_if_its_closure_ignores_a_timeout() {
    let outcome = ignore_conflict(server(), SHORTEST_LOCK_WAIT, Conflict::lock_second_row).await;
    assert_matches!(outcome, (Ok(()), true));
}

mod special_servers {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn a_transaction_fails_if_its_closure_ignores_a_timeout_that_rolls_it_back() {
        let server = server_that_rolls_back_on_timeout();
        let outcome = ignore_conflict(&server, SHORTEST_LOCK_WAIT, Conflict::lock_second_row).await;
        assert_matches!(outcome, (Err(NamedLockError::TransactionAborted { .. }), false));
    }
}
