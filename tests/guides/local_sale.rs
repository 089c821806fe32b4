//! Tests the async guide's transaction in a closure that is not `Send`, and judges it by the stored data.

use std::assert_matches;

use diesel::{connection::SimpleConnection, result::Error::DatabaseError};
use diesel_async::{SimpleAsyncConnection, pooled_connection::deadpool::Pool};
use testkit::{
    backend::AsyncDbConnection,
    common::{self, assert_free, holder, kill, number},
    database::{Database, database},
    logged::logged,
    nonblocking::{Manager, drop_when, id, polling::async_driver_url, until},
};
use tokio::{join, runtime::Runtime};

use crate::copied::local_sale::{Shop, sell};

const LOCK: &str = "shop:sales";

/// Returns the committed stock and the committed number of sales.
fn stored(database: &Database) -> [i64; 2] {
    ["SELECT amount AS number FROM stock", "SELECT COUNT(*) AS number FROM sales"]
        .map(|query| number(&mut database.connect(), query).unwrap())
}

/// Returns a connection on which the sale of item number `amount` is uncommitted. The recipe's second write for that
/// item waits until the connection is dropped.
fn block_sale(database: &Database, amount: i32) -> impl SimpleConnection {
    let mut blocker = database.connect();
    blocker.batch_execute(&format!("BEGIN; INSERT INTO sales VALUES ({amount})")).unwrap();
    blocker
}

fn is_inserting(session: u64) -> bool {
    let list = common::process_list();
    let query = format!("SELECT COUNT(*) AS number FROM {list} WHERE ID = {session} AND INFO LIKE 'INSERT%'");
    number(&mut common::connect(), &query) == Some(1)
}

/// One test covers all cases, because they use the same lock and so can't run in parallel.
#[test]
fn a_sale_is_stored_whole_or_not_at_all_after_an_error_a_drop_a_kill_and_a_race() {
    let (database, runtime) = (database(), Runtime::new().unwrap());
    let execute = |sql| database.connect().batch_execute(sql).unwrap();
    execute("CREATE TABLE stock AS SELECT 2 AS amount");
    execute("CREATE TABLE sales (item INT PRIMARY KEY)");
    let pool: Pool<AsyncDbConnection> =
        Pool::builder(Manager::new(async_driver_url(&database.tcp_url()))).max_size(4).build().unwrap();
    let shop = async || Shop { conn: pool.get().await.unwrap() };

    // The second write fails with a duplicate key. The connection's next user must not commit the first write.
    execute("INSERT INTO sales VALUES (2)");
    let mut failed = runtime.block_on(shop());
    let entries = logged(|| assert_matches!(runtime.block_on(sell(&mut failed)), Err(DatabaseError(..))));
    assert!(entries.iter().any(|entry| entry.level == log::Level::Warn), "{entries:?}");
    assert_free(LOCK);
    runtime.block_on(failed.conn.batch_execute("COMMIT")).unwrap();
    execute("DELETE FROM sales");
    assert_eq!(stored(&database), [2, 0]);

    runtime.block_on(async {
        drop(failed);
        // The future is dropped during the second write, and its connection returns to the pool.
        let (mut dropped, blocker) = (shop().await, block_sale(&database, 2));
        let session = id(&mut dropped.conn).await;
        drop_when(sell(&mut dropped), "the second write", || is_inserting(session)).await;
        drop((dropped, blocker));
        until("the lock to be free", || holder(LOCK).is_none()).await;
        assert_eq!(stored(&database), [2, 0]);

        // The session is killed during the second write.
        let (mut killed, blocker) = (shop().await, block_sale(&database, 2));
        let session = id(&mut killed.conn).await;
        let (sold, ()) = join!(sell(&mut killed), async {
            until("the second write", || is_inserting(session)).await;
            kill(session);
        });
        sold.expect_err("the session was killed");
        drop((killed, blocker));
        until("the lock to be free", || holder(LOCK).is_none()).await;
        assert_eq!(stored(&database), [2, 0]);

        // Four customers race for two items.
        let buy = async || u8::from(sell(&mut shop().await).await.unwrap());
        let sold: [u8; 4] = join!(buy(), buy(), buy(), buy()).into();
        assert_eq!(sold.iter().sum::<u8>(), 2);
        assert_eq!(stored(&database), [0, 2]);
    });
}
