//! Tests `next_token` and `check` when `KILL QUERY` interrupts their statements.

use std::{
    assert_matches,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::fence::{self, FenceError};
use testkit::{backend::DbConnection, common::*, hooks::Interruptions, interrupting::InterruptingProxy};

use crate::fixture::*;

const STATEMENTS: [&str; 3] = ["COMMIT", "INSERT INTO named_lock_fences", "LAST_INSERT_ID()"];

/// A retry may skip a token, so the test only requires that tokens increase.
#[test]
fn a_token_is_issued_although_its_statements_are_interrupted_repeatedly() {
    let (database, name) = (database_with_fences(), unique_name("interrupted"));
    let proxy = InterruptingProxy::to(&database.tcp_url());
    let mut conn = DbConnection::establish(proxy.url()).unwrap();
    // Only a session without autocommit sends a `COMMIT`.
    diesel::connection::SimpleConnection::batch_execute(&mut conn, "SET autocommit = 0").unwrap();
    let mut last = 0;
    for (statement, times) in STATEMENTS.iter().flat_map(|statement| [1, 2, 9].map(|times| (statement, times))) {
        proxy.interrupt(times, statement);
        let outcome: Result<_, FenceError> = conn.with_fenced_lock(&name, AMPLE_TIME, |_, token| {
            let seen = "SELECT CAST(token AS SIGNED) AS number FROM named_lock_fences";
            assert_eq!(number(&mut database.connect(), seen), Some(token.get() as i64), "{statement}");
            Ok(token.get())
        });
        let token = outcome.unwrap_or_else(|error| panic!("{statement} interrupted {times} times: {error}"));
        assert_eq!(proxy.interrupted(), times, "{statement}");
        assert!(token > last, "{statement} interrupted {times} times: {token} after {last}");
        last = token;
    }
}

#[test]
fn the_table_is_not_reported_as_missing_if_every_attempt_is_interrupted() {
    let (database, name) = (database_with_fences(), unique_name("interrupted_on"));
    let proxy = InterruptingProxy::to(&database.tcp_url());
    let mut conn = DbConnection::establish(proxy.url()).unwrap();
    proxy.interrupt(u32::MAX, "named_lock_fences");
    let outcome: Result<(), FenceError> = conn.with_fenced_lock(&name, AMPLE_TIME, |_, _| unreachable!("no token"));
    assert_matches!(outcome, Err(FenceError::NoToken { .. }));
    proxy.interrupt(0, "");
    assert_eq!(token(&mut conn, &name), 1, "on the same connection");
}

/// Another session locks the token's row, so that the check's `UPDATE` blocks until the test kills it.
#[test]
fn a_check_whose_statement_is_killed_is_repeated() {
    let (database, name) = (database_with_fences(), unique_name("killed_check"));
    let (mut writer, mut other) = (database.connect(), database.connect());
    let token = token(&mut writer, &name);
    let own = id(&mut writer);
    other.batch_execute("BEGIN; UPDATE named_lock_fences SET token = token").unwrap();
    let outcome: Result<(), FenceError> = thread::scope(|scope| {
        scope.spawn(move || {
            wait_until_running(own, "UPDATE named_lock_fences");
            kill_query(own);
            other.batch_execute("ROLLBACK").unwrap();
        });
        writer.transaction(|writer| fence::check(writer, &name, fencing_token(token)))
    });
    outcome.unwrap();
}

/// A check must write to the token's row, because a cluster detects conflicts between nodes only for writes. Without
/// the write, the check would not conflict with another node that issues the next token.
#[test]
fn a_check_that_is_interrupted_without_an_error_still_changes_the_row() {
    let (database, name) = (database_with_fences(), unique_name("silent_check"));
    let proxy = InterruptingProxy::to(&database.tcp_url());
    let mut conn = DbConnection::establish(proxy.url()).unwrap();
    let token = fencing_token(token(&mut conn, &name));
    proxy.interrupt_silently(2, "UPDATE named_lock_fences");
    conn.transaction(|conn| fence::check(conn, &name, token)).unwrap();
    assert_eq!(number(&mut conn, "SELECT CAST(checks AS SIGNED) AS number FROM named_lock_fences"), Some(1));
}

/// Calls `attempt` repeatedly while another thread sends `KILL QUERY` to its session. At least one call must return
/// `true`.
///
/// The loop runs twice. The hook of [`Interruptions`] shows that statements are interrupted, but the crate behaves
/// differently if the application has a hook. So the second loop tests the default configuration, which has none.
fn repeat_under_kill_query(database: &Database, mut attempt: impl FnMut(&mut DbConnection) -> bool) {
    for has_hook in [true, false] {
        let mut conn = database.connect();
        let interruptions = has_hook.then(|| Interruptions::on(&mut conn));
        let own = AtomicU64::new(id(&mut conn));
        while_queries_are_killed(&own, Duration::from_micros(100), || {
            let (start, mut done) = (Instant::now(), 0);
            while start.elapsed() < Duration::from_secs(2)
                || (done == 0 && start.elapsed() < PATIENCE)
                || interruptions.as_ref().is_some_and(Interruptions::should_keep_trying)
            {
                if attempt(&mut conn) {
                    done += 1;
                } else {
                    // Reconnect, because the session may have been killed, or Diesel may refuse to begin another
                    // transaction on it.
                    conn = database.connect();
                    if let Some(interruptions) = &interruptions {
                        interruptions.also_on(&mut conn);
                    }
                    own.store(id(&mut conn), Ordering::Relaxed);
                }
            }
            assert!(done > 0, "no attempt succeeded (with a hook: {has_hook})");
        });
        if let Some(interruptions) = interruptions {
            interruptions.skip_if_none();
        }
    }
}

/// A check must write to the token's row, because a cluster detects conflicts between nodes only for writes. Without
/// the write, the check would not conflict with another node that issues the next token.
#[test]
fn under_repeated_kill_query_every_check_that_passed_has_changed_the_row() {
    let (database, name) = (database_with_fences(), unique_name("rain"));
    let mut observer = database.connect();
    let token = fencing_token(token(&mut observer, &name));
    let mut checks = || number(&mut observer, "SELECT CAST(checks AS SIGNED) AS number FROM named_lock_fences");
    repeat_under_kill_query(&database, |writer| {
        let before = checks();
        match writer.transaction(|writer| fence::check(writer, &name, token)) {
            Ok(()) => {
                assert!(checks() > before, "a check that has changed nothing");
                true
            }
            // Diesel's `BEGIN` or `COMMIT` was interrupted.
            Err(FenceError::Database(_)) => false,
            Err(other) => panic!("{other:?}"),
        }
    });
}

#[test]
fn under_repeated_kill_query_each_token_is_newer_than_the_last() {
    let (database, name) = (database_with_fences(), unique_name("tokens_in_the_rain"));
    let mut last = 0;
    repeat_under_kill_query(&database, |conn| {
        let token: Result<u64, FenceError> = conn.with_fenced_lock(&name, AMPLE_TIME, |_, token| Ok(token.get()));
        token.is_ok_and(|token| {
            assert!(token > last, "{token} after {last}");
            last = token;
            true
        })
    });
}
