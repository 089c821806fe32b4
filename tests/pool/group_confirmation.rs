//! Tests group confirmation, which lets a short section hand off its lock without querying the server first. A later
//! response from the server then confirms several hand-offs together.

use std::{
    assert_matches, panic,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use diesel::{
    connection::{InstrumentationEvent, SimpleConnection},
    prelude::*,
    r2d2::{HandleEvent, ManageConnection, Pool, R2D2Connection, event},
};
use diesel_named_lock::{
    LockName, NamedLock, NamedLockError,
    pool::{NamedLockPool, PooledGuard},
};
use test_server::{Product, Server};

use testkit::{backend::DbConnection, common::*};

use crate::fixture::*;

#[test]
fn one_round_trip_confirms_up_to_eight_hand_offs() {
    // The pool has only one connection, so that a section can't use a second one to query the server for its own
    // confirmation.
    let (locks, name) = (with_group_confirmation(pool(1)), lock_name("one_for_several"));
    let round_trips = round_trips_of_hand_offs(&locks, &name, 24, 1);
    assert!(round_trips[0] == 1 && round_trips.iter().all(|&count| count <= 1), "{round_trips:?}");
    let longest = round_trips.split(|&count| count == 1).map(<[_]>::len).max().expect("a part");
    assert!(longest <= 7, "{round_trips:?}");
    // A hand-off skips its confirmation only if the section took less than 5 ms. On a busy machine, a section that runs
    // a query may take longer, so retry until eight hand-offs share one round trip.
    wait_until("eight hand-offs with one round trip", || {
        let round_trips = round_trips_of_hand_offs(&locks, &name, 24, 8);
        assert!(!round_trips.contains(&0), "{round_trips:?}");
        round_trips.contains(&1)
    });
}

#[test]
fn a_section_does_not_wait_for_a_long_section_behind_it() {
    let (locks, name) = (with_group_confirmation(pool(2)), lock_name("long_behind"));
    let (quick, last) = behind_a_quick_section(&locks, &name, |_, quick_section| {
        wait_until("the section before to return", || quick_section.returned.load(SeqCst));
    });
    quick.unwrap();
    last.unwrap().unwrap();
    assert_free(name.as_str());
}

#[test]
fn without_an_idle_connection_a_section_waits_for_the_next_section_to_confirm_it() {
    let (locks, name) = (with_group_confirmation(pool(1)), lock_name("no_idle"));
    wait_until("a section that was handed on ahead of its proof", || {
        let (quick, last) = behind_a_quick_section(&locks, &name, |_, quick_section| {
            thread::sleep(TIME_TO_RETURN);
            quick_section.returned.load(SeqCst)
        });
        quick.unwrap();
        !last.unwrap().unwrap()
    });
    assert_free(name.as_str());
}

#[test]
fn a_lost_session_is_also_reported_to_an_earlier_unconfirmed_section() {
    let (locks, name) = (with_group_confirmation(pool(1)), lock_name("lost_together"));
    wait_until("a loss for a section that was handed on ahead of its proof", || {
        let (quick, last) = behind_a_quick_section(&locks, &name, |conn, _| {
            let own = id(conn);
            kill(own);
            wait_until("the killed session to be gone", || !is_alive(own));
        });
        assert_matches!(last, Ok(Err(NamedLockError::Lost { .. })));
        assert_matches!(quick, Ok(()) | Err(NamedLockError::Lost { .. }));
        assert_free(name.as_str());
        quick.is_err()
    });
    assert_eq!(locks.with_named_lock(&name, AMPLE_TIME, |_| Outcome::Ok("in")).unwrap(), "in");
}

#[test]
fn a_panic_does_not_fail_earlier_unconfirmed_sections() {
    let (locks, name) = (with_group_confirmation(pool(1)), lock_name("panic_behind"));
    wait_until("a panic behind a section that was handed on ahead of its proof", || {
        let (quick, last) = behind_a_quick_section(&locks, &name, |_, quick_section| {
            thread::sleep(TIME_TO_RETURN);
            panic::resume_unwind(Box::new(quick_section.returned.load(SeqCst)));
        });
        quick.unwrap();
        let had_returned = *last.map(drop::<Outcome<()>>).unwrap_err().downcast::<bool>().expect("our panic");
        assert_free(name.as_str());
        !had_returned
    });
}

/// A section that awaits its confirmation queries the lock's holder just after a later section has released the lock.
/// The earlier section finds the lock free, but must wait for the result of that release instead of returning `Lost`.
#[test]
fn a_section_that_queries_the_holder_during_the_release_is_not_lost() {
    for panics in [false, true] {
        let check_ins = Arc::new(CheckIns::default());
        let pool = Pool::builder()
            .max_size(2)
            .connection_timeout(AMPLE_TIME)
            .event_handler(Box::new(CheckInCounter(check_ins.clone())));
        let (locks, name) =
            (with_group_confirmation(pool.build(Manager::new(server().url())).unwrap()), lock_name("releasing"));
        wait_until("a section that asks during the release", || {
            // Keep the pool's second connection checked out until the release, so that the unconfirmed section can't
            // query the server earlier.
            let (mut spare, check_ins) = (Some(locks.pool().get().unwrap()), check_ins.clone());
            let (queried, has_queried) = mpsc::channel();
            let (quick, _) = behind_a_quick_section(&locks, &name, move |conn, _| {
                conn.set_instrumentation(move |event: InstrumentationEvent<'_>| {
                    if let InstrumentationEvent::FinishQuery { query, .. } = event
                        && let Some(spare) = spare.take_if(|_| query.to_string().contains("RELEASE_LOCK("))
                    {
                        drop(spare);
                        let before = check_ins.0.load(SeqCst);
                        thread::sleep(10 * TIME_TO_RETURN);
                        queried.send(check_ins.0.load(SeqCst) > before).unwrap();
                    }
                });
                if panics {
                    panic_on_purpose();
                }
            });
            quick.unwrap();
            has_queried.recv().unwrap()
        });
    }
}

