//! Tests closures that leave table locks or result sets in their session. The section must still free its named lock,
//! and it does not remove the table locks.

use std::assert_matches;

use diesel::{connection::SimpleConnection, prelude::*, r2d2::Pool, sql_query};
use diesel_named_lock::{NamedLockError, NamedLockExt, pool::CleanSessions};

use testkit::common::*;

/// Returns whether another session can write to the table.
fn is_writable(table: &str) -> bool {
    let mut other = connect();
    other.batch_execute("SET lock_wait_timeout = 1").unwrap();
    other.batch_execute(&format!("INSERT INTO {table} VALUES (1)")).is_ok()
}

#[test]
fn locked_tables_stay_in_a_pooled_session_until_its_next_transaction() {
    let (name, table) = (unique_name("locked"), unique_name("locked"));
    connect().batch_execute(&format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).unwrap();
    let pool = Pool::builder().max_size(1).build(CleanSessions::new(Manager::new(server().url()))).unwrap();
    let outcome: Result<(), NamedLockError> = pool
        .get()
        .unwrap()
        .with_named_lock(&name, AMPLE_TIME, |conn| Ok(conn.batch_execute(&format!("LOCK TABLES {table} READ"))?));
    outcome.unwrap();
    assert_free(&name);
    assert!(!is_writable(&table), "the session in the pool has it locked");
    pool.get().unwrap().transaction(|_| QueryResult::Ok(())).unwrap();
    assert!(is_writable(&table));
}

#[test]
fn a_section_that_calls_a_procedure_with_result_sets_succeeds() {
    let procedure = unique_name("procedure");
    let body = "BEGIN SELECT 1 AS number; SELECT 2 AS number; END";
    connect().batch_execute(&format!("CREATE PROCEDURE {procedure}() {body}")).unwrap();
    let (mut conn, name) = (connect(), unique_name("call"));
    let outcome: Result<_, NamedLockError> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        conn.batch_execute(&format!("CALL {procedure}()"))?;
        Ok(number(conn, "SELECT 7 AS number"))
    });
    assert_eq!(outcome.unwrap(), Some(7));
    assert_free(&name);
    assert_eq!(number(&mut conn, "SELECT 8 AS number"), Some(8));
}

/// libmariadb reads a procedure's remaining result sets, but libmysqlclient does not, and then refuses all further
/// statements on the connection. The section may therefore end as either `Ok` or `Lost`.
#[test]
fn the_lock_is_freed_even_if_execute_leaves_result_sets_unread() {
    let procedure = unique_name("procedure");
    connect().batch_execute(&format!("CREATE PROCEDURE {procedure}() SELECT 1 AS number")).unwrap();
    let (mut conn, name) = (connect(), unique_name("call"));
    let outcome: Result<_, NamedLockError> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        Ok(sql_query(format!("CALL {procedure}()")).execute(conn).map(drop)?)
    });
    assert_matches!(outcome, Ok(()) | Err(NamedLockError::Lost { .. }));
    drop(conn);
    assert_free_soon(&name);
}
