//! Tests how many sections can hold permits at once, and when a permit becomes free again.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Duration,
};

use diesel::connection::SimpleConnection;
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt, permits::SharedLock};

use testkit::{backend::DbConnection, common::*};

use crate::fixture::*;

#[test]
fn as_many_sections_as_there_are_permits_run_at_once_and_no_more() {
    const COUNT: u32 = 3;
    let name = unique_name("at_once");
    let (running, most, runs) = (AtomicU32::new(0), AtomicU32::new(0), AtomicU32::new(0));
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let (mut conn, permit) = (connect(), permits(&name, COUNT).permit().timeout(LONG));
                for _ in 0..12 {
                    let outcome: Outcome<()> = permit.run(&mut conn, |_| {
                        let now = running.fetch_add(1, Ordering::SeqCst) + 1;
                        most.fetch_max(now, Ordering::SeqCst);
                        wait_until("as many as there are permits", || most.load(Ordering::SeqCst) >= COUNT);
                        thread::sleep(Duration::from_millis(3));
                        running.fetch_sub(1, Ordering::SeqCst);
                        runs.fetch_add(1, Ordering::SeqCst);
                        Ok(())
                    });
                    outcome.unwrap();
                }
            });
        }
    });
    assert_eq!((runs.into_inner(), most.into_inner()), (96, COUNT));
    assert_all_free(&name, COUNT);
}

#[test]
fn a_section_gets_the_first_free_permit_and_releases_the_turnstile() {
    let name = unique_name("first_free");
    let permit = || permits(&name, 3).permit();
    let (one, two) = (hold(permit()), hold(permit()));
    assert_eq!([1, 2, 3].map(|number| holder(&slot(&name, number))), [Some(one.id), Some(two.id), None]);
    assert_eq!(holder(&turnstile(&name)), None);
    one.end().unwrap();
    let three = hold(permit());
    assert_eq!(holder(&slot(&name, 1)), Some(three.id));
    two.end().unwrap();
    three.end().unwrap();
    assert_all_free(&name, 3);
}

#[test]
fn a_permit_is_free_after_an_error_an_open_transaction_or_a_panic() {
    let (pool, name) = (pool_of_one(), unique_name("ways_out"));
    let permit = permits(&name, 1).permit().no_wait();
    let mut conn = pool.get().unwrap();
    let outcome: Outcome<()> = permit.run(&mut conn, |_| Err(diesel::result::Error::NotFound.into()));
    assert_matches!(outcome, Err(NamedLockError::Database(_)));
    assert_all_free(&name, 1);
    let outcome: Outcome<()> = permit.run(&mut conn, |conn| Ok(begin(conn)?));
    assert_matches!(outcome, Err(NamedLockError::TransactionLeftOpen { .. }));
    assert_all_free(&name, 1);
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        permit.run(&mut conn, |_| -> Outcome<()> { panic_on_purpose() }).unwrap();
    }));
    assert!(panicked.is_err());
    assert_all_free(&name, 1);
    drop(conn);
    assert_healthy(&pool, &slot(&name, 1));
}

#[test]
fn a_permit_whose_session_is_killed_is_free_at_once_and_its_section_is_lost() {
    let name = unique_name("killed");
    let holding = hold(permits(&name, 1).permit());
    kill(holding.id);
    assert_free_soon(&slot(&name, 1));
    let next = hold(permits(&name, 1).permit());
    match holding.end() {
        Err(NamedLockError::Lost { name: lost, .. }) => assert_eq!(lost.as_str(), slot(&name, 1)),
        other => panic!("{other:?}"),
    }
    next.end().unwrap();
}

#[test]
fn a_guard_holds_a_permit_and_reports_its_slot() {
    let name = unique_name("guard");
    let first = hold(permits(&name, 2).permit());
    let mut guard = permits(&name, 2).permit().acquire(connect()).unwrap();
    assert_eq!(guard.names()[0].as_str(), slot(&name, 2));
    assert!(guard.still_holds().unwrap());
    assert!((*guard).still_holds(&*name).unwrap());
    assert_eq!(holder(&slot(&name, 2)), Some(guard.connection_id().get()));
    guard.release().unwrap();
    first.end().unwrap();
    assert_all_free(&name, 2);
}

#[test]
fn a_permit_supports_idle_limits_reentrancy_and_transactions() {
    let (mut conn, name) = (connect(), unique_name("options"));
    let permit = permits(&name, 1).permit();
    let limited = permit.clone().idle_limit(Duration::from_secs(7));
    let timeout: Outcome<_> =
        limited.run(&mut conn, |conn| Ok(number(conn, "SELECT CAST(@@wait_timeout AS SIGNED) AS number")));
    assert_eq!(timeout.unwrap(), Some(7));
    assert_ne!(number(&mut conn, "SELECT CAST(@@wait_timeout AS SIGNED) AS number"), Some(7));
    let inner = |conn: &mut DbConnection| permit.clone().reentrant().run(conn, |_| Outcome::Ok(()));
    let outcome: Outcome<_> = permit.run(&mut conn, |conn| {
        inner(conn)?;
        Ok(holder(&slot(&name, 1)).is_some())
    });
    assert!(outcome.unwrap(), "an inner section releases nothing");
    assert_all_free(&name, 1);
    permit.run_transaction(&mut conn, |_| Outcome::Ok(())).unwrap();
}

#[test]
fn a_permit_does_not_conflict_with_a_named_lock_of_the_same_name() {
    let (mut conn, name) = (connect(), unique_name("another"));
    let outcome: Outcome<Outcome<()>> =
        permits(&name, 1).permit().run(&mut conn, |conn| Ok(NamedLock::new(&name)?.no_wait().run(conn, |_| Ok(()))));
    outcome.unwrap().unwrap();
}

#[test]
fn still_holds_accepts_the_name_of_held_permits_or_of_a_shared_lock() {
    let (mut conn, name) = (connect(), unique_name("holds"));
    let (permits, shared) = (permits(&name, 3), SharedLock::new(&name).unwrap());
    for lock in [permits.permit(), permits.permits(2).unwrap(), shared.shared(), shared.exclusive()] {
        let section = lock.section(&mut conn, |conn| {
            let holds = |conn: &mut DbConnection| {
                [&*name, lock.names()[0].as_str()].map(|name| conn.still_holds(name).unwrap())
            };
            let before = holds(conn);
            conn.batch_execute("DO RELEASE_ALL_LOCKS()").unwrap();
            (before, holds(conn))
        });
        assert_eq!(section.unwrap().value, ([true; 2], [false; 2]), "{lock:?}");
    }
    let _elsewhere = hold(permits.permit());
    let after_inner_section = permits.permit().run(&mut conn, |conn| {
        permits.permit().reentrant().run(conn, |_| Outcome::Ok(()))?;
        conn.still_holds(&name)
    });
    assert!(after_inner_section.unwrap());
    assert!(!conn.still_holds(&name).unwrap());
}
