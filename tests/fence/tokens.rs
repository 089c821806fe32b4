//! Tests which tokens `next_token` issues, and how many round trips it takes.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use diesel::{prelude::*, sql_query, sql_types::Text};
use diesel_named_lock::{NamedLockError, fence::FenceError};

use testkit::{backend::DbConnection, common::*, round_trips::warm_up};

use crate::fixture::*;

#[test]
fn tokens_start_at_one_and_increase_by_one_with_each_section() {
    let (database, name) = (database_with_fences(), unique_name("stock"));
    let pool = database.pool_of_one();
    assert_eq!(tokens(&mut pool.get().unwrap(), &[&name, &name, &name]), [1, 2, 3]);
    assert_eq!(token(&mut database.connect(), &name), 4, "on another connection");
    assert_healthy(&pool, &name);
}

#[test]
fn each_lock_has_its_own_tokens() {
    let (database, plain) = (database_with_fences(), unique_name("e"));
    // Both MySQL and MariaDB treat these names as different locks. The last name has the maximum length, both in
    // characters and in bytes.
    let names = [plain.clone(), format!("{plain} "), plain.replace('e', "é"), format!("{plain}\\"), "€".repeat(64)];
    let mut conn = database.connect();
    for expected in 1..=2 {
        for name in &names {
            assert_eq!(token(&mut conn, name), expected, "{name:?}");
        }
    }
}

/// MySQL treats names that differ only in letter case as the same lock.
#[test]
fn names_that_differ_in_letter_case_share_their_tokens() {
    let (database, lower) = (database_with_fences(), unique_name("straße"));
    let mut conn = database.connect();
    let mixed = lower.replace("straß", "sTrAß");
    assert_eq!(tokens(&mut conn, &[&lower, &mixed, &lower]), [1, 2, 3]);
}

#[test]
fn the_token_is_committed_before_the_work_begins() {
    let (database, name) = (database_with_fences(), unique_name("committed"));
    let outcome: Result<_, FenceError> = database.connect().with_fenced_lock(&name, AMPLE_TIME, |_, token| {
        let seen = number(&mut database.connect(), "SELECT CAST(token AS SIGNED) AS number FROM named_lock_fences");
        assert_eq!(seen, Some(token.get() as i64));
        Ok(())
    });
    outcome.unwrap();
}

#[test]
fn a_token_is_not_reused_after_an_error_a_rollback_or_a_panic() {
    let (database, name) = (database_with_fences(), unique_name("spent"));
    let mut conn = database.connect();
    let failed: Result<(), FenceError> =
        conn.with_fenced_lock(&name, AMPLE_TIME, |_, _| Err(diesel::result::Error::NotFound.into()));
    assert_matches!(failed, Err(FenceError::Database(_)));
    let rolled_back: Result<(), diesel::result::Error> = conn.with_fenced_lock(&name, AMPLE_TIME, |conn, _| {
        conn.transaction(|_| Err(diesel::result::Error::RollbackTransaction))
    });
    assert_eq!(rolled_back, Err(diesel::result::Error::RollbackTransaction));
    let left_open: Result<(), FenceError> = conn.with_fenced_lock(&name, AMPLE_TIME, |conn, _| Ok(begin(conn)?));
    assert_matches!(left_open, Err(FenceError::Lock(NamedLockError::TransactionLeftOpen { .. })));
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        conn.with_fenced_lock(&name, AMPLE_TIME, |_, _| -> Result<(), FenceError> { panic_on_purpose() })
    }));
    assert!(panicked.is_err());
    assert_eq!(token(&mut conn, &name), 5);
    assert_free(&name);
}

#[test]
fn a_section_whose_session_was_killed_is_lost_and_its_token_is_not_reused() {
    let (database, name) = (database_with_fences(), unique_name("killed"));
    let pool = database.pool_of_one();
    let mut conn = pool.get().unwrap();
    let own = id(&mut conn);
    let late: Result<(), FenceError> = conn.with_fenced_lock(&name, AMPLE_TIME, |_, token| {
        kill(own);
        wait_until("the session to end", || holder(&name).is_none());
        assert_eq!((token.get(), self::token(&mut database.connect(), &name)), (1, 2), "somebody else was in between");
        Ok(())
    });
    assert_matches!(late, Err(FenceError::Lock(NamedLockError::Lost { .. })));
    drop(conn);
    assert_eq!(token(&mut pool.get().unwrap(), &name), 3);
}

#[test]
fn a_section_that_does_not_get_the_lock_uses_no_token() {
    let (database, name) = (database_with_fences(), unique_name("busy"));
    let elsewhere = hold_elsewhere(&name);
    let mut conn = database.connect();
    let busy: Result<(), FenceError> = conn.with_fenced_lock(&name, Duration::ZERO, |_, _| unreachable!("it is held"));
    assert_matches!(busy, Err(FenceError::Lock(NamedLockError::Timeout { .. })));
    drop(elsewhere);
    assert_eq!(token(&mut conn, &name), 1);
}

#[derive(QueryableByName)]
struct Counter {
    #[diesel(sql_type = Text, column_name = Value)]
    value: String,
}

/// Returns how many statements this session has executed or prepared, according to the server's counters.
fn round_trips_so_far(conn: &mut DbConnection) -> i64 {
    let query = sql_query("SHOW SESSION STATUS WHERE Variable_name IN ('Questions', 'Com_stmt_prepare')");
    let rows: Vec<Counter> = query.load(conn).unwrap();
    assert_eq!(rows.len(), 2);
    rows.iter().map(|row| row.value.parse::<i64>().unwrap()).sum()
}

#[test]
fn a_section_with_a_token_takes_seven_round_trips() {
    let (database, name) = (database_with_fences(), unique_name("cost"));
    let mut conn = database.connect();
    warm_up(|| token(&mut conn, &name));
    let first = round_trips_so_far(&mut conn);
    let second = round_trips_so_far(&mut conn);
    token(&mut conn, &name);
    assert_eq!(round_trips_so_far(&mut conn) - second - (second - first), 7);
}
