//! Tests closures that drop one of their own statements at a random moment, as `tokio::time::timeout` would.

use diesel::{QueryResult, sql_query};
use diesel_async::RunQueryDsl;
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLock, NamedLockConnection, NamedLockExt},
};
use testkit::{
    backend::Db,
    common::{AMPLE_TIME, assert_free_soon, unique_name},
    nonblocking::{Number, bb8_of, connect, deadpool_of, table},
};

use crate::storm::{
    drop_point::DropPoint,
    source::{Plain, Source},
    work::{ROWS, assert_in_sync},
};

const SECTIONS: usize = 150;

#[derive(Debug, Clone, Copy)]
enum Statement {
    Select,
    Sleep,
    Transaction,
    Rows,
}

impl Statement {
    fn random() -> Self {
        [Self::Select, Self::Sleep, Self::Transaction, Self::Rows][fastrand::usize(..4)]
    }

    async fn run<C: NamedLockConnection<Db>>(self, conn: &mut C, table: &str) -> QueryResult<()> {
        match self {
            Self::Select => assert_in_sync(conn).await,
            Self::Sleep => drop(sql_query("SELECT SLEEP(0.002)").execute(conn).await?),
            Self::Transaction => {
                let insert = format!("INSERT INTO {table} VALUES (1)");
                conn.transaction(async |conn| sql_query(&insert).execute(conn).await).await?;
            }
            Self::Rows => drop(sql_query(ROWS).load::<Number>(conn).await?),
        }
        Ok(())
    }
}

/// Randomly calls `still_holds`, runs a re-entrant section, or does nothing. After a dropped statement, these calls may
/// fail but must not return a wrong result.
async fn use_lock_after_drop<C: NamedLockConnection<Db>>(conn: &mut C, lock: &NamedLock) {
    match fastrand::u8(..3) {
        0 => {}
        1 => {
            let response = conn.still_holds(&lock.names()[0]).await;
            assert!(!matches!(response, Ok(false)), "{response:?}");
        }
        _ => {
            let inner = lock.clone().reentrant();
            // The inner section may return any error, but it must not run its closure on a connection that is out of
            // sync.
            let _: Result<(), NamedLockError> = inner.run(conn, async |conn| check_response(conn).await).await;
        }
    }
}

async fn check_response<C: NamedLockConnection<Db>>(conn: &mut C) -> Result<(), NamedLockError> {
    assert_in_sync(conn).await;
    Ok(())
}

async fn drop_statements<S: Source>(source: S) {
    let (name, table) = (unique_name("statements"), table(&mut connect().await).await);
    let lock = NamedLock::new(&*name).unwrap().timeout(AMPLE_TIME);
    let (mut dropped_count, mut lost_count) = (0, 0);
    for _ in 0..SECTIONS {
        let mut conn = source.get().await;
        assert_in_sync(&mut conn).await;
        let (statement, drop_point) = (Statement::random(), DropPoint::random(6));
        let mut is_dropped = false;
        let section = lock.run(&mut conn, async |conn| {
            match drop_point.apply(statement.run(conn, &table), || {}).await {
                Some(ended) => ended?,
                None => {
                    is_dropped = true;
                    use_lock_after_drop(conn, &lock).await;
                }
            }
            Ok::<_, NamedLockError>(())
        });
        let outcome = section.await;
        dropped_count += usize::from(is_dropped);
        lost_count += usize::from(matches!(outcome, Err(NamedLockError::Lost { .. })));
        match outcome {
            Ok(()) => {}
            Err(NamedLockError::Lost { .. } | NamedLockError::TransactionLeftOpen { .. }) if is_dropped => {}
            other => panic!("{statement:?}, {drop_point:?}: {other:?}"),
        }
        // The next section must either find the connection in sync or fail with `Broken`.
        match lock.run(&mut conn, async |conn| check_response(conn).await).await {
            Ok(()) => {}
            Err(NamedLockError::Broken { .. }) if is_dropped => {}
            other => panic!("{statement:?}, {drop_point:?}: {other:?}"),
        }
    }
    println!("{dropped_count} statements dropped, {lost_count} sections lost");
    assert!(lost_count > SECTIONS / 10, "{lost_count} of {dropped_count}");
    assert_free_soon(&name);
}

#[tokio::test]
async fn dropped_statements_on_plain_connections_give_no_wrong_response() {
    drop_statements(Plain).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_statements_on_bb8_give_no_wrong_response() {
    drop_statements(bb8_of(1).await).await;
}

#[tokio::test]
async fn dropped_statements_on_deadpool_give_no_wrong_response() {
    drop_statements(deadpool_of(1)).await;
}
