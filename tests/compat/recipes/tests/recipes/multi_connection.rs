//! Tests a section with Diesel's `MultiConnection`. Its variants can belong to different databases, so the application
//! first extracts the MySQL connection.

use diesel::{Connection, MultiConnection, MysqlConnection};
use diesel_named_lock::{NamedLockError, NamedLockExt};
use testkit::common::{AMPLE_TIME, assert_free, holder, id, server, unique_name};

#[derive(MultiConnection)]
enum AnyConnection {
    Mysql(MysqlConnection),
}

#[test]
fn multi_connection_runs_a_section_on_its_mysql_variant() {
    let name = unique_name("multi");
    let AnyConnection::Mysql(conn) = &mut AnyConnection::establish(server().url()).unwrap();
    let held =
        conn.with_named_lock(&*name, AMPLE_TIME, |conn| Ok::<_, NamedLockError>(holder(&name) == Some(id(conn))));
    assert!(held.unwrap());
    assert_free(&name);
}
