//! `KILL QUERY` at each statement of a section, several times in a row: no healthy session is killed, and the outcome is right.

use std::{mem, thread, time::Duration};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};
use testkit::{backend::DbConnection, striking::Striking, world::*};

type Outcome<T> = Result<T, NamedLockError>;

const TIMES: [u32; 5] = [1, 2, 4, 5, 9];

/// One section whose statements are struck so many times in a row.
struct Struck {
    proxy: Striking,
    times: u32,
    name: String,
    other_name: String,
}

impl Struck {
    fn new(times: u32) -> Self {
        let proxy = Striking::to(server().tcp_url());
        Self { proxy, times, name: fresh("struck"), other_name: fresh("struck_too") }
    }

    fn connect(&self) -> DbConnection {
        DbConnection::establish(self.proxy.url()).expect("a connection through the proxy")
    }

    /// From now on. May end a section's work.
    fn strike(&self) -> Outcome<()> {
        self.strike_at("")
    }

    fn strike_at(&self, sql: &str) -> Outcome<()> {
        self.proxy.strike(self.times, sql);
        Ok(())
    }

    fn lock(&self) -> NamedLock {
        NamedLock::new(&self.name).unwrap().timeout(SOON)
    }

    fn both(&self) -> NamedLock {
        NamedLock::all_of([&self.name, &self.other_name]).unwrap().timeout(SOON)
    }

    fn limited(&self) -> NamedLock {
        self.lock().idle_limit(Duration::from_secs(60)).reentrant()
    }
}

/// Runs `section` on a connection of its own, for each number of strikes. What is held afterwards is checked here.
fn for_all_times(place: &str, section: impl Fn(&Struck, &mut DbConnection)) {
    for times in TIMES {
        let struck = Struck::new(times);
        let mut conn = struck.connect();
        section(&struck, &mut conn);
        assert_eq!(struck.proxy.struck(), times, "{place}");
        for name in [&struck.name, &struck.other_name] {
            assert_eq!(holder(name), None, "{place}, struck {times} times: {name} is held");
        }
    }
}

type Section = fn(&Struck, &mut DbConnection) -> Outcome<()>;

/// Each ends as if nothing had happened.
const SECTIONS: [(&str, Section); 13] = [
    ("the release", |struck, conn| struck.lock().run(conn, |_| struck.strike())),
    ("the release of several", |struck, conn| struck.both().run(conn, |_| struck.strike())),
    ("the release of a lock that the work took once more", |struck, conn| {
        struck.lock().run(conn, |conn| {
            get_lock(conn, &struck.name, 0);
            struck.strike()
        })
    }),
    ("a ping", |struck, conn| {
        struck.lock().run(conn, |conn| {
            struck.strike()?;
            let is_lost = conn.keep_alive_while(Duration::from_millis(1), |watch| {
                wait_until("the strikes", || struck.proxy.struck() == struck.times);
                watch.is_lost()
            });
            assert!(!is_lost);
            Ok(())
        })
    }),
    ("the question whether it is still held", |struck, conn| {
        struck.lock().run(conn, |conn| {
            struck.strike()?;
            assert!(conn.still_holds(&*struck.name)?);
            Ok(())
        })
    }),
    ("the question before a re-entrant section", |struck, conn| {
        struck.lock().run(conn, |conn| {
            struck.strike()?;
            struck.lock().reentrant().run(conn, |_| Ok(()))
        })
    }),
    ("the check at the end of a re-entrant section", |struck, conn| {
        struck.lock().run(conn, |conn| struck.lock().reentrant().run(conn, |_| struck.strike()))
    }),
    ("asking for the timeouts", |struck, conn| {
        struck.strike_at("@@wait_timeout, ")?;
        struck.limited().run(conn, |_| Ok(()))
    }),
    ("shortening the timeouts", |struck, conn| {
        struck.strike_at("SET SESSION wait_timeout")?;
        struck.limited().run(conn, |_| Ok(()))
    }),
    ("asking for the timeouts of an inner section", |struck, conn| {
        struck.lock().run(conn, |conn| {
            struck.strike()?;
            struck.limited().run(conn, |_| Ok(()))
        })
    }),
    ("shortening the timeouts of an inner section", |struck, conn| {
        struck.lock().run(conn, |conn| {
            struck.strike_at("SET SESSION wait_timeout")?;
            struck.limited().run(conn, |_| Ok(()))
        })
    }),
    ("restoring the timeouts of an inner section", |struck, conn| {
        let strike = || struck.strike_at("SET SESSION wait_timeout");
        struck.lock().run(conn, |conn| struck.limited().run(conn, |_| strike()))
    }),
    ("restoring the timeouts", |struck, conn| {
        struck.limited().run(conn, |_| struck.strike_at("SET SESSION wait_timeout"))
    }),
];

