//! Tests how many round trips a section takes. The tests read the server's statement counters and measure no times.

use std::{assert_matches, collections::BTreeMap, time::Duration};

use diesel::{prelude::*, sql_query, sql_types::Text};
use diesel_named_lock::{NamedLockError, NamedLockExt};

use test_server::Server;
use testkit::{backend::DbConnection, common::*, round_trips::warm_up};

#[derive(QueryableByName)]
struct Counter {
    #[diesel(sql_type = Text, column_name = Variable_name)]
    name: String,
    #[diesel(sql_type = Text, column_name = Value)]
    value: String,
}

/// Reads the server's statement counters for the session of `conn`.
pub fn counters(conn: &mut DbConnection) -> BTreeMap<String, i64> {
    let query = "SHOW SESSION STATUS WHERE Variable_name IN \
                 ('Com_stmt_prepare', 'Com_stmt_execute', 'Com_stmt_close', 'Com_select', 'Com_kill', 'Questions')";
    let rows: Vec<Counter> = sql_query(query).load(conn).unwrap();
    assert_eq!(rows.len(), 6);
    rows.into_iter().map(|row| (row.name, row.value.parse().unwrap())).collect()
}

/// Returns how much `work` adds to each statement counter, excluding the queries that read the counters.
fn increments(conn: &mut DbConnection, work: impl Fn(&mut DbConnection)) -> BTreeMap<String, i64> {
    let difference = |conn: &mut DbConnection, work: &dyn Fn(&mut DbConnection)| {
        let before = counters(conn);
        work(conn);
        let after = counters(conn);
        after.into_iter().map(|(name, value)| (name.clone(), value - before[&name])).collect::<BTreeMap<_, _>>()
    };
    let overhead = difference(conn, &|_| ());
    difference(conn, &work).into_iter().map(|(name, value)| (name.clone(), value - overhead[&name])).collect()
}

#[track_caller]
fn assert_two_round_trips(increments: &BTreeMap<String, i64>) {
    for (name, expected) in [
        ("Com_stmt_prepare", 0),
        ("Com_stmt_execute", 2),
        ("Com_stmt_close", 0),
        ("Com_select", 2),
        ("Com_kill", 0),
        ("Questions", 2),
    ] {
        assert_eq!(increments[name], expected, "{name} in {increments:?}");
    }
}

#[test]
fn a_section_on_a_warm_connection_takes_two_round_trips_and_no_prepare() {
    let (mut conn, name) = (connect(), unique_name("cost"));
    let section = |conn: &mut DbConnection| {
        conn.with_named_lock(&name, AMPLE_TIME, |_| Ok::<_, NamedLockError>(())).unwrap();
    };
    warm_up(|| section(&mut conn));
    assert_two_round_trips(&increments(&mut conn, section));
}

/// Whole-second timeouts and fractional timeouts use different statements, so the test first prepares one of each.
#[test]
fn different_names_and_timeouts_reuse_the_prepared_statements() {
    let mut conn = connect();
    let run = |conn: &mut DbConnection, timeout| {
        let name = unique_name("cost_shared");
        conn.with_named_lock(&name, timeout, |_| Ok::<_, NamedLockError>(())).unwrap();
    };
    warm_up(|| run(&mut conn, Duration::from_secs(1)));
    run(&mut conn, Duration::from_millis(1));
    for timeout in [Duration::ZERO, AMPLE_TIME, Duration::from_millis(2), Duration::from_millis(1500), Duration::MAX] {
        assert_two_round_trips(&increments(&mut conn, |conn| run(conn, timeout)));
    }
}

/// On MySQL, an expired fractional timeout makes the acquire statement fail. That failure must not clear the statement
/// cache.
///
/// The test needs its own server. On MySQL, the query for the holder's details fails while any session runs a statement
/// with a character outside `utf8mb3`. A failure of that query does clear the cache.
#[test]
fn after_a_timeout_with_a_part_of_a_second_a_section_still_takes_two_round_trips() {
    let server = Server::start(server().product()).expect("a server");
    let connect = || DbConnection::establish(server.url()).expect("a connection");
    let (mut conn, mut elsewhere, name) = (connect(), connect(), unique_name("cost_after"));
    let run = |conn: &mut DbConnection, name: &str| {
        conn.with_named_lock(name, Duration::from_millis(100), |_| Ok::<_, NamedLockError>(()))
    };
    assert_eq!(get_lock(&mut elsewhere, &name, 0), Some(1));
    warm_up(|| run(&mut conn, &unique_name("cost_warm")).unwrap());
    for _ in 0..2 {
        let timeout = run(&mut conn, &name);
        assert_matches!(timeout, Err(NamedLockError::Timeout { .. }));
        assert_two_round_trips(&increments(&mut conn, |conn| run(conn, &unique_name("cost_free")).unwrap()));
    }
}

/// Diesel's transaction takes six round trips even without a lock. The lock adds the other two.
#[test]
fn a_section_with_a_transaction_takes_eight_round_trips() {
    let (mut conn, name) = (connect(), unique_name("cost_transaction"));
    let section = |conn: &mut DbConnection| {
        conn.with_named_lock_transaction(&name, AMPLE_TIME, |_| Ok::<_, NamedLockError>(())).unwrap();
    };
    warm_up(|| section(&mut conn));
    let [alone, locked] = [
        increments(&mut conn, |conn| conn.transaction(|_| QueryResult::Ok(())).unwrap()),
        increments(&mut conn, section),
    ];
    assert_eq!((alone["Questions"], locked["Questions"]), (6, 8), "{locked:?}");
}

#[test]
fn trying_a_busy_lock_takes_one_round_trip() {
    let (mut conn, name) = (connect(), unique_name("cost_try"));
    let elsewhere = hold_elsewhere(&name);
    let try_it = |conn: &mut DbConnection| {
        let busy = conn.try_with_named_lock(&name, |_| Ok::<_, NamedLockError>(())).unwrap();
        assert_eq!(busy, None);
    };
    warm_up(|| try_it(&mut conn));
    let increments = increments(&mut conn, try_it);
    assert_eq!((increments["Questions"], increments["Com_stmt_prepare"]), (1, 0), "{increments:?}");
    drop(elsewhere);
}
