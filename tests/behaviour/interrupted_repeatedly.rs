//! Interrupts each statement of a section several times in a row, as `KILL QUERY` would. The section must return the
//! right result, and must not kill a healthy session.

use std::{assert_matches, mem, thread, time::Duration};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};
use testkit::{
    backend::DbConnection,
    common::*,
    hooks::before_statement,
    interrupting::{ATTEMPTS, InterruptingProxy},
};

type Outcome<T> = Result<T, NamedLockError>;

const INTERRUPTION_COUNTS: [u32; 5] = [1, 2, 4, 5, 9];

/// A fixture with two lock names and a proxy that can interrupt `times` statements in a row.
struct Interrupted {
    proxy: InterruptingProxy,
    times: u32,
    name: String,
    other_name: String,
}

impl Interrupted {
    fn new(times: u32) -> Self {
        let proxy = InterruptingProxy::to(server().tcp_url());
        Self { proxy, times, name: unique_name("interrupted"), other_name: unique_name("interrupted_too") }
    }

    fn connect(&self) -> DbConnection {
        DbConnection::establish(self.proxy.url()).expect("a connection through the proxy")
    }

    /// Interrupts the next `times` statements. Returns `Ok`, so that a section's closure can end with this call.
    fn interrupt(&self) -> Outcome<()> {
        self.interrupt_at("")
    }

    fn interrupt_at(&self, sql: &str) -> Outcome<()> {
        self.proxy.interrupt(self.times, sql);
        Ok(())
    }

    fn lock(&self) -> NamedLock {
        NamedLock::new(&self.name).unwrap().timeout(AMPLE_TIME)
    }

    fn both(&self) -> NamedLock {
        NamedLock::all_of([&self.name, &self.other_name]).unwrap().timeout(AMPLE_TIME)
    }

    fn limited(&self) -> NamedLock {
        self.lock().idle_limit(Duration::from_mins(1)).reentrant()
    }
}

/// Runs `section` on a new connection for each number of interruptions. After each run, asserts that all interruptions
/// happened and that both locks are free.
fn for_each_interruption_count(place: &str, section: impl Fn(&Interrupted, &mut DbConnection)) {
    for times in INTERRUPTION_COUNTS {
        let interrupted = Interrupted::new(times);
        let mut conn = interrupted.connect();
        section(&interrupted, &mut conn);
        assert_eq!(interrupted.proxy.interrupted(), times, "{place}");
        for name in [&interrupted.name, &interrupted.other_name] {
            assert_eq!(holder(name), None, "{place}, interrupted {times} times: {name} is held");
        }
    }
}

type Section = fn(&Interrupted, &mut DbConnection) -> Outcome<()>;

/// Sections that must succeed despite the interruptions. Each label names the statement that is interrupted.
const SECTIONS: [(&str, Section); 13] = [
    ("the release", |interrupted, conn| interrupted.lock().run(conn, |_| interrupted.interrupt())),
    ("the release of several", |interrupted, conn| interrupted.both().run(conn, |_| interrupted.interrupt())),
    ("the release of a lock that the work took once more", |interrupted, conn| {
        interrupted.lock().run(conn, |conn| {
            get_lock(conn, &interrupted.name, 0);
            interrupted.interrupt()
        })
    }),
    ("a ping", |interrupted, conn| {
        interrupted.lock().run(conn, |conn| {
            interrupted.interrupt()?;
            let is_lost = conn.keep_alive_while(Duration::from_millis(1), |watch| {
                wait_until("the interrupts", || interrupted.proxy.interrupted() == interrupted.times);
                watch.is_lost()
            });
            assert!(!is_lost);
            Ok(())
        })
    }),
    ("the query whether it is still held", |interrupted, conn| {
        interrupted.lock().run(conn, |conn| {
            interrupted.interrupt()?;
            assert!(conn.still_holds(&*interrupted.name)?);
            Ok(())
        })
    }),
    ("the query before a re-entrant section", |interrupted, conn| {
        interrupted.lock().run(conn, |conn| {
            interrupted.interrupt()?;
            interrupted.lock().reentrant().run(conn, |_| Ok(()))
        })
    }),
    ("the check at the end of a re-entrant section", |interrupted, conn| {
        interrupted.lock().run(conn, |conn| interrupted.lock().reentrant().run(conn, |_| interrupted.interrupt()))
    }),
    ("asking for the timeouts", |interrupted, conn| {
        interrupted.interrupt_at("@@wait_timeout, ")?;
        interrupted.limited().run(conn, |_| Ok(()))
    }),
    ("shortening the timeouts", |interrupted, conn| {
        interrupted.interrupt_at("SET SESSION wait_timeout")?;
        interrupted.limited().run(conn, |_| Ok(()))
    }),
    ("asking for the timeouts of an inner section", |interrupted, conn| {
        interrupted.lock().run(conn, |conn| {
            interrupted.interrupt()?;
            interrupted.limited().run(conn, |_| Ok(()))
        })
    }),
    ("shortening the timeouts of an inner section", |interrupted, conn| {
        interrupted.lock().run(conn, |conn| {
            interrupted.interrupt_at("SET SESSION wait_timeout")?;
            interrupted.limited().run(conn, |_| Ok(()))
        })
    }),
    ("restoring the timeouts of an inner section", |interrupted, conn| {
        let interrupt = || interrupted.interrupt_at("SET SESSION wait_timeout");
        interrupted.lock().run(conn, |conn| interrupted.limited().run(conn, |_| interrupt()))
    }),
    ("restoring the timeouts", |interrupted, conn| {
        interrupted.limited().run(conn, |_| interrupted.interrupt_at("SET SESSION wait_timeout"))
    }),
];