/// If a thread times out just before the lock is handed to it, nobody takes over the lock. The sections that ran
/// earlier must still be confirmed.
#[test]
fn no_section_is_lost_because_the_next_thread_times_out() {
    let (locks, name) = (with_group_confirmation(pool_without_ping(2)), lock_name("giving_up"));
    let timeouts = AtomicU64::new(0);
    let contend = || {
        for _ in 0..1000 {
            let outcome =
                locks.with_named_lock(&name, Duration::from_micros(fastrand::u64(1..200)), |_| Outcome::Ok(()));
            assert!(!outcome.as_ref().is_err_and(NamedLockError::work_ran), "{outcome:?}");
            timeouts.fetch_add(outcome.is_err_and(|error| error.is_timeout()).into(), SeqCst);
        }
    };
    thread::scope(|scope| drop([(); 6].map(|()| scope.spawn(contend))));
    assert!(timeouts.load(SeqCst) > 0, "no thread has timed out");
    assert_free(name.as_str());
}

/// Queues a section, a second section that runs `work`, and a guard, in that order. The second section may hand off the
/// lock without a confirmation.
///
/// Returns the second section's result and the guard. Panics unless that section returns while the guard is held.
fn before_a_guard(
    locks: &Locks,
    name: &LockName,
    work: impl FnOnce(&mut Conn) -> Outcome<()> + Send,
) -> (Outcome<()>, PooledGuard<Manager>) {
    let lock = NamedLock::new(name).unwrap().timeout(AMPLE_TIME);
    let (returned, outcome) = mpsc::channel();
    thread::scope(|scope| {
        let first = locks.run(&lock, |_| {
            scope.spawn(|| returned.send(locks.run(&lock, work)).unwrap());
            wait_until_queued(locks, name, 1);
            let guard = scope.spawn(|| locks.acquire(&lock));
            wait_until_queued(locks, name, 2);
            Outcome::Ok(guard)
        });
        let guard = first.unwrap().join().unwrap().unwrap();
        (outcome.recv_timeout(AMPLE_TIME).expect("it returns while the guard is held"), guard)
    })
}

#[test]
fn a_section_does_not_wait_for_a_guard_behind_it() {
    let (locks, name) = (with_group_confirmation(pool(1)), lock_name("guard_behind"));
    let (quick, mut guard) = before_a_guard(&locks, &name, |_| Ok(()));
    quick.unwrap();
    assert!(guard.still_holds().unwrap());
    guard.release().unwrap();
}

#[test]
fn a_raw_transaction_left_open_before_a_guard_fails_the_section_but_not_the_guard() {
    let (locks, name) = (with_group_confirmation(pool(1)), lock_name("guard_behind_raw"));
    let (quick, guard) = before_a_guard(&locks, &name, |conn| {
        conn.batch_execute("BEGIN").unwrap();
        Ok(())
    });
    assert_matches!(quick, Err(NamedLockError::TransactionLeftOpen { .. }));
    guard.release().unwrap();
}

#[test]
fn a_guard_is_not_handed_a_lock_that_is_lost() {
    let (locks, name, mut killer) = (with_group_confirmation(pool(1)), lock_name("guard_behind_lost"), connect());
    let (quick, mut guard) = before_a_guard(&locks, &name, |conn| {
        killer.batch_execute(&format!("KILL {}", id(conn))).unwrap();
        Ok(())
    });
    assert_matches!(quick, Err(NamedLockError::Lost { .. }));
    assert!(guard.still_holds().unwrap());
    guard.release().unwrap();
}

