//! The kinds of work that the closures of the stress tests do.

use std::{future::poll_fn, pin::pin};

use diesel::sql_query;
use diesel_async::RunQueryDsl;
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLock, NamedLockConnection, NamedLockExt},
};
use futures_core::Stream;
use testkit::{
    backend::Db,
    common::AMPLE_TIME,
    nonblocking::{Number, number},
};

use super::lock::Lock;

/// A query that returns about 200 kB of rows.
pub const ROWS: &str = "SELECT CAST(ID AS SIGNED) AS number, REPEAT('x', 1000) AS pad FROM information_schema.COLLATIONS WHERE ID > 0 LIMIT 200";

#[derive(Debug, Clone, Copy)]
pub enum Work {
    Rows,
    Nothing,
    Statements,
    Transaction,
    Nested,
    Reentrant,
}

impl Work {
    pub const ALL: [Self; 6] =
        [Self::Rows, Self::Nothing, Self::Statements, Self::Transaction, Self::Nested, Self::Reentrant];

    /// Runs this work on `conn`, whose session must already hold `lock`.
    pub async fn run<C: NamedLockConnection<Db>>(self, conn: &mut C, lock: &Lock) -> Result<(), NamedLockError> {
        match self {
            Self::Nothing => {}
            Self::Statements => {
                check_response(conn).await?;
                sql_query("DO SLEEP(0.002)").execute(conn).await?;
                assert!(conn.still_holds(&*lock.name).await?);
            }
            Self::Transaction => {
                let update = format!("UPDATE {} SET n = n + 1", lock.table);
                let twice = conn.transaction(async |conn| {
                    sql_query(&update).execute(conn).await?;
                    conn.transaction(async |conn| sql_query(&update).execute(conn).await).await
                });
                let _: usize = twice.await?;
            }
            Self::Rows => {
                let mut rows = pin!(sql_query(ROWS).load_stream::<Number>(conn).await?);
                while let Some(row) = poll_fn(|cx| rows.as_mut().poll_next(cx)).await {
                    row?;
                }
            }
            Self::Nested => {
                let nested = NamedLock::new(&*lock.inner)?.timeout(AMPLE_TIME);
                nested.run(conn, async |conn| check_response(conn).await).await?;
            }
            Self::Reentrant => {
                let reentrant = NamedLock::new(&*lock.name)?.reentrant();
                reentrant.run(conn, async |conn| check_response(conn).await).await?;
            }
        }
        Ok(())
    }
}

/// Queries a random number, and asserts that the response belongs to this query and not to an earlier one.
pub async fn assert_in_sync<C: NamedLockConnection<Db>>(conn: &mut C) {
    let expected = i64::from(fastrand::u32(..));
    assert_eq!(number(conn, &format!("SELECT {expected} AS number")).await, expected, "the response to another query");
}

async fn check_response<C: NamedLockConnection<Db>>(conn: &mut C) -> Result<(), NamedLockError> {
    assert_in_sync(conn).await;
    Ok(())
}
