//! Tests that, however a section ends, the next thread really holds the lock and gets a clean connection.

use std::{
    assert_matches,
    sync::{
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
};

use diesel::{
    connection::{InstrumentationEvent, SimpleConnection},
    prelude::*,
    sql_query,
};
use diesel_named_lock::{LockName, NamedLockError, pool::NamedLockPool};

use testkit::{common::*, ignoring::ignoring_pool, unfinished::Unfinished};

use crate::fixture::*;

/// Runs `first` in a section while another thread is queued for the lock. Returns the section's result, and whether the
/// queued thread got the same session.
fn run_before_a_waiter<T: Send>(
    what: &str,
    first: impl FnOnce(&mut Conn, &LockName) -> T + Send,
) -> (Outcome<T>, bool) {
    let (locks, name, session) = (with_unlimited_hand_offs(1), lock_name(what), AtomicU64::new(0));
    let first = |conn: &mut Conn| {
        session.store(id(conn), Ordering::Relaxed);
        first(conn, &name)
    };
    let (outcome, mut others) = run_queued(&locks, &name, 1, first, |conn, _| {
        assert_eq!(holder(name.as_str()), Some(id(conn)), "the next one holds the lock on its own connection");
        conn.transaction(|conn| sql_query("SELECT 1").execute(conn)).expect("a working connection");
        id(conn)
    });
    let next = others.remove(0).expect("the next one is served");
    assert_free(name.as_str());
    (outcome, next == session.into_inner())
}

#[test]
fn after_a_killed_session_the_next_thread_gets_another_session() {
    let (outcome, same_session) = run_before_a_waiter("killed", |conn, _| {
        let own = id(conn);
        kill(own);
        wait_until("the killed session to be gone", || !is_alive(own));
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
    assert!(!same_session);
}

#[test]
fn after_a_release_with_raw_sql_the_next_thread_acquires_the_lock_again() {
    let (outcome, _) = run_before_a_waiter("by_hand", |conn, name| {
        assert_eq!(release_lock(conn, name.as_str()), Some(1));
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { source: None, .. }));
}

/// The extra `GET_LOCK` raises the server's count for the lock to 2, so the last section must release the lock twice.
#[test]
fn a_lock_acquired_again_with_raw_sql_is_handed_off_and_free_at_the_end() {
    let (outcome, same_session) = run_before_a_waiter("twice", |conn, name| {
        assert_eq!(get_lock(conn, name.as_str(), 0), Some(1));
    });
    assert!(outcome.is_ok(), "{outcome:?}");
    assert!(same_session);
}

#[test]
fn a_transaction_left_open_is_rolled_back_before_the_next_section() {
    let table = unique_name("left_open");
    sql_query(format!("CREATE TABLE {table} (n INT) ENGINE=InnoDB")).execute(&mut connect()).unwrap();
    let (outcome, _) = run_before_a_waiter("left_open", |conn, _| {
        begin(conn).unwrap();
        sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(conn).unwrap();
    });
    assert_matches!(outcome, Err(NamedLockError::TransactionLeftOpen { depth: Some(1), .. }));
    assert_eq!(number(&mut connect(), &format!("SELECT COUNT(*) AS number FROM {table}")), Some(0));
    sql_query(format!("DROP TABLE {table}")).execute(&mut connect()).unwrap();
}

#[test]
fn after_a_swapped_connection_the_next_thread_gets_another_session() {
    let (outcome, same_session) = run_before_a_waiter("swapped", |conn, _| **conn = connect());
    assert_matches!(outcome, Err(NamedLockError::ConnectionSwapped { .. }));
    assert!(!same_session);
}

/// Runs `first` in a section while another thread is queued for the lock. Asserts that the section panics, either in
/// `first` or afterwards, and that the queued thread gets the lock.
fn panic_before_a_waiter(what: &str, first: impl FnOnce(&mut Conn) + Send) {
    let (locks, name) = (with_unlimited_hand_offs(1), lock_name(what));
    let (entered, has_entered) = mpsc::channel();
    thread::scope(|scope| {
        let panics = || {
            locks.with_named_lock(&name, AMPLE_TIME, |conn| -> Outcome<()> {
                entered.send(()).unwrap();
                wait_until_queued(&locks, &name, 1);
                first(conn);
                Ok(())
            })
        };
        let panics = scope.spawn(panics);
        has_entered.recv_timeout(AMPLE_TIME).expect("the first one gets in");
        let next = scope.spawn(|| locks.with_named_lock(&name, AMPLE_TIME, |conn| Outcome::Ok(id(conn))));
        assert_eq!(panics.join().unwrap_err().downcast_ref(), Some(&"on purpose"));
        let session = next.join().unwrap().unwrap();
        assert!(is_alive(session));
    });
    assert_free(name.as_str());
}

#[test]
fn after_a_panic_in_the_closure_the_next_thread_gets_the_lock() {
    panic_before_a_waiter("panic", |_| panic_on_purpose());
}

#[test]
fn a_raw_transaction_open_at_a_panic_is_not_committed_by_the_next_user_of_the_pool() {
    let (locks, name, table) = (with_unlimited_hand_offs(1), lock_name("raw_panic"), unique_name("raw_panic"));
    connect().batch_execute(&format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).unwrap();
    let section = || {
        locks.with_named_lock(&name, AMPLE_TIME, |conn| -> Outcome<()> {
            conn.batch_execute("BEGIN")?;
            sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(conn)?;
            panic_on_purpose()
        })
    };
    assert!(thread::scope(|scope| scope.spawn(section).join()).is_err());
    assert_free(name.as_str());
    locks.pool().get().unwrap().transaction(|conn| sql_query("DO 0").execute(conn)).unwrap();
    assert_eq!(number(&mut connect(), &format!("SELECT COUNT(*) AS number FROM {table}")), Some(0));
}

/// Inside an XA transaction, MariaDB refuses the `ROLLBACK` with which the crate normally ends a session. The pool
/// ignores the mark as broken, so it does not close the connection either.
#[test]
fn after_a_panic_inside_an_xa_transaction_the_session_ends() {
    let (locks, name) = (NamedLockPool::new(ignoring_pool(server().url())), unique_name("xa_panic"));
    let (table, session) = (Unfinished::on(server()), id(&mut locks.pool().get().unwrap()));
    let section = || {
        locks.with_named_lock(&*name, AMPLE_TIME, |conn| -> Outcome<()> {
            conn.batch_execute(&format!("XA START '{name}'; {}", table.insert()))?;
            panic_on_purpose()
        })
    };
    assert!(thread::scope(|scope| scope.spawn(section).join()).is_err());
    // Check out at once, before the crate's last resort, a `wait_timeout` of one second, could end the session.
    assert_ne!(id(&mut locks.pool().get().unwrap()), session);
    wait_until("the session to be gone", || !is_alive(session));
    assert_eq!(table.stored(), 0);
}

/// Diesel also calls the connection's `Instrumentation` hook for the query that confirms a hand-off, so a hook can
/// panic in the middle of a hand-off.
#[test]
fn after_a_hook_panics_during_the_hand_off_the_next_thread_gets_the_lock() {
    for persistent in [false, true] {
        panic_before_a_waiter("hook", |conn| {
            let mut armed = true;
            conn.set_instrumentation(move |event: InstrumentationEvent<'_>| {
                if armed && matches!(event, InstrumentationEvent::FinishQuery { .. }) {
                    armed = persistent;
                    panic_on_purpose();
                }
            });
        });
    }
}

/// `thread::panicking()` is true for the whole of a section that runs during unwinding. The pool must not conclude from
/// that alone that the section itself has panicked.
#[test]
fn after_a_section_in_a_destructor_during_a_panic_the_next_thread_holds_the_lock() {
    let (locks, name) = (with_unlimited_hand_offs(1), lock_name("destructor"));
    let (entered, has_entered) = mpsc::channel();
    thread::scope(|scope| {
        let section = || {
            locks.with_named_lock(&name, AMPLE_TIME, |_| {
                entered.send(()).unwrap();
                wait_until_queued(&locks, &name, 1);
                Outcome::Ok(())
            })
        };
        let panics = move || {
            let _in_destructor = scopeguard::guard((), |()| section().unwrap());
            panic_on_purpose();
        };
        let panics = scope.spawn(panics);
        has_entered.recv_timeout(AMPLE_TIME).expect("the first one gets in");
        let next = locks.with_named_lock(&name, AMPLE_TIME, |conn| {
            assert_eq!(holder(name.as_str()), Some(id(conn)));
            Outcome::Ok(())
        });
        next.unwrap();
        assert!(panics.join().is_err());
    });
    assert_free(name.as_str());
}

#[test]
fn an_error_of_the_closure_is_returned_and_the_lock_is_handed_off() {
    let (locks, name) = (with_unlimited_hand_offs(1), lock_name("work_error"));
    let (entered, has_entered) = mpsc::channel();
    let fails = || {
        locks.with_named_lock(&name, AMPLE_TIME, |conn| -> Outcome<()> {
            entered.send(id(conn)).unwrap();
            wait_until_queued(&locks, &name, 1);
            sql_query("SELECT nonsense").execute(conn)?;
            Ok(())
        })
    };
    thread::scope(|scope| {
        let fails = scope.spawn(fails);
        let session = has_entered.recv_timeout(AMPLE_TIME).expect("the first one gets in");
        let next = scope.spawn(|| locks.with_named_lock(&name, AMPLE_TIME, |conn| Outcome::Ok(id(conn))));
        let outcome = fails.join().unwrap();
        assert_matches!(outcome, Err(NamedLockError::Database(_)));
        assert_eq!(next.join().unwrap().unwrap(), session, "the same session");
    });
    assert_free(name.as_str());
}

#[test]
fn a_transaction_is_committed_before_the_next_section_begins() {
    let table = unique_name("committed");
    sql_query(format!("CREATE TABLE {table} (n INT) ENGINE=InnoDB")).execute(&mut connect()).unwrap();
    let (locks, name) = (NamedLockPool::new(pool(4)), lock_name("committed"));
    let count = format!("SELECT COUNT(*) AS number FROM {table}");
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                for _ in 0..5 {
                    let outcome: Outcome<()> = locks.with_named_lock_transaction(&name, PATIENCE, |conn| {
                        let seen = number(conn, &count);
                        assert_eq!(seen, number(&mut connect(), &count), "another session sees as much");
                        sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(conn)?;
                        Ok(())
                    });
                    outcome.unwrap();
                }
            });
        }
    });
    assert_eq!(number(&mut connect(), &count), Some(40));
    sql_query(format!("DROP TABLE {table}")).execute(&mut connect()).unwrap();
}