#[test]
fn a_section_that_lost_its_session_does_not_wait_for_a_long_section_behind_it() {
    let (locks, name, mut killer) = (with_group_confirmation(pool(2)), lock_name("long_behind_lost"), connect());
    wait_until("a loss for a section that was handed on ahead of its proof", || {
        let (quick, last) = behind_a_quick_section(&locks, &name, |conn, quick_section| {
            killer.batch_execute(&format!("KILL {}", id(conn))).unwrap();
            wait_until("the section before to return", || quick_section.returned.load(SeqCst));
        });
        assert_matches!(last, Ok(Err(NamedLockError::Lost { .. })));
        quick.is_err()
    });
}

/// One thread nests `inner` inside `outer`, and the thread behind it nests them the other way round. If the first
/// thread's `inner` section waited for a confirmation from the second thread, the threads would deadlock over `outer`.
#[test]
fn a_nested_section_does_not_wait_for_a_later_section_to_confirm_it() {
    let (locks, outer, inner) = (with_group_confirmation(pool(2)), lock_name("around"), lock_name("inside"));
    let run = |name: &LockName, work: &mut dyn FnMut()| {
        locks.with_named_lock(name, AMPLE_TIME, |_| {
            work();
            Outcome::Ok(())
        })
    };
    let outcomes = thread::scope(|scope| {
        let mut threads = None;
        run(&inner, &mut || {
            let both = scope.spawn(|| {
                let mut inside = None;
                let around = run(&outer, &mut || inside = Some(run(&inner, &mut || ())));
                [around, inside.expect("it was entered")]
            });
            wait_until_queued(&locks, &inner, 1);
            let behind = scope.spawn(|| {
                let mut inside = None;
                let around = run(&inner, &mut || inside = Some(run(&outer, &mut || ())));
                [around, inside.expect("it was entered")]
            });
            wait_until_queued(&locks, &inner, 2);
            threads = Some([both, behind]);
        })
        .expect("the first section asks the server");
        threads.unwrap().map(|thread| thread.join().unwrap())
    });
    assert!(outcomes.iter().flatten().all(Result::is_ok), "{outcomes:?}");
}

/// A response from a different server must not confirm a hand-off, even if a session there has the same connection id
/// and holds a lock with the same name.
#[test]
fn a_response_from_another_server_does_not_confirm_a_section() {
    let elsewhere = Server::start(Product::wanted()).expect("a second server");
    // Use up some connection ids on the first server, so that our session gets an id that the second server has not
    // assigned yet.
    (0..20).for_each(|_| drop(connect()));
    let check_ins = Arc::new(CheckIns::default());
    let manager =
        AlternatingManager { urls: [server().url().to_owned(), elsewhere.url().to_owned()], next: AtomicU64::new(0) };
    let pool = Pool::builder()
        .max_size(2)
        .connection_timeout(AMPLE_TIME)
        .event_handler(Box::new(CheckInCounter(check_ins.clone())));
    let (locks, name) = (with_group_confirmation(pool.build(manager).unwrap()), lock_name("another_server"));
    let own = make_next_checkout_use_first_server(&locks);
    let _same_id_session = hold_with_connection_id(&elsewhere, own, name.as_str());

    wait_until("a section that was handed on ahead of its proof", || {
        let (quick, last) = behind_a_quick_section(&locks, &name, |conn, quick_section| {
            assert_eq!(id(conn), own);
            let before = check_ins.0.load(SeqCst);
            let queries = || check_ins.0.load(SeqCst) - before;
            wait_until("the section before to ask, or to return", || {
                queries() >= 2 || quick_section.returned.load(SeqCst)
            });
            (queries(), quick_section.returned.load(SeqCst))
        });
        quick.unwrap();
        let (queries, returned) = last.unwrap().unwrap();
        assert!(queries == 0 || !returned, "it has taken another server's response for a proof");
        queries >= 2
    });
}

/// A connection manager that alternates between two servers.
#[derive(Debug)]
struct AlternatingManager {
    urls: [String; 2],
    next: AtomicU64,
}

impl ManageConnection for AlternatingManager {
    type Connection = DbConnection;
    type Error = diesel::ConnectionError;

    fn connect(&self) -> Result<DbConnection, Self::Error> {
        DbConnection::establish(&self.urls[self.next.fetch_add(1, SeqCst) as usize % 2])
    }

    fn is_valid(&self, _: &mut DbConnection) -> Result<(), Self::Error> {
        Ok(())
    }

