//! Tests a locked transaction whose closure ignores a deadlock.

use diesel::sql_query;
use diesel_async::{RunQueryDsl, SimpleAsyncConnection};
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLock, pool::NamedLockPool},
};
use testkit::{backend::AsyncDbConnection, common::unique_name, deadlock::Deadlock, nonblocking::*};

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
        assert!(matches!(result, Err(NamedLockError::TransactionAborted { .. })), "{result:?}");
    }
}
