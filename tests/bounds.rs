//! Tests that generic code works if its trait bounds name no backend. This crate builds the file with the
//! `mariadb` feature. `tests/compat/recipes` also builds it without that feature.

use diesel::{
    dsl::sql,
    prelude::*,
    sql_types::{BigInt, Unsigned},
};
use diesel_named_lock::{NamedLockConnection, NamedLockExt};
use testkit::common::{AMPLE_TIME, connect, id, unique_name};

/// This function loads an unsigned number, which compiles only if the trait bound implies the MySQL backend.
fn by_connection<C: NamedLockConnection>(conn: &mut C) -> QueryResult<u64> {
    conn.with_named_lock(unique_name("bounds"), AMPLE_TIME, |conn| {
        sql::<Unsigned<BigInt>>("SELECT CONNECTION_ID()").get_result(conn)
    })
}

fn by_extension<C: NamedLockExt>(conn: &mut C) -> QueryResult<u64> {
    <C as NamedLockExt>::with_named_lock::<_, _, _>(conn, unique_name("bounds"), AMPLE_TIME, by_connection)
}

#[test]
fn each_bound_implies_the_other_and_the_mysql_backend() {
    let mut conn = connect();
    assert_eq!(by_extension(&mut conn), Ok(id(&mut conn)));
}
