//! Tests the idle limit, which shortens a session's timeouts so that the server frees the locks of an unreachable
//! client.

use std::{
    assert_matches, mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use diesel::{
    connection::{Instrumentation, InstrumentationEvent, SimpleConnection},
    prelude::*,
    r2d2::{ConnectionManager, Pool},
    sql_query,
};
use diesel_named_lock::{
    IdleLimit, LockName, NamedLock, NamedLockConnection, NamedLockError, NamedLockExt,
    pool::{HandedOffEvent, HandleLockEvent, NamedLockPool},
};

use testkit::{
    backend::{Db, DbConnection},
    common::*,
};

use testkit::proxy::Proxy;

use testkit::round_trips::{round_trips_of, statement_counts, warm_up};

type Outcome<T> = Result<T, NamedLockError>;

/// The idle limit for these tests. It is several seconds long, because a thread on a busy machine may stall for
/// seconds, and such a stall must not end the thread's session.
const IDLE_LIMIT: Duration = Duration::from_secs(5);
/// The extra time that the server may need to end a session after the idle limit, especially on a busy machine. The
/// server's default timeouts are at least 30 seconds, so they expire too late to make a test pass by accident.
const MARGIN: Duration = Duration::from_secs(10);

fn limit(duration: Duration) -> IdleLimit {
    IdleLimit::new(duration).unwrap()
}

fn limited(name: &str) -> NamedLock {
    limited_to(IDLE_LIMIT, name)
}

/// Returns a lock with the given idle limit. If a test's session must survive, pass `AMPLE_TIME` as the limit, to leave
/// room for delays on a busy machine.
fn limited_to(duration: Duration, name: &str) -> NamedLock {
    NamedLock::new(name).unwrap().timeout(AMPLE_TIME).idle_limit(duration)
}

fn timeouts<C: NamedLockConnection<Db>>(conn: &mut C) -> [i64; 3] {
    ["wait_timeout", "net_read_timeout", "net_write_timeout"]
        .map(|name| number(conn, &format!("SELECT CAST(@@{name} AS SIGNED) AS number")).unwrap())
}

fn limited_pool(duration: Duration, url: &str) -> Pool<Manager> {
    let builder = Pool::builder().max_size(1).connection_timeout(AMPLE_TIME);
    builder.connection_customizer(Box::new(limit(duration))).build(ConnectionManager::new(url)).unwrap()
}

#[test]
fn an_idle_limit_must_be_in_range_and_is_rounded_down_to_seconds() {
    let year = Duration::from_hours(365 * 24);
    for invalid in [Duration::ZERO, Duration::from_millis(999), year + Duration::from_nanos(1), Duration::MAX] {
        assert!(IdleLimit::new(invalid).is_err(), "{invalid:?}");
    }
    assert_eq!(IdleLimit::new(Duration::from_secs(1)), IdleLimit::new(Duration::from_millis(1999)));
    let lock = NamedLock::new(unique_name("bounds")).unwrap();
    for (duration, seconds) in [(AMPLE_TIME, 20), (AMPLE_TIME + Duration::from_millis(999), 20), (year, 28_800)] {
        let inside: Outcome<_> = lock.clone().idle_limit(duration).run(&mut connect(), |conn| Ok(timeouts(conn)));
        assert_eq!(inside.unwrap()[0], seconds, "{duration:?}");
    }
}

#[test]
fn a_pools_idle_limit_shortens_only_the_timeouts_that_are_longer() {
    let default = timeouts(&mut connect());
    assert!(default.iter().all(|&seconds| seconds > 20), "{default:?}");
    assert_eq!(timeouts(&mut limited_pool(AMPLE_TIME, server().url()).get().unwrap()), [20; 3]);
    let pool = Pool::builder().max_size(1).connection_customizer(Box::new(limit(8 * IDLE_LIMIT)));
    let pool = pool.build(Manager::new(server().url())).unwrap();
    assert_eq!(timeouts(&mut pool.get().unwrap()), default.map(|seconds| seconds.min(40)));
}

#[test]
fn a_pools_idle_limit_adds_seven_round_trips_to_a_new_connection() {
    let plain = statement_counts(&mut pool_of_one().get().unwrap());
    let limited = statement_counts(&mut limited_pool(AMPLE_TIME, server().url()).get().unwrap());
    assert_eq!((limited.0 - plain.0, limited.1 - plain.1), (5, 2));
}

/// Asserts that a waiter gets the lock within the idle limit (plus a margin) after the holder is cut off from the
/// server.
///
/// `section` must acquire the lock through the given proxy, and then call its second argument to start the partition.
fn assert_waiter_gets_lock_after_partition(
    name: &str,
    section: impl FnOnce(&Proxy, &(dyn Fn() + Sync)) -> Outcome<()> + Send,
) {
    let (network, mut waiter) = (Proxy::to(server()), connect());
    let (partition_sender, partition_receiver) = mpsc::channel();
    thread::scope(|scope| {
        let network = &network;
        let cut_off = move || {
            network.partition();
            partition_sender.send(()).unwrap();
        };
        let partitioned = scope.spawn(move || section(network, &cut_off));
        // Wait for the section's signal. Polling the server for the holder would be unreliable, because the lock might
        // already be free again.
        partition_receiver.recv().expect("the section");
        let start = Instant::now();
        let outcome: Outcome<_> = waiter.with_named_lock(name, AMPLE_TIME, |_| Ok(start.elapsed()));
        // Close the partitioned connection, so that the holder's section stops waiting and returns.
        network.close();
        let outcome = (outcome, partitioned.join().unwrap());
        assert_matches!(outcome, (Ok(waited), Err(NamedLockError::Lost { .. })) if waited < IDLE_LIMIT + MARGIN);
    });
}

#[test]
fn a_pools_idle_limit_frees_the_lock_of_a_partitioned_holder() {
    let name = unique_name("vanishes_pool");
    assert_waiter_gets_lock_after_partition(&name, |network, cut_off| {
        limited_pool(IDLE_LIMIT, network.url()).get().unwrap().with_named_lock(&name, AMPLE_TIME, |_| {
            cut_off();
            Ok(())
        })
    });
}

#[test]
fn a_sections_idle_limit_frees_the_lock_of_a_partitioned_holder() {
    let name = unique_name("vanishes");
    assert_waiter_gets_lock_after_partition(&name, |network, cut_off| {
        limited(&name).run(&mut DbConnection::establish(network.url()).unwrap(), |_| {
            cut_off();
            Ok(())
        })
    });
}

#[test]
fn an_idle_limit_frees_the_lock_of_a_holder_partitioned_between_two_pings() {
    let name = unique_name("vanishes_pings");
    assert_waiter_gets_lock_after_partition(&name, |network, cut_off| {
        limited(&name).run(&mut DbConnection::establish(network.url()).unwrap(), |conn| {
            conn.keep_alive_while(IDLE_LIMIT / 25, |watch| {
                thread::sleep(IDLE_LIMIT / 10);
                cut_off();
                wait_until("the idle limit to pass", || watch.silent_for() > IDLE_LIMIT);
            });
            Ok(())
        })
    });
}

/// The response is larger than the network buffers, so the server blocks while writing it to the partitioned client.
#[test]
fn an_idle_limit_frees_the_lock_of_a_holder_partitioned_during_a_response() {
    let (name, pause) = (unique_name("vanishes_response"), unique_name("vanishes_pause"));
    let mut elsewhere = hold_elsewhere(&pause);
    assert_waiter_gets_lock_after_partition(&name, |network, cut_off| {
        limited(&name).run(&mut DbConnection::establish(network.url()).unwrap(), |conn| {
            let own_id = id(conn);
            thread::scope(|scope| {
                scope.spawn(|| {
                    wait_until_waiting(own_id);
                    network.partition();
                    release_lock(&mut elsewhere.conn, &pause);
                    // A busy server may need seconds to build the first row, and the idle limit doesn't run meanwhile.
                    // `cut_off` also starts the waiter's clock, so call it only once the response has begun.
                    network.until_withheld();
                    cut_off();
                });
                // The query returns three rows of 15 MB. Its `GET_LOCK` delays the response until the partition has
                // begun.
                conn.batch_execute(&format!(
                    "SELECT REPEAT('x', 15000000) FROM \
                     (SELECT GET_LOCK('{pause}', 60) UNION ALL SELECT 1 UNION ALL SELECT 1) three"
                ))
            })
            .expect_err("the response does not get through");
            Ok(())
        })
    });
}

#[test]
fn a_partitioned_waiter_is_granted_the_lock_and_holds_it_until_the_idle_limit() {
    let name = unique_name("vanishes_waiting");
    let mut elsewhere = hold_elsewhere(&name);
    let (network, mut next) = (Proxy::to(server()), connect());
    let mut conn = DbConnection::establish(network.url()).unwrap();
    let (own_id, id_of_next) = (id(&mut conn), id(&mut next));
    thread::scope(|scope| {
        let partitioned = scope.spawn(|| limited(&name).run(&mut conn, |_| Outcome::Ok(())));
        wait_until_waiting(own_id);
        network.partition();
        // The second waiter queues behind the partitioned one on the server.
        let next = scope.spawn(|| next.with_named_lock(&name, AMPLE_TIME, |_| Outcome::Ok(Instant::now())));
        wait_until_waiting(id_of_next);
        let start = Instant::now();
        assert_eq!(release_lock(&mut elsewhere.conn, &name), Some(1));
        let granted = next.join();
        // Close the proxy before any assertion. After a failed assertion, the scope would otherwise keep waiting for
        // the partitioned thread.
        network.close();
        let kept = granted.unwrap().unwrap() - start;
        assert!(partitioned.join().unwrap().is_err());
        assert!(IDLE_LIMIT <= kept && kept < IDLE_LIMIT + MARGIN, "{kept:?}");
    });
}

#[test]
fn a_section_that_is_idle_beyond_the_limit_loses_its_lock() {
    let (mut conn, name) = (connect(), unique_name("bound_idle"));
    let outcome = limited(&name).run(&mut conn, |_| {
        wait_until("the server to end the idle session", || holder(&name).is_none());
        Outcome::Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
}

#[test]
fn a_section_that_is_kept_alive_holds_its_lock_beyond_the_limit() {
    let (mut conn, name) = (connect(), unique_name("bound_kept_alive"));
    let outcome = limited(&name).run(&mut conn, |conn| {
        conn.keep_alive_while(IDLE_LIMIT / 25, |_| thread::sleep(IDLE_LIMIT + IDLE_LIMIT / 5));
        Outcome::Ok(())
    });
    outcome.unwrap();
}

#[test]
fn the_timeouts_are_restored_however_the_section_ends() {
    let (pool, name) = (pool_of_one(), unique_name("restored"));
    let mut conn = pool.get().unwrap();
    sql_query("SET SESSION wait_timeout = 4321, net_read_timeout = 43, net_write_timeout = 1")
        .execute(&mut conn)
        .unwrap();
    let (own_id, before) = (id(&mut conn), [4321, 43, 1]);
    let lock = limited_to(AMPLE_TIME, &name);
    let check = |conn: &mut _, what: &str| {
        assert_eq!((id(conn), timeouts(conn)), (own_id, before), "{what}");
        assert_free(&name);
    };

    assert_eq!(lock.run(&mut conn, |conn| Outcome::Ok(timeouts(conn))).unwrap(), [20, 20, 1]);
    check(&mut conn, "Ok");
    lock.run(&mut conn, |_| Err::<(), _>(NamedLockError::Database(diesel::NotFound))).unwrap_err();
    check(&mut conn, "Err");
    lock.run(&mut conn, |conn| Ok(begin(conn)?)).map_err(|error: NamedLockError| error).unwrap_err();
    check(&mut conn, "a transaction left open");
    let _ = catch_unwind(AssertUnwindSafe(|| lock.run(&mut conn, |_| -> Outcome<()> { panic_on_purpose() })));
    check(&mut conn, "a panic");
    let elsewhere = hold_elsewhere(&name);
    assert!(lock.clone().no_wait().run(&mut conn, |_| Outcome::Ok(())).unwrap_err().is_timeout());
    drop(elsewhere);
    wait_until("the other one to be gone", || holder(&name).is_none());
    check(&mut conn, "a timeout");
}

#[test]
fn an_inner_section_restores_the_idle_limit_of_the_outer_one() {
    let (mut conn, name) = (connect(), unique_name("bound_nested"));
    let default = timeouts(&mut conn);
    let outer = NamedLock::new(&*name).unwrap().idle_limit(AMPLE_TIME + IDLE_LIMIT);
    let inner = limited_to(AMPLE_TIME, &name).reentrant();
    let seen = outer.run(&mut conn, |conn| {
        let inside = inner.run(conn, |conn| Outcome::Ok(timeouts(conn)))?;
        Outcome::Ok([inside, timeouts(conn)])
    });
    assert_eq!(seen.unwrap(), [[20; 3], [25; 3]]);
    assert_eq!(timeouts(&mut conn), default);
}

#[test]
fn the_timeouts_of_a_connection_that_was_swapped_in_are_left_alone() {
    let (mut conn, mut other, name) = (connect(), connect(), unique_name("bound_swapped"));
    sql_query("SET SESSION wait_timeout = 1234").execute(&mut other).unwrap();
    let before = timeouts(&mut other);
    let outcome = limited_to(AMPLE_TIME, &name).run(&mut conn, |conn| {
        mem::swap(conn, &mut other);
        Outcome::Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::ConnectionSwapped { .. }));
    assert_eq!(timeouts(&mut conn), before);
}

struct PanicsOnSet;

impl Instrumentation for PanicsOnSet {
    fn on_connection_event(&mut self, event: InstrumentationEvent<'_>) {
        let InstrumentationEvent::FinishQuery { query, .. } = event else { return };
        if query.to_string().starts_with("SET SESSION wait_timeout") {
            panic_on_purpose();
        }
    }
}

/// Returns a lock whose idle limit outlasts the test. If the session ends, the crate must therefore have killed it.
fn limited_to_an_hour(name: &str) -> NamedLock {
    limited_to(NEVER, name)
}

#[test]
fn a_session_whose_timeouts_cannot_be_restored_is_killed() {
    let (pool, name) = (pool_of_one(), unique_name("not_restored"));
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    let outcome = limited_to_an_hour(&name).run(&mut conn, |conn| {
        conn.set_instrumentation(PanicsOnSet);
        Outcome::Ok("precious")
    });
    assert_eq!(outcome.unwrap(), "precious", "it was alone to the end");
    wait_until("the session to be ended", || !is_alive(own_id));
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn a_session_is_killed_if_a_hook_panics_after_its_timeouts_were_shortened() {
    let (pool, name) = (pool_of_one(), unique_name("shortened"));
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    conn.set_instrumentation(PanicsOnSet);
    let section =
        || limited_to_an_hour(&name).run(&mut conn, |_| -> Outcome<()> { unreachable!("the hook panics before") });
    let unwound = catch_unwind(AssertUnwindSafe(section));
    assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"on purpose"));
    wait_until("the session to be ended", || !is_alive(own_id));
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn an_idle_limit_adds_three_round_trips_to_a_section() {
    let (mut conn, name) = (connect(), unique_name("bound_cost"));
    let section = |conn: &mut DbConnection| limited_to(AMPLE_TIME, &name).run(conn, |_| Outcome::Ok(())).unwrap();
    warm_up(|| section(&mut conn));
    assert_eq!(round_trips_of(&mut conn, section), (5, 0));
}

#[test]
fn a_section_with_an_idle_limit_is_refused_in_a_transaction_without_a_query() {
    let (mut conn, name) = (connect(), unique_name("bound_refused"));
    conn.transaction(|conn| {
        let refused = |conn: &mut DbConnection| {
            let outcome = limited_to(AMPLE_TIME, &name).run(conn, |_| Outcome::Ok(()));
            assert_matches!(outcome, Err(NamedLockError::OpenTransaction { .. }));
        };
        assert_eq!(round_trips_of(conn, refused), (0, 0));
        QueryResult::Ok(())
    })
    .unwrap();
}

#[test]
fn a_lock_pool_replaces_a_dead_connection_for_a_section_with_an_idle_limit() {
    let pool = Pool::builder().max_size(1).test_on_check_out(false).connection_timeout(AMPLE_TIME);
    let locks = NamedLockPool::new(pool.build(Manager::new(server().url())).unwrap());
    let own_id = id(&mut locks.pool().get().unwrap());
    kill(own_id);
    wait_until("the killed session to be gone", || !is_alive(own_id));
    let session = locks.run(&limited_to(AMPLE_TIME, &unique_name("bound_dead")), |conn| Outcome::Ok(id(conn))).unwrap();
    assert_ne!(session, own_id);
}

#[derive(Debug, Default, Clone)]
struct HandOffs(Arc<AtomicU32>);

impl HandleLockEvent for HandOffs {
    fn handle_handed_off(&self, _: HandedOffEvent<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// If a `NamedLockPool` passed the held lock from one section to the next, the session would have no idle limit between
/// the two sections.
#[test]
fn a_section_with_an_idle_limit_takes_no_part_in_hand_offs() {
    let (pool, name, hand_offs) =
        (pool_of_one(), LockName::new(unique_name("bound_pool")).unwrap(), HandOffs::default());
    let default = timeouts(&mut pool.get().unwrap());
    let locks =
        NamedLockPool::builder(pool).max_hand_off_time(AMPLE_TIME).event_handler(Box::new(hand_offs.clone())).build();
    let plain = NamedLock::new(&name).unwrap().timeout(AMPLE_TIME);
    let (locks, limited) = (&locks, limited_to(AMPLE_TIME, name.as_str()));
    thread::scope(|scope| {
        let queue = [(&plain, default), (&limited, [20; 3]), (&plain, default)];
        let enqueue = |number: usize, (lock, expected): (&'_ NamedLock, [i64; 3])| {
            let lock = lock.clone();
            scope.spawn(move || assert_eq!(locks.run(&lock, |conn| Outcome::Ok(timeouts(conn))).unwrap(), expected));
            wait_until("the next one in line", || locks.waiting(&name) == number + 1);
        };
        let first = locks.run(&plain, |_| {
            queue.into_iter().enumerate().for_each(|(number, next)| enqueue(number, next));
            Outcome::Ok(())
        });
        first.unwrap();
    });
    assert_eq!(hand_offs.0.load(Ordering::Relaxed), 1, "from the first one to the second");
}
