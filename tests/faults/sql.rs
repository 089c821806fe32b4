//! Raw SQL for locks, which bypasses the crate.

use std::time::Duration;

use diesel::{
    prelude::*,
    sql_query,
    sql_types::{BigInt, Nullable, Text},
};
use diesel_named_lock::NamedLockConnection;
use testkit::backend::{Db, DbConnection};
pub use testkit::common::{PATIENCE, id, number, wait_until};

#[derive(QueryableByName)]
struct Number {
    #[diesel(sql_type = Nullable<BigInt>)]
    number: Option<i64>,
}

pub fn connect(url: &str) -> DbConnection {
    DbConnection::establish(url).unwrap_or_else(|error| panic!("no connection to {url}: {error}"))
}

pub fn get_lock<C: NamedLockConnection<Db>>(conn: &mut C, name: &str, timeout: Duration) -> QueryResult<bool> {
    let query = format!("SELECT GET_LOCK(?, {}) AS number", timeout.as_secs());
    Ok(sql_query(query).bind::<Text, _>(name).get_result::<Number>(conn)?.number == Some(1))
}

pub fn release_lock<C: NamedLockConnection<Db>>(conn: &mut C, name: &str) -> QueryResult<bool> {
    let query = sql_query("SELECT RELEASE_LOCK(?) AS number").bind::<Text, _>(name);
    Ok(query.get_result::<Number>(conn)?.number == Some(1))
}

/// Returns the id of the session that holds the lock.
pub fn holder<C: NamedLockConnection<Db>>(conn: &mut C, name: &str) -> QueryResult<Option<u64>> {
    let query = sql_query("SELECT CAST(IS_USED_LOCK(?) AS SIGNED) AS number").bind::<Text, _>(name);
    Ok(query.get_result::<Number>(conn)?.number.map(|id| id as u64))
}
