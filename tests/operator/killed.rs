//! Tests that an operator's query returns either the correct result or an error when `KILL QUERY` interrupts it.
//!
//! For some interrupted queries, servers return an empty result instead of an error. For example, an interrupted
//! `EXISTS` subquery evaluates to false.

use std::{
    assert_matches,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use diesel::connection::SimpleConnection;
use diesel_named_lock::{
    LockName,
    operator::{OperatorError, named_locks, server_report},
};

use testkit::{
    backend::DbConnection,
    clusters::{connect_to, start},
    common::*,
    hooks::Interruptions,
};

use crate::fixture::*;

/// The minimum time for which each test repeats its query.
const MIN_DURATION: Duration = Duration::from_secs(3);

/// Calls `query` repeatedly while `killer` keeps sending `KILL QUERY` to the session of `conn`. `query` returns whether
/// it succeeded, and at least one call must succeed.
fn repeat_under_kill_query(
    conn: &mut DbConnection,
    mut killer: DbConnection,
    mut query: impl FnMut(&mut DbConnection) -> bool,
) {
    let (is_done, own) = (AtomicBool::new(false), id(conn));
    let interruptions = Interruptions::on(conn);
    let (start, mut responded) = (Instant::now(), false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                killer.batch_execute(&format!("KILL QUERY {own}")).expect("a session to interrupt");
                // Pause for a random time, so that some queries succeed and each statement is interrupted at some
                // point. The pauses grow, because queries take longer on a busy machine.
                thread::sleep(Duration::from_micros(fastrand::u64(..1000 << start.elapsed().as_secs().min(10))));
            }
        });
        let _stop_killer = scopeguard::guard((), |()| is_done.store(true, Ordering::Relaxed));
        while start.elapsed() < MIN_DURATION
            || (!responded && start.elapsed() < PATIENCE)
            || interruptions.should_keep_trying()
        {
            responded |= query(conn);
        }
    });
    assert!(responded, "no query ever succeeded");
    interruptions.skip_if_none();
}

#[test]
fn repeated_kill_query_never_hides_a_lock_or_makes_the_list_seem_unavailable() {
    let (name, _) = scoped("interrupted");
    let elsewhere = hold_elsewhere(name.as_str());
    assert_lists_under_kill_query(operator(), connect(), &name, elsewhere.id);
}

#[test]
fn repeated_kill_query_never_makes_the_performance_schema_seem_switched_off() {
    let server = start(&["--performance-schema-instrument=wait/lock/metadata/sql/mdl=ON"]);
    let mut conn = connect_to(&server);
    let name = LockName::new("interrupted").unwrap();
    get_lock(&mut conn, name.as_str(), 0);
    assert_lists_under_kill_query(connect_to(&server), connect_to(&server), &name, id(&mut conn));
}

#[track_caller]
fn assert_lists_under_kill_query(mut conn: DbConnection, killer: DbConnection, name: &LockName, holder: u64) {
    repeat_under_kill_query(&mut conn, killer, |conn| match named_locks(conn) {
        Ok(list) => {
            let lock = listed_state(&list, name).expect("the lock is listed");
            assert_eq!(lock.holder.expect("its holder is listed").connection_id, holder);
            true
        }
        Err(error) => {
            assert_matches!(error, OperatorError::Database(_));
            false
        }
    });
}

#[test]
fn repeated_kill_query_never_removes_a_finding_from_the_report() {
    let mut conn = connect();
    let expected = server_report(&mut conn).unwrap();
    repeat_under_kill_query(&mut conn, connect(), |conn| {
        let report = server_report(conn);
        report.is_ok_and(|report| {
            assert_eq!(report, expected);
            true
        })
    });
}

#[test]
fn repeated_kill_query_never_makes_a_held_lock_seem_free() {
    let mut conn = connect();
    let (name, _) = scoped("interrupted");
    let elsewhere = hold_elsewhere(name.as_str());
    repeat_under_kill_query(&mut conn, connect(), |conn| {
        assert!(!name.is_free(conn).unwrap_or(false), "it is held");
        name.holder(conn).is_ok_and(|holder| {
            assert_eq!(holder.expect("a holder").connection_id, elsewhere.id);
            true
        })
    });
}
