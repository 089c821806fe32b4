//! Tests how `NamedLock::all_of` batches its locks. One statement acquires or releases up to ten locks, and a busy lock
//! is waited for separately.

use std::{
    assert_matches,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use diesel::connection::SimpleConnection;
use diesel_named_lock::{LockName, NamedLock, NamedLockError};
use scopeguard::guard;
use testkit::{backend::DbConnection, common::*};

use testkit::round_trips::{round_trips_of, statement_counts, warm_up};

type Outcome<T> = Result<T, NamedLockError>;

/// Returns `count` unique names, in the order in which `all_of` acquires them.
fn names(count: usize) -> Vec<String> {
    let name = unique_name("many");
    (0..count).map(|index| format!("{index:03}_{name}")).collect()
}

fn lock(names: &[String]) -> NamedLock {
    let lock = NamedLock::all_of(names).unwrap().timeout(AMPLE_TIME);
    assert_eq!(lock.names().iter().map(LockName::as_str).collect::<Vec<_>>(), names);
    lock
}

/// The positions to test in a list of twelve locks. The locks form a batch of ten and a batch of two. The positions are
/// both ends of each batch, and the middle of the first batch.
const POSITIONS: [usize; 5] = [0, 4, 9, 10, 11];

/// Counts the locks for which the SQL expression `condition` is true in the `observer` session. The word `name` in
/// `condition` stands for each lock's name.
fn count(observer: &mut DbConnection, names: &[String], condition: &str) -> usize {
    let each: Vec<_> = names.iter().map(|name| condition.replace("name", &format!("'{name}'"))).collect();
    let query = format!(
        "SELECT CAST(0{} AS SIGNED) AS number",
        each.iter().map(|one| format!(" + ({one})")).collect::<String>()
    );
    number(observer, &query).and_then(|count| usize::try_from(count).ok()).expect("a count")
}

fn all_held_by(own_id: u64, names: &[String]) -> bool {
    count(&mut connect(), names, &format!("IS_USED_LOCK(name) <=> {own_id}")) == names.len()
}

#[track_caller]
fn assert_all_free(names: &[String]) {
    assert_eq!(count(&mut connect(), names, "IS_FREE_LOCK(name)"), names.len());
}

#[test]
fn each_batch_of_ten_locks_takes_one_round_trip_to_acquire_and_one_to_release() {
    for (count, round_trips) in [(1, 2), (2, 2), (3, 2), (9, 2), (10, 2), (11, 4), (12, 4), (20, 4), (100, 20)] {
        let (mut conn, names) = (connect(), names(count));
        let own_id = id(&mut conn);
        let section = |conn: &mut DbConnection| lock(&names).run(conn, |_| Outcome::Ok(())).unwrap();
        // If the last batch has only one lock, it uses the statements for a single lock. Those statements have one
        // variant for whole-second timeouts and one for fractional timeouts. Prepare both variants before counting.
        for timeout in [AMPLE_TIME, AMPLE_TIME + Duration::from_millis(500)] {
            warm_up(|| lock(&names[..1]).timeout(timeout).run(&mut conn, |_| Outcome::Ok(())).unwrap());
        }
        section(&mut conn);
        assert_eq!(round_trips_of(&mut conn, section), (round_trips, 0), "{count}");
        let outcome: Outcome<_> = lock(&names).run(&mut conn, |_| Ok(all_held_by(own_id, &names)));
        assert!(outcome.unwrap(), "{count}");
        assert_all_free(&names);
    }
}

#[test]
fn the_acquire_is_prepared_once_whatever_the_number_of_locks() {
    let mut conn = connect();
    let run = |conn: &mut DbConnection, count| lock(&names(count)).run(conn, |_| Outcome::Ok(())).unwrap();
    warm_up(|| run(&mut conn, 7));
    let prepared = [2, 10].map(|count| round_trips_of(&mut conn, |conn| run(conn, count)).1);
    assert_eq!(prepared, [1, 1], "the release, which is prepared for each number");
}

#[test]
fn only_the_earlier_locks_are_held_while_waiting_for_a_busy_lock() {
    // `expected` is the number of statements needed to acquire all locks. Each batch of up to ten locks takes one
    // statement, even a batch of one lock. The wait for the busy lock takes one more, and a new batch starts after that
    // lock.
    for (busy, expected) in std::iter::zip(POSITIONS, [4, 3, 3, 4, 3]) {
        let names = names(12);
        let mut elsewhere = hold_elsewhere(&names[busy]);
        let mut conn = connect();
        // A connection's first section sends more statements.
        lock(&[unique_name("first")]).run(&mut conn, |_| Outcome::Ok(())).unwrap();
        let own_id = id(&mut conn);
        let statements = thread::scope(|scope| {
            let section = scope.spawn(|| {
                let baseline = [statement_counts(&mut conn).0, statement_counts(&mut conn).0];
                // The number of statements depends on whether the remaining timeout is a whole number of seconds.
                // Adding 999 ms keeps the remaining timeout fractional, unless the first response takes almost a
                // second.
                let lock = lock(&names).timeout(AMPLE_TIME + Duration::from_millis(999));
                let outcome: Outcome<_> = lock.run(&mut conn, |conn| Ok(statement_counts(conn).0));
                outcome.unwrap() - baseline[1] - (baseline[1] - baseline[0])
            });
            wait_until_waiting(own_id);
            assert!(all_held_by(own_id, &names[..busy]), "{busy}: those before it");
            assert_all_free(&names[busy + 1..]);
            assert_eq!(release_lock(&mut elsewhere.conn, &names[busy]), Some(1));
            section.join().unwrap()
        });
        // On MySQL, a wait with a fractional timeout takes one more statement.
        let extra_statement = i64::from(is_mysql());
        assert_eq!(statements - extra_statement, expected, "{busy}");
        assert_all_free(&names);
    }
}

#[test]
fn a_timeout_names_the_busy_lock_and_releases_the_others() {
    for (busy, timeout) in
        POSITIONS.iter().flat_map(|busy| [0, 1, 1000].map(|millis| (*busy, Duration::from_millis(millis))))
    {
        let names = names(12);
        let elsewhere = hold_elsewhere(&names[busy]);
        let mut conn = connect();
        let (own_id, start) = (id(&mut conn), Instant::now());
        match lock(&names).timeout(timeout).run(&mut conn, |_| -> Outcome<()> { unreachable!("one is busy") }) {
            Err(NamedLockError::Timeout { name, holder: Some(holder), waited, .. }) => {
                assert_eq!((name.as_str(), holder.connection_id.get()), (&*names[busy], elsewhere.id));
                assert!(waited >= timeout && start.elapsed() >= timeout, "{busy}: {waited:?}");
            }
            other => panic!("{busy}: {other:?}"),
        }
        assert_all_free(&names[..busy]);
        assert_all_free(&names[busy + 1..]);
        assert!(is_alive(own_id));
    }
}

#[test]
fn an_already_held_lock_is_refused_and_stays_held_once_and_the_others_are_released() {
    for held in POSITIONS {
        let (mut conn, names) = (connect(), names(12));
        assert_eq!(get_lock(&mut conn, &names[held], 0), Some(1));
        match lock(&names).run(&mut conn, |_| -> Outcome<()> { unreachable!("refused") }) {
            Err(NamedLockError::AlreadyHeld { name, connection_id: Some(session), .. }) => {
                assert_eq!((name.as_str(), session.get()), (&*names[held], id(&mut conn)));
            }
            other => panic!("{held}: {other:?}"),
        }
        assert_eq!(holder(&names[held]), Some(id(&mut conn)));
        assert_eq!(release_lock(&mut conn, &names[held]), Some(1));
        assert_all_free(&names);
    }
}

#[test]
fn a_re_entrant_section_acquires_and_releases_only_the_missing_locks() {
    for held in POSITIONS {
        let (mut conn, names) = (connect(), names(12));
        let own_id = id(&mut conn);
        let outer: Outcome<()> = NamedLock::new(&names[held]).unwrap().run(&mut conn, |conn| {
            let inner = lock(&names).reentrant().run(conn, |_| Outcome::Ok(all_held_by(own_id, &names)));
            assert!(inner?, "{held}");
            assert_eq!(holder(&names[held]), Some(own_id));
            assert_all_free(&names[..held]);
            assert_all_free(&names[held + 1..]);
            Ok(())
        });
        outer.unwrap();
        assert_all_free(&names);
    }
}

#[test]
fn the_lost_error_names_the_lock_that_the_closure_released() {
    for lost in POSITIONS {
        let (mut conn, names) = (connect(), names(12));
        let own_id = id(&mut conn);
        let outcome: Outcome<()> = lock(&names).run(&mut conn, |conn| {
            assert_eq!(release_lock(conn, &names[lost]), Some(1));
            Ok(())
        });
        match outcome {
            Err(NamedLockError::Lost { name, connection_id, source: None, .. }) => {
                assert_eq!((name.as_str(), connection_id.get()), (&*names[lost], own_id));
            }
            other => panic!("{lost}: {other:?}"),
        }
        assert_all_free(&names);
        assert!(is_alive(own_id));
    }
}

#[test]
fn a_lock_taken_over_by_another_session_is_reported_lost_and_not_released() {
    let (mut conn, mut other, names) = (connect(), connect(), names(12));
    let outcome: Outcome<()> = lock(&names).run(&mut conn, |conn| {
        assert_eq!(release_lock(conn, &names[4]), Some(1));
        assert_eq!(get_lock(&mut other, &names[4], 0), Some(1));
        Ok(())
    });
    assert_matches!(&outcome, Err(NamedLockError::Lost { name, .. }) if name.as_str() == names[4]);
    assert_eq!(holder(&names[4]), Some(id(&mut other)));
}

#[test]
fn locks_that_the_closure_acquired_again_are_fully_released() {
    let (mut conn, names) = (connect(), names(12));
    let outcome: Outcome<()> = lock(&names).run(&mut conn, |conn| {
        for position in POSITIONS {
            assert_eq!((get_lock(conn, &names[position], 0), get_lock(conn, &names[position], 0)), (Some(1), Some(1)));
        }
        Ok(())
    });
    outcome.unwrap();
    assert_all_free(&names);
}

#[test]
fn a_session_with_a_pseudo_thread_id_is_refused_and_gains_no_lock() {
    for held in [None, Some(0), Some(4), Some(11)] {
        let (mut conn, names) = (connect(), names(12));
        let own_id = id(&mut conn);
        held.into_iter().for_each(|held| assert_eq!(get_lock(&mut conn, &names[held], 0), Some(1)));
        conn.batch_execute("SET SESSION pseudo_thread_id = 4000000000").unwrap();
        let refused = lock(&names).run(&mut conn, |_| -> Outcome<()> { unreachable!("refused") });
        assert_matches!(refused, Err(NamedLockError::PseudoThreadId { .. }), "{held:?}");
        let still_held: Vec<_> = (0..12).filter(|position| holder(&names[*position]) == Some(own_id)).collect();
        assert_eq!(still_held, Vec::from_iter(held));
        held.into_iter().for_each(|held| assert_eq!(release_lock(&mut conn, &names[held]), Some(1)));
        assert_all_free(&names);
    }
}

#[test]
fn all_locks_are_released_even_if_the_closure_sets_a_pseudo_thread_id() {
    let (mut conn, names) = (connect(), names(12));
    let outcome: Outcome<()> = lock(&names).run(&mut conn, |conn| {
        conn.batch_execute("SET SESSION pseudo_thread_id = 4000000000")?;
        assert_eq!(get_lock(conn, &names[4], 0), Some(1));
        Ok(())
    });
    outcome.unwrap();
    assert_all_free(&names);
}

#[test]
fn an_interrupted_wait_releases_the_earlier_locks_and_keeps_the_session() {
    for busy in POSITIONS {
        let names = names(12);
        let elsewhere = hold_elsewhere(&names[busy]);
        let mut conn = connect();
        let own_id = id(&mut conn);
        let outcome = thread::scope(|scope| {
            let section =
                scope.spawn(|| lock(&names).run(&mut conn, |_| -> Outcome<()> { unreachable!("interrupted") }));
            wait_until_waiting(own_id);
            kill_query(own_id);
            section.join().unwrap()
        });
        match outcome {
            Err(NamedLockError::Interrupted { name, .. }) => assert_eq!(name.as_str(), names[busy]),
            other => panic!("{busy}: {other:?}"),
        }
        drop(elsewhere);
        names.iter().for_each(|name| assert_free_soon(name));
        assert!(is_alive(own_id));
    }
}

/// Another session sends real `KILL QUERY` statements at random moments. Whatever a section returns, it must leave no
/// lock held. If it returns `Ok`, its closure must have held all the locks.
#[test]
fn repeated_kill_query_leaves_no_lock_held() {
    let names = names(12);
    let (mut conn, mut observer) = (connect(), connect());
    let (session, stop) = (AtomicU64::new(id(&mut conn)), AtomicBool::new(false));
    let (mut ok, mut interrupted, mut killed) = (0, 0, 0);
    // On a busy machine, `KILL QUERY` may never hit a short statement. To guarantee one interruption, hold the seventh
    // lock elsewhere. The first section then acquires half of its locks and has to wait.
    let mut first_holder = Some(hold_elsewhere(&names[6]));
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut killer = connect();
            while !stop.load(Ordering::Relaxed) {
                let _ = killer.batch_execute(&format!("KILL QUERY {}", session.load(Ordering::Relaxed)));
                thread::sleep(Duration::from_micros(fastrand::u64(..300)));
            }
        });
        // Stop the killing thread even if an assertion fails, because the scope waits for it.
        let _stop_on_exit = guard((), |()| stop.store(true, Ordering::Relaxed));
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(3) || (ok == 0 && start.elapsed() < PATIENCE) {
            let own_id = session.load(Ordering::Relaxed);
            let mut held = 0;
            let outcome: Outcome<()> = lock(&names).timeout(PATIENCE).run(&mut conn, |_| {
                held = count(&mut observer, &names, &format!("IS_USED_LOCK(name) <=> {own_id}"));
                Ok(())
            });
            drop(first_holder.take());
            match outcome {
                Ok(()) => {
                    assert_eq!(held, names.len());
                    ok += 1;
                }
                Err(NamedLockError::Interrupted { .. } | NamedLockError::Lost { .. }) => interrupted += 1,
                Err(NamedLockError::Broken { .. }) => killed += 1,
                Err(other) => panic!("{other:?}"),
            }
            let all_free = || count(&mut observer, &names, "IS_FREE_LOCK(name)") == names.len();
            wait_until("all locks to be free", all_free);
            if !is_alive(own_id) {
                conn = connect();
                session.store(id(&mut conn), Ordering::Relaxed);
            }
        }
    });
    println!("{ok} were Ok, {interrupted} were interrupted, {killed} sessions were killed");
    assert!(ok > 0 && interrupted + killed > 0, "no section succeeded, or none was interrupted");
}
