//! Tests that generic code still works if its trait bounds name no backend. This crate builds the file with the
//! `mariadb` feature. `tests/compat/recipes` also builds it, on Diesel 2.3 and without that feature.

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

#[expect(deprecated)]
fn by_old_name<C: diesel_named_lock::MysqlSession>(conn: &mut C) -> QueryResult<u64> {
    by_extension(conn)
}

#[expect(deprecated)]
fn by_old_fence_trait<C: diesel_named_lock::FenceExt>(conn: &mut C) -> QueryResult<u64> {
    by_connection(conn)
}

fn by_each_old_name<C: NamedLockExt>(conn: &mut C) -> [QueryResult<u64>; 2] {
    [by_old_name(conn), by_old_fence_trait(conn)]
}

#[test]
fn each_bound_implies_the_others_and_the_mysql_backend() {
    let mut conn = connect();
    assert_eq!(by_extension(&mut conn), Ok(id(&mut conn)));
    assert_eq!(by_each_old_name(&mut conn), [(); 2].map(|()| Ok(id(&mut conn))));
}