#[test]
fn a_section_is_ok_and_its_session_lives_however_often_it_is_struck() {
    for (place, section) in SECTIONS {
        for_all_times(place, |struck, conn| {
            let before = (id(conn), wait_timeout(conn));
            let outcome = section(struck, conn);
            assert!(outcome.is_ok(), "{place}, struck {} times: {outcome:?}", struck.times);
            assert_eq!((id(conn), wait_timeout(conn)), before, "{place}, struck {} times", struck.times);
        });
    }
}

#[test]
fn a_guard_that_is_watched_is_not_lost_however_often_its_pings_are_struck() {
    for_all_times("a ping of a guard", |struck, _| {
        for lock in [struck.lock(), struck.both()] {
            let guard = lock.acquire(struck.connect()).unwrap();
            let own = guard.connection_id();
            struck.strike().unwrap();
            let watched = guard.keep_alive(Duration::from_millis(1)).unwrap();
            wait_until("the strikes", || struck.proxy.struck() == struck.times);
            assert!(!watched.is_lost(), "{lock:?}, struck {} times", struck.times);
            let mut conn = watched.into_guard().release().unwrap();
            assert_eq!(id(&mut conn), own.get());
        }
    });
}

fn wait_timeout(conn: &mut DbConnection) -> Option<i64> {
    number(conn, "SELECT CAST(@@wait_timeout AS SIGNED) AS number")
}

/// The lock is in doubt then, but the session also holds that of the outer section.
#[test]
fn an_inner_acquire_that_is_struck_costs_the_outer_section_nothing() {
    for_all_times("the acquire, and what settles it", |struck, conn| {
        let own = id(conn);
        let outer: Outcome<_> = struck.lock().run(conn, |conn| {
            struck.strike()?;
            let inner: Outcome<()> = conn.with_named_lock(&*struck.other_name, SOON, |_| unreachable!("struck"));
            assert!(matches!(inner, Err(NamedLockError::Interrupted { .. })), "{} times: {inner:?}", struck.times);
            assert_eq!(holder(&struck.name), Some(own));
            Ok(())
        });
        assert!(outer.is_ok(), "struck {} times: {outer:?}", struck.times);
        assert_eq!(id(conn), own);
    });
}

/// Documented in the guide on guarantees. The session may hold the lock for an outer section, so it can't be released.
#[test]
fn an_acquire_that_is_struck_at_the_moment_of_its_grant_costs_the_session_and_the_outer_section_its_lock() {
    let struck = Struck::new(1);
    let mut conn = struck.connect();
    let Struck { proxy, name: outer_name, other_name: name, .. } = &struck;
    let own = id(&mut conn);
    let outer: Outcome<()> = conn.with_named_lock(outer_name, SOON, |conn| {
        proxy.strike_after("GET_LOCK");
        let inner: Outcome<()> = conn.with_named_lock(name, SOON, |_| unreachable!("struck"));
        assert!(matches!(inner, Err(NamedLockError::Broken { .. })), "{inner:?}");
        Ok(())
    });
    assert!(matches!(outer, Err(NamedLockError::Lost { .. })), "{outer:?}");
    assert_eq!(proxy.struck(), 1);
    wait_until("the session to be gone", || !is_alive(own));
    assert_free_soon(name);
    assert_free_soon(outer_name);
}

/// It has asked before whether the session holds the lock.
#[test]
fn a_re_entrant_acquire_that_is_struck_at_the_moment_of_its_grant_is_released() {
    let struck = Struck::new(1);
    let mut conn = struck.connect();
    let Struck { proxy, name: outer_name, other_name: name, .. } = &struck;
    let own = id(&mut conn);
    let outer: Outcome<()> = conn.with_named_lock(outer_name, SOON, |conn| {
        let lock = NamedLock::new(name)?.reentrant().timeout(SOON);
        for is_held_elsewhere in [false, true] {
            let elsewhere = is_held_elsewhere.then(|| hold_elsewhere(name));
            proxy.strike_after("GET_LOCK");
            let inner: Outcome<()> = thread::scope(|scope| {
                scope.spawn(|| {
                    elsewhere.iter().for_each(|_| wait_until_waiting(own));
                    drop(elsewhere);
                });
                lock.run(conn, |_| unreachable!("struck"))
            });
            assert!(matches!(inner, Err(NamedLockError::Interrupted { .. })), "{inner:?}");
            assert_eq!((proxy.struck(), holder(name), holder(outer_name)), (1, None, Some(own)));
        }
        lock.run(conn, |_| Ok(()))
    });
    assert!(outer.is_ok(), "{outer:?}");
    assert_eq!(id(&mut conn), own);
}

/// Nothing tells it from a lock that was lost.
#[test]
fn a_release_that_is_struck_after_it_took_effect_is_lost_and_its_session_lives() {
    let struck = Struck::new(1);
    let mut conn = struck.connect();
    let Struck { proxy, name, .. } = &struck;
    let own = id(&mut conn);
    let outcome: Outcome<()> = conn.with_named_lock(name, SOON, |_| {
        proxy.strike_after("RELEASE_LOCK");
        Ok(())
    });
    assert!(matches!(outcome, Err(NamedLockError::Lost { source: Some(_), .. })), "{outcome:?}");
    assert_eq!((proxy.struck(), holder(name), id(&mut conn)), (1, None, own));
}

