//! Tests `NamedLock::all_of`, which holds several locks in one section.

use std::{
    assert_matches, thread,
    time::{Duration, Instant},
};

use diesel_named_lock::{InvalidName, LockName, NamedLock, NamedLockError};
use proptest::prelude::*;

use testkit::{backend::DbConnection, common::*};

type Outcome<T> = Result<T, NamedLockError>;

fn three_names() -> [String; 3] {
    let name = unique_name("all");
    ["a", "b", "c"].map(|letter| format!("{letter}_{name}"))
}

#[test]
fn all_of_a_single_name_equals_new() {
    assert_eq!(NamedLock::all_of(["a", "a"]).unwrap(), NamedLock::new("a").unwrap());
}

#[test]
fn all_locks_are_held_in_the_closure_and_free_afterwards() {
    let (pool, names) = (pool_of_one(), three_names());
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    let outcome: Outcome<_> =
        NamedLock::all_of(&names).unwrap().run(&mut conn, |_| Ok(names.each_ref().map(|name| holder(name))));
    assert_eq!(outcome.unwrap(), [Some(own_id); 3]);
    names.iter().for_each(|name| assert_free(name));
    drop(conn);
    assert_healthy(&pool, &names[0]);
}

#[test]
fn all_of_sorts_and_deduplicates_the_names() {
    let [a, b, c] = three_names();
    let lock = NamedLock::all_of([&c, &a, &b, &a, &c]).unwrap();
    assert_eq!(lock.names().iter().map(LockName::as_str).collect::<Vec<_>>(), [&a, &b, &c]);
    assert_eq!(lock, NamedLock::all_of([a, b, c]).unwrap());
}

proptest! {
    #[test]
    fn any_two_sections_order_their_shared_names_alike(
        one in prop::collection::vec("[a-cA-C]{1,2}", 1..6),
        other in prop::collection::vec("[a-cA-C]{1,2}", 1..6),
    ) {
        let (Ok(one), Ok(other)) = (NamedLock::all_of(&one), NamedLock::all_of(&other)) else { return Ok(()) };
        // Compare lowercase names, because MySQL treats names that differ only in case as one lock.
        let folded = |lock: &NamedLock| lock.names().iter().map(|name| name.as_str().to_lowercase()).collect::<Vec<_>>();
        let (one, other) = (folded(&one), folded(&other));
        let shared = |these: &[String], those: &[String]| these.iter().filter(|n| those.contains(n)).cloned().collect::<Vec<_>>();
        prop_assert_eq!(shared(&one, &other), shared(&other, &one));
    }
}

#[test]
fn names_that_differ_only_in_letter_case_are_refused() {
    let refused = NamedLock::all_of(["stock", "Stock"]);
    assert_matches!(refused, Err(NamedLockError::InvalidName(InvalidName::DifferOnlyInCase(..))));
}

#[test]
fn the_locking_order_ignores_letter_case() {
    let lower = NamedLock::all_of(["b", "a"]).unwrap();
    let upper = NamedLock::all_of(["B", "A"]).unwrap();
    let mixed = NamedLock::all_of(["B", "a"]).unwrap();
    let folded = |lock: &NamedLock| lock.names().iter().map(|name| name.as_str().to_lowercase()).collect::<Vec<_>>();
    assert_eq!(folded(&lower), ["a", "b"]);
    assert_eq!(folded(&upper), ["a", "b"]);
    assert_eq!(folded(&mixed), ["a", "b"]);
}

/// MySQL treats the two names of each pair as one lock. If the crate treated them as different locks, two sections
/// could acquire their locks in different orders and deadlock.
#[test]
fn non_ascii_names_that_differ_only_in_letter_case_are_refused() {
    for (one, other) in [("ΟΔΟΣ", "οδοσ"), ("İX", "ix"), ("ÄÖÜ", "äöü")] {
        let refused = NamedLock::all_of([one, other]);
        assert_matches!(refused, Err(NamedLockError::InvalidName(InvalidName::DifferOnlyInCase(..))));
    }
}

#[test]
fn an_empty_list_of_names_is_refused_with_a_remedy() {
    let error = NamedLock::all_of(Vec::<String>::new()).unwrap_err();
    assert_matches!(error, NamedLockError::InvalidName(InvalidName::NoNames));
    assert!(error.to_string().contains("run the work without a lock"), "{error}");
}

