//! Tests `fence::check`, with which a writer in the same database verifies its token.

use std::{assert_matches, sync::Barrier, thread};

use diesel::{
    connection::SimpleConnection,
    prelude::*,
    result::{DatabaseErrorKind, Error::DatabaseError},
    sql_query,
};
use diesel_named_lock::fence::{self, FenceError};

use testkit::{backend::DbConnection, common::*, round_trips::round_trips_of};

use crate::fixture::*;

/// Checks `token` in a new transaction.
fn check(conn: &mut DbConnection, name: &str, token: u64) -> Result<(), FenceError> {
    conn.transaction(|conn| fence::check(conn, name, fencing_token(token)))
}

#[test]
fn the_newest_token_passes_and_an_older_one_is_stale() {
    let (database, name) = (database_with_fences(), unique_name("checked"));
    let (mut holder, mut writer) = (database.connect(), database.connect());
    let newest = tokens(&mut holder, &[&name, &name])[1];
    check(&mut writer, &name, newest).unwrap();
    check(&mut writer, &name.to_uppercase(), newest).unwrap();
    match check(&mut writer, &name, newest - 1) {
        Err(error @ FenceError::Stale { .. }) => {
            let message = error.to_string();
            assert!(
                message.starts_with(&format!("fencing token 1 of named lock `{name}` is stale, because 2 has")),
                "{message}"
            );
        }
        other => panic!("{other:?}"),
    }
    check(&mut writer, &name, newest).unwrap();
}

#[test]
fn a_token_that_was_never_issued_is_refused() {
    let (database, name) = (database_with_fences(), unique_name("unknown"));
    let mut conn = database.connect();
    let refused = |conn: &mut _| match check(conn, &name, 7) {
        Err(FenceError::Unknown { current, .. }) => current,
        other => panic!("{other:?}"),
    };
    assert_eq!(refused(&mut conn), None);
    token(&mut conn, &name);
    assert_eq!(refused(&mut conn), Some(fencing_token(1)));
}

#[test]
fn a_check_outside_of_a_transaction_is_refused_before_any_io() {
    let (mut conn, name) = (connect(), unique_name("outside"));
    let own = id(&mut conn);
    kill(own);
    wait_until("the session to end", || !is_alive(own));
    let outcome = fence::check(&mut conn, &name, fencing_token(1));
    assert_matches!(outcome, Err(FenceError::NoTransaction { .. }));
}

#[test]
fn a_writer_with_a_stale_token_writes_nothing() {
    let (database, name) = (database_with_fences(), unique_name("late"));
    let (mut holder, mut writer) = (database.connect(), database.connect());
    holder.batch_execute("CREATE TABLE reports (id INT)").unwrap();
    let late: Result<(), FenceError> = holder.with_fenced_lock(&name, AMPLE_TIME, |holder, token| {
        let own = id(holder);
        kill(own);
        wait_until("the session to end", || !is_alive(own));
        assert_eq!(self::token(&mut database.connect(), &name), 2, "somebody else was in between");
        writer.transaction(|writer| {
            fence::check(writer, &name, token)?;
            sql_query("INSERT INTO reports VALUES (1)").execute(writer)?;
            Ok(())
        })
    });
    assert_matches!(late, Err(FenceError::Stale { .. }));
    assert_eq!(number(&mut writer, "SELECT COUNT(*) AS number FROM reports"), Some(0));
}