/// More strikes in a row than there are attempts. Documented in the guides on guarantees and on errors.
#[test]
fn an_inner_section_whose_query_never_succeeds_costs_the_connection_and_the_outer_lock() {
    const STRIKES: u32 = 30;

    let lock = NamedLock::new(fresh("unanswered")).unwrap().reentrant();
    let (proxy, outer_name) = (Striking::to(server().tcp_url()), fresh("outer"));
    let mut conn = DbConnection::establish(proxy.url()).unwrap();
    let outer: Outcome<()> = conn.with_named_lock(&*outer_name, SOON, |conn| {
        proxy.strike(STRIKES, "IS_USED_LOCK");
        let inner: Outcome<()> = lock.run(conn, |_| unreachable!("struck"));
        proxy.strike(0, "");
        assert!(matches!(inner, Err(NamedLockError::Broken { .. })), "{inner:?}");
        Ok(())
    });
    assert!(matches!(outer, Err(NamedLockError::Lost { .. })), "{outer:?}");
    assert_free_soon(&outer_name);
    assert_free_soon(lock.names()[0].as_str());
    let next = conn.with_named_lock(&*outer_name, SOON, |_| Outcome::Ok(()));
    assert!(matches!(next, Err(NamedLockError::Broken { .. })), "{next:?}");
}

/// After every attempt at a release.
#[test]
fn a_session_that_has_to_be_killed_is_killed_however_often_that_is_struck() {
    const RELEASES: u32 = 21;

    for times in TIMES {
        let struck = Struck::new(times);
        let mut conn = struck.connect();
        let own = id(&mut conn);
        let outcome: Outcome<_> = struck.lock().run(&mut conn, |_| {
            // The `KILL` calls a lock function, too.
            struck.proxy.strike(RELEASES + times, "_LOCK(");
            Ok(())
        });
        assert!(
            matches!(outcome, Err(NamedLockError::Lost { source: Some(_), .. })),
            "struck {times} times: {outcome:?}"
        );
        assert_eq!(struck.proxy.struck(), RELEASES + times);
        wait_until("the session to be gone", || !is_alive(own));
        assert_free(&struck.name);
    }
}

/// Diesel's own, and what this crate asks before it.
#[test]
fn a_transaction_left_open_is_reported_as_that_however_often_its_rollback_is_struck() {
    for sql in ["", "ROLLBACK"] {
        for_all_times("the roll-back", |struck, conn| {
            let own = id(conn);
            let outcome: Outcome<_> = struck.lock().run(conn, |conn| {
                begin(conn)?;
                struck.strike_at(sql)
            });
            assert!(
                matches!(outcome, Err(NamedLockError::TransactionLeftOpen { depth: Some(1), .. })),
                "`{sql}` struck {} times: {outcome:?}",
                struck.times
            );
            assert_eq!(conn.transaction(|conn| QueryResult::Ok(id(conn))), Ok(own));
        });
    }
}

/// The session that was swapped out holds the lock, so it is the one to be killed.
#[test]
fn a_session_that_was_swapped_out_is_killed_however_often_that_is_struck() {
    for sql in ["", "KILL "] {
        for_all_times("killing the stray session", |struck, conn| {
            let (stray, mut spare) = (id(conn), struck.connect());
            let own = id(&mut spare);
            let outcome: Outcome<_> = struck.lock().run(conn, |conn| {
                mem::swap(conn, &mut spare);
                struck.strike_at(sql)
            });
            assert!(
                matches!(outcome, Err(NamedLockError::ConnectionSwapped { ended: true, source: None, .. })),
                "`{sql}` struck {} times: {outcome:?}",
                struck.times
            );
            assert_eq!(id(conn), own);
            wait_until("the stray session to be gone", || !is_alive(stray));
        });
    }
}

#[test]
fn a_transaction_of_a_connection_that_was_swapped_in_survives_however_often_the_question_is_struck() {
    let table = fresh("t");
    connect().batch_execute(&format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).unwrap();
    for_all_times("whose transaction it is", |struck, conn| {
        let mut spare = struck.connect();
        let own = id(&mut spare);
        begin(&mut spare).unwrap();
        spare.batch_execute(&format!("INSERT INTO {table} VALUES ({})", struck.times)).unwrap();
        let outcome: Outcome<_> = struck.lock().run(conn, |conn| {
            mem::swap(conn, &mut spare);
            struck.strike()
        });
        assert!(
            matches!(outcome, Err(NamedLockError::ConnectionSwapped { ended: true, .. })),
            "struck {} times: {outcome:?}",
            struck.times
        );
        let rows = format!("SELECT COUNT(*) AS number FROM {table} WHERE a = {}", struck.times);
        assert_eq!(number(conn, &rows), Some(1), "struck {} times: rolled back", struck.times);
        assert_eq!(number(&mut connect(), &rows), Some(0), "struck {} times: committed", struck.times);
        assert_eq!(id(conn), own);
    });
}
