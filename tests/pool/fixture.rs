//! Helpers that build pools and queue threads for one lock in a known order.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
        mpsc,
    },
    thread,
    time::Duration,
};

use diesel::r2d2::{ManageConnection, Pool, PooledConnection, R2D2Connection};
use diesel_named_lock::{LockName, NamedLock, NamedLockError, NamedLockExt, pool::NamedLockPool};

use testkit::{
    backend::DbConnection,
    common::*,
    round_trips::{session_status, warm_up},
};

pub type Locks = NamedLockPool<Manager>;
pub type Conn = PooledConnection<Manager>;
pub type Outcome<T> = Result<T, NamedLockError>;

pub fn pool(size: u32) -> Pool<Manager> {
    Pool::builder().max_size(size).connection_timeout(AMPLE_TIME).build(Manager::new(server().url())).expect("a pool")
}

/// Returns a pool that doesn't ping a connection at checkout. Use it for sections with a short timeout, which would
/// fail with `NoConnection` if the ping stalled.
pub fn pool_without_ping(size: u32) -> Pool<Manager> {
    let builder = Pool::builder().max_size(size).test_on_check_out(false).connection_timeout(AMPLE_TIME);
    builder.build(Manager::new(server().url())).expect("a pool")
}

/// Returns a `NamedLockPool` whose limits on hand-offs are too high for a test to reach.
pub fn with_unlimited_hand_offs(size: u32) -> Locks {
    NamedLockPool::builder(pool(size)).max_hand_offs(1000).max_hand_off_time(AMPLE_TIME * 10).build()
}

/// Returns a `NamedLockPool` with group confirmation, and with limits on hand-offs that are too high for a test to
/// reach.
pub fn with_group_confirmation<M: ManageConnection>(pool: Pool<M>) -> NamedLockPool<M> {
    let builder = NamedLockPool::builder(pool).max_hand_offs(1000).max_hand_off_time(AMPLE_TIME * 10);
    builder.group_confirmation().build()
}

pub fn lock_name(what: &str) -> LockName {
    LockName::new(unique_name(what)).expect("a valid name")
}

pub fn connections_in_use(locks: &Locks) -> u32 {
    let state = locks.pool().state();
    state.connections - state.idle_connections
}

#[track_caller]
pub fn wait_until_queued(locks: &Locks, name: &LockName, threads: usize) {
    wait_until(&format!("{threads} threads to be in line"), || locks.waiting(name) == threads);
}

/// Acquires the lock on one thread, queues more threads behind it, and then runs `first` in the holder's section.
/// `others` is the number of queued threads. Each queued thread runs `other` with its position in the queue, counted
/// from 0.
///
/// The timeouts are long enough for a long queue on a busy machine.
pub fn run_queued<A: Send, B: Send>(
    locks: &Locks,
    name: &LockName,
    others: usize,
    first: impl FnOnce(&mut Conn) -> A + Send,
    other: impl Fn(&mut Conn, usize) -> B + Sync,
) -> (Outcome<A>, Vec<Outcome<B>>) {
    let (entered, has_entered) = mpsc::channel();
    let (begin, may_begin) = mpsc::channel();
    thread::scope(|scope| {
        let holder = scope.spawn(move || {
            locks.with_named_lock(name, PATIENCE, |conn| {
                entered.send(()).unwrap();
                may_begin.recv_timeout(PATIENCE).expect("the others get in line");
                Ok(first(conn))
            })
        });
        has_entered.recv_timeout(AMPLE_TIME).expect("the first one gets in");
        let other = &other;
        let others: Vec<_> = (0..others)
            .map(|number| {
                let thread = scope.spawn(move || locks.with_named_lock(name, PATIENCE, |conn| Ok(other(conn, number))));
                wait_until_queued(locks, name, number + 1);
                thread
            })
            .collect();
        begin.send(()).unwrap();
        (join(holder), others.into_iter().map(join).collect())
    })
}

fn join<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns how many statements the session has executed, including the one that reads this count.
fn queries(conn: &mut Conn) -> i64 {
    session_status(conn, "Questions")
}

