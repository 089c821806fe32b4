//! Follows the advice for lost tokens, a dropped table, a missing grant and the column that stores a token.

use diesel::{RunQueryDsl, connection::SimpleConnection};
use diesel_named_lock::fence::FenceError;
use testkit::{backend::DbConnection, common::*, manual::*};

use crate::fixture::*;

/// Takes a spare token for each of the locks `names`, and runs the SQL of docs/fencing.md.
fn raise_tokens(conn: &mut DbConnection, names: &[&str]) {
    tokens(conn, names);
    conn.batch_execute(&guides_code("docs/fencing.md#repairing-the-table-of-tokens", "UPDATE")).unwrap();
}

fn no_table_message(conn: &mut DbConnection, name: &str) -> String {
    let error = conn.with_fenced_lock(name, AMPLE_TIME, |_, _| Ok(())).unwrap_err();
    let FenceError::NoTable { source, .. } = &error else { panic!("{error:?}") };
    assert_short(&error.to_string().replace(&source.to_string(), ""));
    error.to_string()
}

#[test]
fn after_a_restore_the_documented_sql_raises_the_tokens_of_locks_with_and_without_a_row() {
    let (database, old, new) = (database_with_fences(), unique_name("old"), unique_name("New"));
    let mut conn = database.connect();
    token(&mut conn, &old);
    conn.batch_execute("CREATE TABLE saved AS SELECT * FROM named_lock_fences").unwrap();
    assert_eq!(tokens(&mut conn, &[&old, &old, &new, &new, &new]), [2, 3, 1, 2, 3]);
    conn.batch_execute("DELETE FROM named_lock_fences; INSERT INTO named_lock_fences SELECT * FROM saved").unwrap();
    raise_tokens(&mut conn, &[&old, &new]);
    assert_eq!(tokens(&mut conn, &[&old, &new]), [1_000_003, 1_000_002]);
}

#[test]
fn the_advice_for_a_dropped_table_keeps_the_tokens_rising() {
    let (database, name) = (database_with_fences(), unique_name("İzmir"));
    let mut conn = database.connect();
    assert_eq!(tokens(&mut conn, &[&name, &name]), [1, 2]);
    conn.batch_execute("DROP TABLE named_lock_fences").unwrap();
    let message = no_table_message(&mut conn, &name);
    assert_guide_says(&message, &["Stop all programs", "up.sql", "take a spare token", "UPDATE named_lock_fences"]);
    conn.batch_execute(UP).unwrap();
    conn.batch_execute("SET autocommit = 0").unwrap();
    raise_tokens(&mut conn, &[&name]);
    drop(conn);
    assert_eq!(token(&mut database.connect(), &name), 1_000_002);
}

#[test]
fn the_grant_that_the_error_names_is_sufficient() {
    const GRANT: &str = "SELECT, INSERT, UPDATE ON named_lock_fences";
    let (database, name) = (database_with_fences(), unique_name("denied"));
    let message = no_table_message(&mut database.connect_with_grants(&["CREATE ON other"]), &name);
    assert!(message.contains(GRANT), "{message}");
    assert_eq!(token(&mut database.connect_with_grants(&[GRANT]), &name), 1);
}

#[test]
fn with_the_guides_column_an_existing_row_accepts_a_token_and_then_refuses_an_older_one() {
    let column =
        include_str!("../../docs/fencing.md").split_once("Add a column `").unwrap().1.split('`').next().unwrap();
    let database = database_with_fences();
    let mut conn = database.connect();
    conn.batch_execute(&format!("CREATE TABLE reports AS SELECT 1 AS id; ALTER TABLE reports ADD {column}")).unwrap();
    let write = |token| format!("UPDATE reports SET token = {token} WHERE id = 1 AND token <= {token}");
    let matched = [34, 34, 33].map(|token| diesel::sql_query(write(token)).execute(&mut conn).unwrap());
    assert_eq!(matched, [1, 1, 0]);
}