#[test]
fn a_section_succeeds_and_keeps_its_session_despite_repeated_interruptions() {
    for (place, section) in SECTIONS {
        for_each_interruption_count(place, |interrupted, conn| {
            let before = (id(conn), wait_timeout(conn));
            let outcome = section(interrupted, conn);
            assert!(outcome.is_ok(), "{place}, interrupted {} times: {outcome:?}", interrupted.times);
            assert_eq!((id(conn), wait_timeout(conn)), before, "{place}, interrupted {} times", interrupted.times);
        });
    }
}

#[test]
fn a_watched_guard_keeps_its_lock_despite_repeatedly_interrupted_pings() {
    for_each_interruption_count("a ping of a guard", |interrupted, _| {
        for lock in [interrupted.lock(), interrupted.both()] {
            let guard = lock.acquire(interrupted.connect()).unwrap();
            let own_id = guard.connection_id();
            interrupted.interrupt().unwrap();
            let watched = guard.keep_alive(Duration::from_millis(1)).unwrap();
            wait_until("the interrupts", || interrupted.proxy.interrupted() == interrupted.times);
            assert!(!watched.is_lost(), "{lock:?}, interrupted {} times", interrupted.times);
            let mut conn = watched.into_guard().release().unwrap();
            assert_eq!(id(&mut conn), own_id.get());
        }
    });
}

fn wait_timeout(conn: &mut DbConnection) -> Option<i64> {
    number(conn, "SELECT CAST(@@wait_timeout AS SIGNED) AS number")
}

/// After the interruption, the crate has to find out whether the inner lock was granted. It must not simply kill the
/// session, which also holds the outer section's lock.
#[test]
fn an_interrupted_inner_acquire_does_not_affect_the_outer_section() {
    for_each_interruption_count("the acquire, and what settles it", |interrupted, conn| {
        let own_id = id(conn);
        let outer: Outcome<_> = interrupted.lock().run(conn, |conn| {
            interrupted.interrupt()?;
            let inner: Outcome<()> =
                conn.with_named_lock(&*interrupted.other_name, AMPLE_TIME, |_| unreachable!("interrupted"));
            assert_matches!(inner, Err(NamedLockError::Interrupted { .. }), "{} times", interrupted.times);
            assert_eq!(holder(&interrupted.name), Some(own_id));
            Ok(())
        });
        assert!(outer.is_ok(), "interrupted {} times: {outer:?}", interrupted.times);
        assert_eq!(id(conn), own_id);
    });
}

/// The crate can't safely release the lock, because it can't tell whether the lock was just granted or an outer section
/// already held it. The crate kills the session instead, as docs/guarantees.md documents.
#[test]
fn an_acquire_interrupted_after_the_grant_kills_the_session_and_loses_the_outer_lock() {
    let interrupted = Interrupted::new(1);
    let mut conn = interrupted.connect();
    let Interrupted { proxy, name: outer_name, other_name: name, .. } = &interrupted;
    let own_id = id(&mut conn);
    let outer: Outcome<()> = conn.with_named_lock(outer_name, AMPLE_TIME, |conn| {
        proxy.interrupt_after("GET_LOCK");
        let inner: Outcome<()> = conn.with_named_lock(name, AMPLE_TIME, |_| unreachable!("interrupted"));
        assert_matches!(inner, Err(NamedLockError::Broken { .. }));
        Ok(())
    });
    assert_matches!(outer, Err(NamedLockError::Lost { .. }));
    assert_eq!(proxy.interrupted(), 1);
    wait_until("the session to be gone", || !is_alive(own_id));
    assert_free_soon(name);
    assert_free_soon(outer_name);
}