/// Hands off the lock `hand_offs` times on one session. Splits the hand-offs into batches of `stride`, and returns how
/// many statements each batch took. The sections send no statements of their own, apart from reading the session's
/// counter between batches.
pub fn round_trips_of_hand_offs(locks: &Locks, name: &LockName, hand_offs: usize, stride: usize) -> Vec<i64> {
    warm_up_pool(locks, name);
    let sample = |conn: &mut Conn| (id(conn), queries(conn));
    let other = |conn: &mut Conn, number: usize| (number % stride == stride - 1).then(|| sample(conn));
    let (first, others) = run_queued(locks, name, hand_offs, sample, other);
    let (session, mut previous) = first.unwrap();
    let sampling_overhead = {
        let mut conn = locks.pool().get().unwrap();
        let (before, after) = (sample(&mut conn), sample(&mut conn));
        after.1 - before.1
    };
    let between = |(other_session, queries): (u64, i64)| {
        assert_eq!(other_session, session);
        let between = queries - previous - sampling_overhead;
        previous = queries;
        between
    };
    let between = others.into_iter().filter_map(Result::unwrap).map(between).collect();
    assert_free(name.as_str());
    between
}

/// Prepares a section's statements and the hand-off's query on every connection of the pool. `still_holds` uses the
/// same query as a hand-off.
fn warm_up_pool(locks: &Locks, name: &LockName) {
    let mut conns: Vec<_> = (0..locks.pool().max_size()).map(|_| locks.pool().get().unwrap()).collect();
    for conn in &mut conns {
        warm_up(|| NamedLock::new(name).unwrap().run(conn, |conn| conn.still_holds(name)).unwrap());
    }
}

#[track_caller]
pub fn assert_all_ok<A, B>((first, others): (Outcome<A>, Vec<Outcome<B>>)) {
    for outcome in [first.map(drop)].into_iter().chain(others.into_iter().map(|other| other.map(drop))) {
        outcome.expect("every thread in line is served");
    }
}

/// A list to which several threads append, so that a test can check the order of events.
#[derive(Default)]
pub struct Log<T>(Mutex<Vec<T>>);

impl<T: Clone> Log<T> {
    pub fn add(&self, entry: T) {
        self.0.lock().unwrap().push(entry);
    }

    pub fn entries(&self) -> Vec<T> {
        self.0.lock().unwrap().clone()
    }
}

/// How long to sleep so that another thread can return from its section. This is usually enough if that thread is not
/// blocked.
pub const TIME_TO_RETURN: Duration = Duration::from_millis(20);

/// Lets the last section of [`behind_a_quick_section`] see whether the section before it has returned to its caller.
pub struct QuickSection {
    pub returned: AtomicBool,
}

/// Queues three sections, of which the third runs `last`. The second section has an empty closure. With group
/// confirmation, the second section may therefore hand off the lock before the server has confirmed that the lock is
/// still held.
///
/// Returns the results of the second section and of the third section's thread.
pub fn behind_a_quick_section<M, T: Send>(
    locks: &NamedLockPool<M>,
    name: &LockName,
    last: impl FnOnce(&mut diesel::r2d2::PooledConnection<M>, &QuickSection) -> T + Send,
) -> (Outcome<()>, thread::Result<Outcome<T>>)
where
    M: ManageConnection<Connection = DbConnection> + Send + Sync,
    M::Connection: R2D2Connection,
{
    let quick_section = QuickSection { returned: AtomicBool::new(false) };
    let (quick_section, lock) = (&quick_section, NamedLock::new(name).unwrap().timeout(AMPLE_TIME));
    thread::scope(|scope| {
        let first = locks.run(&lock, |_| {
            let quick = scope.spawn(|| {
                let quick = locks.run(&lock, |_| Outcome::Ok(()));
                quick_section.returned.store(true, SeqCst);
                quick
            });
            wait_until("the second thread to be in line", || locks.waiting(name) == 1);
            let last = scope.spawn(|| locks.run(&lock, |conn| Outcome::Ok(last(conn, quick_section))));
            wait_until("the third thread to be in line", || locks.waiting(name) == 2);
            Outcome::Ok((quick, last))
        });
        let (quick, last) = first.expect("the first section asks the server");
        (quick.join().unwrap(), last.join())
    })
}
