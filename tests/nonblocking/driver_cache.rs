//! Tests connections that `try_from` makes from those of mysql_async. Unlike `establish`, `try_from` leaves the
//! driver's statement cache on, and that cache closes statements that Diesel's cache still uses.

use std::assert_matches;

use diesel::{ExpressionMethods, QueryDsl, sql_query};
use diesel_async::RunQueryDsl;
use diesel_named_lock::{NamedLockError, nonblocking::NamedLockExt};
use mysql_async::{Conn, DEFAULT_STMT_CACHE_SIZE, Opts, OptsBuilder};
use testkit::{
    backend::AsyncDbConnection,
    common::{AMPLE_TIME, assert_free_soon, server, unique_name},
    nonblocking::{connect, number, table},
};

diesel::table! { numbers { id -> Integer } }

/// Runs a section with a write and 40 different queries. Asserts that the write was committed, and returns the result.
async fn run_many_statements(cache_size: usize) -> Result<(), NamedLockError> {
    let opts = Opts::from_url(&server().tcp_url().replace("mariadb://", "mysql://")).unwrap();
    let driver = Conn::new(OptsBuilder::from_opts(opts).stmt_cache_size(cache_size)).await.unwrap();
    let mut conn = AsyncDbConnection::try_from(driver).await.unwrap();
    let (name, table) = (unique_name("driver_cache"), table(&mut conn).await);
    sql_query("CREATE TEMPORARY TABLE numbers (id INT PRIMARY KEY)").execute(&mut conn).await.unwrap();
    // The first section prepares the release statement.
    conn.with_named_lock(&*name, AMPLE_TIME, async |_| Ok::<_, NamedLockError>(())).await.unwrap();
    let section = conn.with_named_lock_transaction(&*name, AMPLE_TIME, async |conn| {
        sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(conn).await?;
        for filters in 0..40 {
            // Diesel caches a boxed query by its SQL, which changes with each filter.
            let query = (0..filters).fold(numbers::table.into_boxed(), |query, _| query.filter(numbers::id.gt(0)));
            query.load::<(i32,)>(conn).await?;
        }
        Ok(())
    });
    let result = section.await;
    assert_eq!(number(&mut connect().await, &format!("SELECT COUNT(*) AS number FROM {table}")).await, 1);
    assert_free_soon(&name);
    result
}

#[tokio::test]
async fn a_section_with_many_statements_succeeds_without_the_drivers_cache() {
    run_many_statements(0).await.unwrap();
}

#[tokio::test]
async fn a_section_with_many_statements_commits_and_is_lost_with_the_drivers_cache() {
    let result = run_many_statements(DEFAULT_STMT_CACHE_SIZE).await;
    assert_matches!(result, Err(NamedLockError::Lost { .. }));
}
