//! Tests that a re-entrant section can run inside the transaction of an outer section.

use diesel::result::{Error, QueryResult};
use diesel_async::SimpleAsyncConnection;
use diesel_named_lock::nonblocking::NamedLock;
use testkit::{common::unique_name, nonblocking::*};

#[tokio::test]
async fn an_inner_section_leaves_the_outer_transaction_alone() {
    let (lock, mut conn) = (NamedLock::new(unique_name("sales")).unwrap().reentrant(), connect().await);
    let table = table(&mut conn).await;
    let (insert, count) =
        (format!("INSERT INTO {table} VALUES (1)"), format!("SELECT COUNT(*) AS number FROM {table}"));
    let before_commit = lock.run_transaction(&mut conn, async |conn| {
        lock.run(conn, async |conn| conn.batch_execute(&insert).await).await?;
        let failed =
            lock.run_transaction(conn, async |conn| conn.batch_execute(&insert).await.and(Err(Error::NotFound)));
        assert_eq!(failed.await, QueryResult::<()>::Err(Error::NotFound));
        QueryResult::Ok(number(&mut connect().await, &count).await)
    });
    assert_eq!(before_commit.await, Ok(0));
    assert_eq!(number(&mut conn, &count).await, 1);
}
