//! Tests `still_holds`, which asks the server whether the session still holds a lock.

use std::{assert_matches, sync::mpsc};

use diesel::Connection;
use diesel_named_lock::{LockName, NamedLock, NamedLockError, NamedLockExt};

use testkit::{common::*, hooks::before_each_statement, round_trips::round_trips_of};

type Outcome<T> = Result<T, NamedLockError>;

#[test]
fn still_holds_is_true_only_for_the_lock_of_a_running_section() {
    let (mut conn, name, other) = (connect(), unique_name("holds"), unique_name("holds_other"));
    let _elsewhere = hold_elsewhere(&other);
    let inside: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        let name = LockName::new(&*name)?;
        Ok([conn.still_holds(&name)?, conn.still_holds(&*other)?, conn.still_holds(unique_name("free"))?])
    });
    assert_eq!(inside.unwrap(), [true, false, false]);
    assert!(!conn.still_holds(&*name).unwrap(), "the section is over");
}

#[test]
fn still_holds_is_false_after_a_release_by_raw_sql() {
    let (mut conn, name) = (connect(), unique_name("holds_released"));
    let section = NamedLock::new(&*name).unwrap().section(&mut conn, |conn| {
        release_lock(conn, &name);
        conn.still_holds(&*name)
    });
    let section = section.unwrap();
    assert!(!section.value.unwrap());
    assert_matches!(section.error, Some(NamedLockError::Lost { .. }));
}

#[test]
fn still_holds_returns_an_error_on_a_killed_session() {
    let (mut conn, name) = (connect(), unique_name("holds_killed"));
    let own_id = id(&mut conn);
    let section = NamedLock::new(&*name).unwrap().section(&mut conn, |conn| {
        kill(own_id);
        wait_until("the killed session to be gone", || !is_alive(own_id));
        conn.still_holds(&*name)
    });
    let section = section.unwrap();
    assert_matches!(section.value, Err(NamedLockError::Database(_)));
    assert_matches!(section.error, Some(NamedLockError::Lost { .. }));
}

#[test]
fn an_invalid_name_is_refused_without_a_query() {
    let mut conn = connect();
    let own_id = id(&mut conn);
    kill(own_id);
    wait_until("the killed session to be gone", || !is_alive(own_id));
    assert_matches!(conn.still_holds(""), Err(NamedLockError::InvalidName(_)));
}

#[test]
fn still_holds_takes_one_round_trip_on_a_warm_connection() {
    let (mut conn, name) = (connect(), LockName::new(unique_name("holds_cost")).unwrap());
    conn.still_holds(&name).unwrap();
    assert_eq!(round_trips_of(&mut conn, |conn| assert!(!conn.still_holds(&name).unwrap())), (1, 0));
}

#[test]
fn a_guard_checks_several_locks_with_one_statement() {
    let mut guard = NamedLock::all_of(["a", "b", "c"].map(unique_name)).unwrap().acquire(connect()).unwrap();
    let (sent, statements) = mpsc::channel();
    guard.set_instrumentation(before_each_statement(move |_| sent.send(()).unwrap()));
    assert!(guard.still_holds().unwrap());
    assert_eq!(statements.try_iter().count(), 1);
    guard.release().unwrap();
}