/// A re-entrant section checks beforehand whether the session holds the lock. It therefore knows that the grant is new,
/// and can safely release the lock.
#[test]
fn a_re_entrant_acquire_interrupted_after_the_grant_releases_the_lock_and_keeps_the_session() {
    let interrupted = Interrupted::new(1);
    let mut conn = interrupted.connect();
    let Interrupted { proxy, name: outer_name, other_name: name, .. } = &interrupted;
    let own_id = id(&mut conn);
    let outer: Outcome<()> = conn.with_named_lock(outer_name, AMPLE_TIME, |conn| {
        let lock = NamedLock::new(name)?.reentrant().timeout(AMPLE_TIME);
        for is_held_elsewhere in [false, true] {
            let elsewhere = is_held_elsewhere.then(|| hold_elsewhere(name));
            proxy.interrupt_after("GET_LOCK");
            let inner: Outcome<()> = thread::scope(|scope| {
                scope.spawn(|| {
                    elsewhere.iter().for_each(|_| wait_until_waiting(own_id));
                    drop(elsewhere);
                });
                lock.run(conn, |_| unreachable!("interrupted"))
            });
            assert_matches!(inner, Err(NamedLockError::Interrupted { .. }));
            assert_eq!((proxy.interrupted(), holder(name), holder(outer_name)), (1, None, Some(own_id)));
        }
        lock.run(conn, |_| Ok(()))
    });
    assert!(outer.is_ok(), "{outer:?}");
    assert_eq!(id(&mut conn), own_id);
}

/// When the crate retries the release, it finds the lock free. The crate can't tell whether its first attempt released
/// the lock or the lock was lost during the section.
#[test]
fn a_release_interrupted_after_taking_effect_returns_lost_and_keeps_the_session() {
    let interrupted = Interrupted::new(1);
    let mut conn = interrupted.connect();
    let Interrupted { proxy, name, .. } = &interrupted;
    let own_id = id(&mut conn);
    let outcome: Outcome<()> = conn.with_named_lock(name, AMPLE_TIME, |_| {
        proxy.interrupt_after("RELEASE_LOCK");
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { source: Some(_), .. }));
    assert_eq!((proxy.interrupted(), holder(name), id(&mut conn)), (1, None, own_id));
}

/// The inner section sends a query to find out whether the session already holds its lock. The crate tries that query
/// only 20 times, and the proxy interrupts every attempt. docs/guarantees.md documents the result.
#[test]
fn an_inner_section_that_runs_out_of_attempts_breaks_the_connection_and_loses_the_outer_lock() {
    const INTERRUPTS: u32 = 30;

    let lock = NamedLock::new(unique_name("unanswered")).unwrap().reentrant();
    let (proxy, outer_name) = (InterruptingProxy::to(server().tcp_url()), unique_name("outer"));
    let mut conn = DbConnection::establish(proxy.url()).unwrap();
    let outer: Outcome<()> = conn.with_named_lock(&*outer_name, AMPLE_TIME, |conn| {
        proxy.interrupt(INTERRUPTS, "IS_USED_LOCK");
        let inner: Outcome<()> = lock.run(conn, |_| unreachable!("interrupted"));
        proxy.interrupt(0, "");
        assert_matches!(inner, Err(NamedLockError::Broken { .. }));
        Ok(())
    });
    assert_matches!(outer, Err(NamedLockError::Lost { .. }));
    assert_free_soon(&outer_name);
    assert_free_soon(lock.names()[0].as_str());
    let next = conn.with_named_lock(&*outer_name, AMPLE_TIME, |_| Outcome::Ok(()));
    assert_matches!(next, Err(NamedLockError::Broken { .. }));
}