#[test]
fn no_newer_token_is_issued_between_a_check_and_its_commit() {
    let (database, name) = (database_with_fences(), unique_name("between"));
    let (mut next, mut writer) = (database.connect(), database.connect());
    next.batch_execute("CREATE TABLE reports (id INT)").unwrap();
    let (token, next_id) = (token(&mut next, &name), id(&mut next));
    thread::scope(|scope| {
        let written: Result<_, FenceError> = writer.transaction(|writer| {
            fence::check(writer, &name, fencing_token(token))?;
            let seen = scope.spawn(|| {
                next.with_fenced_lock(&name, AMPLE_TIME, |next, newer| {
                    Ok::<_, FenceError>((newer.get(), number(next, "SELECT COUNT(*) AS number FROM reports")))
                })
            });
            wait_until_running(next_id, "^INSERT");
            sql_query("INSERT INTO reports VALUES (1)").execute(writer)?;
            Ok(seen)
        });
        let seen = written.unwrap().join().unwrap();
        assert_eq!(seen.unwrap(), (token + 1, Some(1)), "the next holder sees what was written before it");
    });
}

#[test]
fn checks_in_opposite_orders_fail_one_transaction_with_a_deadlock_error() {
    let (database, a, b) = (database_with_fences(), unique_name("a"), unique_name("b"));
    tokens(&mut database.connect(), &[&a, &b]);
    let both = Barrier::new(2);
    let check_both = |first: &str, second: &str| -> Result<(), FenceError> {
        database.connect().transaction(|conn| {
            let checked = fence::check(conn, first, fencing_token(1));
            // An early return would leave the other thread at the barrier.
            both.wait();
            checked?;
            fence::check(conn, second, fencing_token(1))
        })
    };
    let outcomes = thread::scope(|scope| {
        let one = scope.spawn(|| check_both(&a, &b));
        let other = scope.spawn(|| check_both(&b, &a));
        [one.join().unwrap(), other.join().unwrap()]
    });
    let victims = outcomes.iter().filter(|outcome| match outcome {
        Ok(()) => false,
        Err(FenceError::Database(DatabaseError(DatabaseErrorKind::SerializationFailure, _))) => true,
        other => panic!("{other:?}"),
    });
    assert_eq!(victims.count(), 1);
}

/// To make InnoDB take gap locks, the threads insert new token rows and check names that have no row.
#[test]
fn concurrent_sections_and_checks_do_not_deadlock() {
    const ROUNDS: u32 = 60;
    let (database, name) = (database_with_fences(), unique_name("side"));
    database.connect().batch_execute("CREATE TABLE counter (n INT); INSERT INTO counter VALUES (0)").unwrap();
    let both = &|thread: u32| {
        let (mut holder, mut writer) = (database.connect(), database.connect());
        for round in 0..ROUNDS {
            let missing = check(&mut writer, &format!("{name}_{round}_{thread}"), 1);
            assert_matches!(missing, Err(FenceError::Unknown { current: None, .. }));
            let section: Result<_, FenceError> =
                holder.with_fenced_lock(format!("{name}_{}", round / 2), AMPLE_TIME, |_, token| {
                    writer.transaction(|writer| {
                        fence::check(writer, format!("{name}_{}", round / 2), token)?;
                        Ok(sql_query("UPDATE counter SET n = n + 1").execute(writer)?)
                    })
                });
            section.unwrap();
        }
    };
    thread::scope(|scope| (0..4).for_each(|thread| drop(scope.spawn(move || both(thread)))));
    let count = number(&mut database.connect(), "SELECT CAST(n AS SIGNED) AS number FROM counter");
    assert_eq!(count, Some(4 * i64::from(ROUNDS)));
}

#[test]
fn a_check_works_within_a_test_transaction() {
    let (database, name) = (database_with_fences(), unique_name("test_transaction"));
    let mut conn = database.connect();
    conn.begin_test_transaction().unwrap();
    let token = token(&mut conn, &name);
    check(&mut conn, &name, token).unwrap();
}

#[test]
fn a_check_that_passes_prepares_and_executes_one_statement() {
    let (database, name) = (database_with_fences(), unique_name("cost"));
    let mut conn = database.connect();
    let token = fencing_token(token(&mut conn, &name));
    begin(&mut conn).unwrap();
    assert_eq!(round_trips_of(&mut conn, |conn| fence::check(conn, &name, token).unwrap()), (1, 1));
}
