//! Tests the errors of `next_token` and `check`.

use std::assert_matches;

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{
    NamedLockError,
    fence::{self, FenceError},
};

use testkit::{backend::DbConnection, common::*};

use crate::fixture::*;

fn section_error(conn: &mut DbConnection, name: &str) -> FenceError {
    conn.with_fenced_lock(name, AMPLE_TIME, |_, _| -> Result<(), FenceError> { unreachable!("there is no token") })
        .unwrap_err()
}

#[test]
fn without_the_table_the_error_names_the_migration() {
    let (database, name) = (database(), unique_name("no_table"));
    let mut conn = database.connect();
    let section = section_error(&mut conn, &name);
    let check = conn.transaction(|conn| fence::check(conn, &name, fencing_token(1))).unwrap_err();
    for error in [section, check] {
        assert_matches!(error, FenceError::NoTable { .. });
        assert!(error.to_string().contains("on first use, run `migration::MIGRATIONS`"), "{error}");
    }
    assert_free(&name);
    conn.batch_execute(UP).unwrap();
    assert_eq!(token(&mut conn, &name), 1, "the same connection continues");
}

#[test]
fn another_failure_is_not_reported_as_a_missing_table() {
    let (database, name) = (database_with_fences(), unique_name("read_only"));
    let mut conn = database.connect();
    conn.batch_execute("SET SESSION TRANSACTION READ ONLY").unwrap();
    let error = section_error(&mut conn, &name);
    assert_matches!(error, FenceError::NoToken { .. });
    assert_free(&name);
    conn.batch_execute("SET SESSION TRANSACTION READ WRITE").unwrap();
    assert_eq!(token(&mut conn, &name), 1, "the same connection continues");
}

#[test]
fn a_lock_that_is_lost_after_the_token_was_issued_is_reported() {
    let (database, name) = (database_with_fences(), unique_name("lost"));
    let outcome = database.connect().with_fenced_lock(&name, AMPLE_TIME, |conn, _| {
        release_lock(conn, &name);
        Ok::<_, FenceError>(())
    });
    assert_matches!(outcome, Err(FenceError::Lock(NamedLockError::Lost { .. })));
}

#[test]
fn a_bad_name_is_refused_before_any_io() {
    let mut conn = connect();
    let own = id(&mut conn);
    kill(own);
    wait_until("the session to end", || !is_alive(own));
    let section = section_error(&mut conn, "");
    let check = fence::check(&mut conn, "", fencing_token(1)).unwrap_err();
    for error in [section, check] {
        assert_matches!(error, FenceError::Lock(NamedLockError::InvalidName(_)));
    }
}

#[test]
fn a_fence_error_survives_conversion_to_a_diesel_error_and_back() {
    let (database, name) = (database_with_fences(), unique_name("travels"));
    let (mut holder, mut writer) = (database.connect(), database.connect());
    tokens(&mut holder, &[&name, &name]);
    let stale: QueryResult<()> = writer.transaction(|writer| Ok(fence::check(writer, &name, fencing_token(1))?));
    assert_matches!(stale.unwrap_err().into(), FenceError::Stale { .. });
    let _elsewhere = hold_elsewhere(&name);
    let busy: QueryResult<()> = holder.with_fenced_lock(&name, std::time::Duration::ZERO, |_, _| Ok(()));
    assert_matches!(busy.unwrap_err().into(), FenceError::Lock(NamedLockError::Timeout { .. }));
}