/// The proxy first interrupts every attempt to release the lock, which makes the crate kill its session. The proxy then
/// interrupts that kill several times as well.
#[test]
fn a_session_that_cannot_release_is_killed_although_the_kill_is_interrupted() {
    const RELEASES: u32 = 1 + ATTEMPTS;

    for times in INTERRUPTION_COUNTS {
        let interrupted = Interrupted::new(times);
        let mut conn = interrupted.connect();
        let own_id = id(&mut conn);
        let outcome: Outcome<_> = interrupted.lock().run(&mut conn, |_| {
            // The pattern matches both `RELEASE_LOCK` and the `ROLLBACK … RELEASE` that kills the session.
            interrupted.proxy.interrupt(RELEASES + times, "RELEASE");
            Ok(())
        });
        assert_matches!(outcome, Err(NamedLockError::Lost { source: Some(_), .. }), "interrupted {times} times");
        assert_eq!(interrupted.proxy.interrupted(), RELEASES + times);
        wait_until("the session to be gone", || !is_alive(own_id));
        assert_free(&interrupted.name);
    }
}

/// The proxy interrupts statements that contain `sql`. With `ROLLBACK`, it hits Diesel's rollback. With the empty
/// string, it hits the query that the crate sends before the rollback.
#[test]
fn a_transaction_left_open_is_reported_although_its_rollback_is_interrupted() {
    for sql in ["", "ROLLBACK"] {
        for_each_interruption_count("the roll-back", |interrupted, conn| {
            let own_id = id(conn);
            let outcome: Outcome<_> = interrupted.lock().run(conn, |conn| {
                begin(conn)?;
                interrupted.interrupt_at(sql)
            });
            assert_matches!(
                outcome,
                Err(NamedLockError::TransactionLeftOpen { depth: Some(1), .. }),
                "`{sql}` interrupted {} times",
                interrupted.times
            );
            assert_eq!(conn.transaction(|conn| QueryResult::Ok(id(conn))), Ok(own_id));
        });
    }
}

/// The swapped-out session still holds the lock, so the crate must kill that session and not the swapped-in one.
#[test]
fn a_swapped_out_session_is_killed_although_the_kill_is_interrupted() {
    for sql in ["", "KILL "] {
        for_each_interruption_count("killing the swapped-out session", |interrupted, conn| {
            let (swapped_out, mut spare) = (id(conn), interrupted.connect());
            let own_id = id(&mut spare);
            let outcome: Outcome<_> = interrupted.lock().run(conn, |conn| {
                mem::swap(conn, &mut spare);
                interrupted.interrupt_at(sql)
            });
            assert_matches!(
                outcome,
                Err(NamedLockError::ConnectionSwapped { ended: true, source: None, .. }),
                "`{sql}` interrupted {} times",
                interrupted.times
            );
            assert_eq!(id(conn), own_id);
            wait_until("the swapped-out session to be gone", || !is_alive(swapped_out));
        });
    }
}

#[test]
fn the_transaction_of_a_swapped_in_connection_stays_open_despite_interruptions() {
    let table = unique_name("t");
    connect().batch_execute(&format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).unwrap();
    for_each_interruption_count("whose transaction it is", |interrupted, conn| {
        let mut spare = interrupted.connect();
        let own_id = id(&mut spare);
        begin(&mut spare).unwrap();
        spare.batch_execute(&format!("INSERT INTO {table} VALUES ({})", interrupted.times)).unwrap();
        let outcome: Outcome<_> = interrupted.lock().run(conn, |conn| {
            mem::swap(conn, &mut spare);
            interrupted.interrupt()
        });
        assert_matches!(
            outcome,
            Err(NamedLockError::ConnectionSwapped { ended: true, .. }),
            "interrupted {} times",
            interrupted.times
        );
        let rows = format!("SELECT COUNT(*) AS number FROM {table} WHERE a = {}", interrupted.times);
        assert_eq!(number(conn, &rows), Some(1), "interrupted {} times: rolled back", interrupted.times);
        assert_eq!(number(&mut connect(), &rows), Some(0), "interrupted {} times: committed", interrupted.times);
        assert_eq!(id(conn), own_id);
    });
}

/// The first `RELEASE_LOCK` succeeds, which already proves that the session held the lock until the section ended.
#[test]
fn a_lock_held_twice_is_not_lost_if_its_last_release_is_interrupted_after_taking_effect() {
    let interrupted = Interrupted::new(1);
    let (mut conn, lock, name) = (interrupted.connect(), interrupted.lock(), interrupted.name.clone());
    let outcome = lock.run(&mut conn, |conn| {
        get_lock(conn, &name, 0);
        conn.set_instrumentation(before_statement(2, "RELEASE_LOCK(", move || interrupted.proxy.interrupt_after("")));
        Outcome::Ok(())
    });
    outcome.unwrap();
    assert_free(&name);
}
