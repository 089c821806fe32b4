//! Generic code that names no backend keeps its meaning. Built here with the feature `mariadb`, and by the recipes without it, on Diesel 2.3.

use diesel::{
    dsl::sql,
    prelude::*,
    sql_types::{BigInt, Unsigned},
};
use diesel_named_lock::{NamedLockConnection, NamedLockExt};
use testkit::world::{SOON, connect, fresh, id};

/// Loading an unsigned number compiles only if the bound implies the backend.
fn by_connection<C: NamedLockConnection>(conn: &mut C) -> QueryResult<u64> {
    conn.with_named_lock(fresh("bounds"), SOON, |conn| {
        sql::<Unsigned<BigInt>>("SELECT CONNECTION_ID()").get_result(conn)
    })
}

fn by_extension<C: NamedLockExt>(conn: &mut C) -> QueryResult<u64> {
    <C as NamedLockExt>::with_named_lock::<_, _, _>(conn, fresh("bounds"), SOON, by_connection)
}

#[test]
fn each_bound_implies_the_other_and_the_mysql_backend() {
    let mut conn = connect();
    assert_eq!(by_extension(&mut conn), Ok(id(&mut conn)));
}