    fn has_broken(&self, conn: &mut DbConnection) -> bool {
        conn.is_broken()
    }
}

#[derive(Debug, Default)]
struct CheckIns(AtomicU64);

#[derive(Debug)]
struct CheckInCounter(Arc<CheckIns>);

impl HandleEvent for CheckInCounter {
    fn handle_checkin(&self, _: event::CheckinEvent) {
        self.0.0.fetch_add(1, SeqCst);
    }
}

/// Ensures that the next checkout gets the connection that leads to the first server, and returns that connection's id.
/// This works because r2d2 hands out the most recently returned connection first.
fn make_next_checkout_use_first_server(locks: &NamedLockPool<AlternatingManager>) -> u64 {
    let mut conns = [locks.pool().get().unwrap(), locks.pool().get().unwrap()];
    let is_first = |conn: &mut _| {
        number(conn, "SELECT CRC32(@@datadir) AS number") == number(&mut connect(), "SELECT CRC32(@@datadir) AS number")
    };
    if !is_first(&mut conns[1]) {
        conns.swap(0, 1);
    }
    let own = id(&mut conns[1]);
    let [other, first] = conns;
    drop(other);
    drop(first);
    own
}

/// Connects to `server` until a connection gets the id `session`, and acquires the lock on that connection. The server
/// must not have assigned that id yet.
fn hold_with_connection_id(server: &Server, session: u64, name: &str) -> DbConnection {
    for _ in 0..20_000 {
        let mut conn = DbConnection::establish(server.url()).unwrap();
        if id(&mut conn) == session {
            assert_eq!(get_lock(&mut conn, name, 0), Some(1));
            return conn;
        }
    }
    panic!("the second server has given out more ids than the first one");
}

/// The two pools have separate queues, so they compete for the lock as two processes would.
#[test]
fn successful_sections_never_overlap_while_holders_are_killed_at_random() {
    let (pools, name) = ([(); 2].map(|()| with_group_confirmation(pool(5))), lock_name("killed_at_random"));
    let ([killed, exclusive, lost], done) = ([0; 3].map(AtomicU64::new), AtomicBool::new(false));
    let (sender, receiver) = mpsc::channel();
    thread::scope(|scope| {
        for locks in pools.iter().flat_map(|locks| [locks; 4]) {
            let (sender, name, exclusive, lost, done) = (sender.clone(), &name, &exclusive, &lost, &done);
            scope.spawn(move || {
                while !done.load(SeqCst) {
                    let mut times = None;
                    let outcome = locks.with_named_lock(name, AMPLE_TIME, |_| {
                        let begun = Instant::now();
                        // The closure only sleeps and sends no query, so it can't notice that its session was killed.
                        thread::sleep(Duration::from_micros(200));
                        times = Some((begun, Instant::now()));
                        Outcome::Ok(())
                    });
                    if let Some((begun, ended)) = times {
                        exclusive.fetch_add(u64::from(outcome.is_ok()), SeqCst);
                        lost.fetch_add(u64::from(outcome.is_err()), SeqCst);
                        sender.send((begun, ended, outcome.is_ok())).unwrap();
                    }
                }
            });
        }
        // Stop the worker threads even if this thread panics, because the scope waits for them.
        let _done = scopeguard::guard((), |()| done.store(true, SeqCst));
        let (mut killer, start) = (connect(), Instant::now());
        // A kill may arrive after the holder's section has ended, so continue until one has hit a section.
        let has_both_outcomes = || exclusive.load(SeqCst) > 20 && lost.load(SeqCst) > 0;
        while killed.load(SeqCst) < 50 || (!has_both_outcomes() && start.elapsed() < PATIENCE) {
            thread::sleep(Duration::from_micros(fastrand::u64(500..5_000)));
            wait_until("a holder to kill", || {
                holder(name.as_str()).is_some_and(|holder| killer.batch_execute(&format!("KILL {holder}")).is_ok())
            });
            killed.fetch_add(1, SeqCst);
        }
    });
    drop(sender);
    let sections: Vec<_> = receiver.into_iter().collect();
    let lost = lost.into_inner();
    let mut succeeded: Vec<_> = sections.iter().filter(|(.., is_ok)| *is_ok).collect();
    succeeded.sort();
    let overlaps = succeeded.windows(2).filter(|pair| pair[1].0 < pair[0].1).count();
    println!("{} sections, {} kills, {lost} that were not told Ok", sections.len(), killed.load(SeqCst));
    assert!(lost > 0, "no kill has hit a section");
    assert!(succeeded.len() > 20, "there was something to overlap");
    assert_eq!(overlaps, 0, "sections that were told they were alone");
    assert_free_soon(name.as_str());
}