#[test]
fn a_partial_acquire_is_undone_and_the_error_names_the_lock_that_was_busy() {
    let (pool, names) = (pool_of_one(), three_names());
    let elsewhere = hold_elsewhere(&names[2]);
    let mut conn = pool.get().unwrap();
    let lock = NamedLock::all_of(&names).unwrap().no_wait();
    let outcome: Outcome<()> = lock.run(&mut conn, |_| unreachable!("one is held elsewhere"));
    match outcome {
        Err(NamedLockError::Timeout { name, holder: Some(holder), .. }) => {
            assert_eq!(name.as_str(), names[2]);
            assert_eq!(holder.connection_id, elsewhere.id);
        }
        other => panic!("{other:?}"),
    }
    assert_free(&names[0]);
    assert_free(&names[1]);
    drop(conn);
    assert_healthy(&pool, &names[0]);
}

#[test]
fn all_locks_share_one_deadline() {
    let names = three_names();
    let mut first = hold_elsewhere(&names[0]);
    let _last = hold_elsewhere(&names[2]);
    let mut conn = connect();
    let own_id = id(&mut conn);
    // The wait for the first lock uses three quarters of the timeout. The timeout is long, so that the rest of the
    // section takes less than one full timeout even on a busy machine.
    let timeout = Duration::from_secs(8);
    let lock = NamedLock::all_of(&names).unwrap().timeout(timeout);
    let (waited, for_the_last) = thread::scope(|scope| {
        let outcome = scope.spawn(|| lock.section(&mut conn, |_| unreachable!("the last is held elsewhere")));
        wait_until_waiting(own_id);
        thread::sleep(timeout * 3 / 4);
        let released = Instant::now();
        assert_eq!(release_lock(&mut first.conn, &names[0]), Some(1));
        match outcome.join().unwrap() {
            Err(NamedLockError::Timeout { waited, .. }) => (waited, released.elapsed()),
            other => panic!("{other:?}"),
        }
    });
    assert!(waited >= timeout, "{waited:?}");
    assert!(for_the_last < timeout, "{for_the_last:?}: each lock had a timeout of its own");
}

#[test]
fn a_lock_that_an_outer_section_holds_is_refused_and_the_others_are_released() {
    let (mut conn, names) = (connect(), three_names());
    let outer: Outcome<_> = NamedLock::new(&names[1]).unwrap().run(&mut conn, |conn| {
        let inner: Outcome<()> = NamedLock::all_of(&names).unwrap().run(conn, |_| unreachable!("refused"));
        assert_matches!(&inner, Err(NamedLockError::AlreadyHeld { name, .. }) if name.as_str() == names[1]);
        assert_free(&names[0]);
        assert_eq!(holder(&names[1]), Some(id(conn)));
        Ok(())
    });
    outer.unwrap();
}

#[test]
fn a_re_entrant_section_acquires_and_releases_only_the_missing_locks() {
    let (mut conn, names) = (connect(), three_names());
    let outer: Outcome<_> = NamedLock::new(&names[1]).unwrap().run(&mut conn, |conn| {
        let own_id = Some(id(conn));
        let inner: Outcome<_> =
            NamedLock::all_of(&names).unwrap().reentrant().run(conn, |_| Ok(names.each_ref().map(|name| holder(name))));
        assert_eq!(inner.unwrap(), [own_id; 3]);
        assert_free(&names[0]);
        assert_eq!(holder(&names[1]), own_id);
        assert_free(&names[2]);
        Ok(())
    });
    outer.unwrap();
    assert_free(&names[1]);
}

#[test]
fn sections_over_the_same_locks_in_any_order_never_deadlock() {
    let [a, b, c] = three_names();
    let orders = [[&a, &b, &c], [&c, &b, &a], [&b, &c, &a], [&c, &a, &b]];
    thread::scope(|scope| {
        for order in orders {
            scope.spawn(move || {
                let lock = NamedLock::all_of(order).unwrap().timeout(AMPLE_TIME);
                let mut conn: DbConnection = connect();
                for _ in 0..20 {
                    let outcome: Outcome<()> = lock.run(&mut conn, |_| Ok(()));
                    outcome.unwrap();
                }
            });
        }
    });
    [a, b, c].iter().for_each(|name| assert_free(name));
}

#[test]
fn a_session_killed_in_the_closure_loses_all_locks() {
    let (pool, names) = (pool_of_one(), three_names());
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    let outcome: Outcome<()> = NamedLock::all_of(&names).unwrap().run(&mut conn, |_| {
        kill(own_id);
        wait_until("the killed session to be gone", || !is_alive(own_id));
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { source: Some(_), .. }));
    names.iter().for_each(|name| assert_free(name));
    drop(conn);
    assert_healthy(&pool, &names[0]);
}
