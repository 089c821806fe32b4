//! Makes each statement of a locked transaction fail in turn. The result must match what was committed, and the lock
//! must be free.

use diesel::result::Error;
use diesel_async::SimpleAsyncConnection;
use diesel_named_lock::{NamedLockError, nonblocking::NamedLock};
use testkit::{
    common::{holder, server, unique_name},
    nonblocking::{connect, number, table, until},
    statement_failures::statement_failures,
};

#[tokio::test]
async fn a_transaction_is_committed_if_and_only_if_the_result_is_ok_or_lost() {
    let mut observer = connect().await;
    let table = table(&mut observer).await;
    for succeeds in [false, true] {
        for failure in statement_failures(server().tcp_url()) {
            let (name, mut conn) = (unique_name("each"), failure.connect_async().await);
            let insert = format!("INSERT INTO {table} VALUES (1)");
            let section = NamedLock::new(&name).unwrap();
            let section = section.run_transaction(&mut conn, async move |conn| {
                conn.batch_execute(&insert).await?;
                if succeeds { Ok(()) } else { Err(NamedLockError::from(Error::NotFound)) }
            });
            let result = section.await;
            until("the lock to be free", || holder(&name).is_none()).await;
            // Send `COMMIT`, as the connection's next user might. This exposes any transaction that was left open.
            let _ = conn.batch_execute("COMMIT").await;
            let rows = number(&mut observer, &format!("SELECT COUNT(*) AS number FROM {table}")).await;
            assert_eq!(rows == 1, matches!(result, Ok(()) | Err(NamedLockError::Lost { .. })), "{result:?}");
            drop(conn);
            observer.batch_execute(&format!("DELETE FROM {table}")).await.unwrap();
        }
    }
}
