//! Tests how many statements permits and shared locks send, using the server's own counters.

use std::time::Instant;

use diesel_named_lock::{NamedLock, permits::SharedLock};

use testkit::{
    backend::DbConnection,
    common::*,
    round_trips::{open_statements, round_trips_of, statement_counter, warm_up},
};

use crate::fixture::*;

/// Returns how many statements a section executes and prepares on a warm connection.
fn round_trips(conn: &mut DbConnection, lock: &NamedLock) -> (i64, i64) {
    warm_up(|| lock.run(conn, |_| Outcome::Ok(())).unwrap());
    round_trips_of(conn, |conn| lock.run(conn, |_| Outcome::Ok(())).unwrap())
}

#[test]
fn a_free_permit_costs_two_round_trips_and_each_further_permit_adds_one() {
    let (mut conn, name) = (connect(), unique_name("cost"));
    for count in [1, 3, 64] {
        assert_eq!(round_trips(&mut conn, &permits(&name, count).permit()), (2, 0), "{count}");
    }
    for wanted in [2, 3, 10] {
        let lock = permits(&name, 10).permits(wanted).unwrap();
        assert_eq!(round_trips(&mut conn, &lock).0, i64::from(wanted) + 1, "{wanted}");
    }
}

#[test]
fn a_shared_section_costs_two_round_trips_and_an_exclusive_one_fourteen() {
    let (mut conn, name) = (connect(), unique_name("shared_cost"));
    let lock = SharedLock::new(&*name).unwrap();
    assert_eq!(round_trips(&mut conn, &lock.shared()), (2, 0));
    assert_eq!(round_trips(&mut conn, &lock.exclusive()), (14, 0));
}

#[test]
fn a_reentrant_exclusive_section_costs_fifteen_round_trips_or_two_if_nested() {
    let (mut conn, name) = (connect(), unique_name("reentrant_cost"));
    let exclusive = SharedLock::new(&*name).unwrap().exclusive();
    let reentrant = exclusive.clone().reentrant();
    assert_eq!(round_trips(&mut conn, &reentrant), (15, 0));
    exclusive
        .run(&mut conn, |conn| {
            assert_eq!(round_trips(conn, &reentrant), (2, 0));
            Outcome::Ok(())
        })
        .unwrap();
}

/// After waiting for a second, the first waiter polls about 20 times a second. The waiters behind it block on the
/// server and send nothing.
#[test]
fn only_the_first_waiter_polls_and_at_a_bounded_rate() {
    let name = unique_name("polls");
    let holding = hold(permits(&name, 1).permit());
    let head = start_as_head(permits(&name, 1).permit().timeout(LONG), &turnstile(&name));
    let behind = start(permits(&name, 1).permit().timeout(LONG));
    wait_until_waiting(behind.id);
    let waits_since = statement_counter(behind.id);
    let first = statement_counter(head.id);
    // By the twelfth poll, the pause between polls has grown to its maximum of 50 ms.
    wait_until("the first in line to ask again and again", || statement_counter(head.id) >= first + 12);
    let (start, before) = (Instant::now(), statement_counter(head.id));
    number(&mut connect(), "SELECT SLEEP(1) AS number");
    let (after, pauses) = (statement_counter(head.id), start.elapsed().as_millis() / 50);
    // Check the upper bounds only on MySQL. MariaDB's counter also includes the statements of other sessions, such as
    // those of other tests.
    if is_mysql() {
        assert!(after - before <= pauses as i64 + 1, "{} statements in {pauses} pauses", after - before);
        assert_eq!(statement_counter(behind.id), waits_since);
    }
    holding.end().unwrap();
    head.outcome().0.unwrap();
    behind.outcome().0.unwrap();
}

/// All sessions share the server's limit on prepared statements, and each statement also takes memory there.
#[test]
fn a_connection_keeps_few_prepared_statements_for_all_numbers_of_permits_and_locks() {
    let (pool, name) = (pool_of_one(), unique_name("prepared"));
    for count in 1..=64 {
        let names = (0..count).map(|number| format!("{name}{number}"));
        let mut guard = NamedLock::all_of(names).unwrap().acquire(pool.get().unwrap()).unwrap();
        assert!(guard.still_holds().unwrap());
        let mut conn = guard.release().unwrap();
        permits(&name, 64).permits(count).unwrap().run(&mut conn, |_| Outcome::Ok(())).unwrap();
    }
    let open = open_statements(&mut pool.get().unwrap());
    assert!(open <= 40, "{open}");
}
