//! Stress tests that drop sections at random moments, and at each of their awaits in order. No lock or pool slot may
//! leak.

pub mod drop_point;
mod lock;
mod observer;
mod section;
pub mod source;
pub mod work;

use std::{
    array, env,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use testkit::{
    common::{AMPLE_TIME, PATIENCE, assert_free_soon},
    nonblocking::{bb8_of, deadpool_of, id},
};
use tokio::{
    runtime::Builder,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use self::{
    drop_point::DropPoint,
    lock::Lock,
    observer::{Dropped, Observer},
    section::{Ended, Section, assert_ok_or_timeout, random_timeout},
    source::{Plain, Source},
    work::{Work, assert_in_sync},
};

const TASKS: usize = 6;
/// The size of the pool. It is smaller than `TASKS`, so that tasks compete for connections.
const CONNECTIONS: usize = 4;

/// Returns how many sections each test should drop, summed over its two runtimes. Set `STORM_DROPS=20000` for a long
/// run.
fn drops_wanted() -> usize {
    env::var("STORM_DROPS").map_or(400, |drops| drops.parse().expect("a number of drops"))
}

fn min_drops_per_phase() -> usize {
    drops_wanted() / 50
}

struct Storm<S> {
    source: S,
    is_owned: bool,
    shared: [Lock; 2],
    dropped: Arc<Dropped>,
    /// The number of dropped sections, indexed by the `Phase` in which they were dropped.
    drops: [AtomicUsize; 3],
}

impl<S: Source> Storm<S> {
    fn drops(&self) -> [usize; 3] {
        self.drops.each_ref().map(|count| count.load(SeqCst))
    }

    /// Returns whether enough sections were dropped, both in total and in each phase. Also returns `true` after ten
    /// times the wanted total, so that the test ends even if one phase is never hit.
    fn is_over(&self) -> bool {
        let (drops, wanted) = (self.drops(), drops_wanted() / 2);
        let all: usize = drops.iter().sum();
        all >= 10 * wanted || all >= wanted && drops.iter().all(|count| *count > min_drops_per_phase())
    }

    /// Checks out a connection, and returns it with its connection id. Asserts that the connection is in sync and
    /// didn't belong to a dropped section.
    async fn check_out(&self) -> (S::Conn, i64) {
        let mut conn = timeout(PATIENCE, self.source.get()).await.expect("a connection: a slot of the pool is lost");
        assert_in_sync(&mut conn).await;
        let session = id(&mut conn).await as i64;
        assert!(!self.dropped.contains(session), "the connection of a dropped section was handed out again");
        (conn, session)
    }

    async fn run_task(self: Arc<Self>, own: Arc<Lock>) {
        while !self.is_over() {
            let (mut conn, session) = self.check_out().await;
            for _ in 0..fastrand::usize(1..10) {
                let lock = self.shared.get(fastrand::usize(..4)).unwrap_or(&own);
                let work = Work::ALL[fastrand::usize(..Work::ALL.len())];
                let section = Section { lock, timeout: random_timeout(), work, is_owned: self.is_owned };
                match section.run(conn, DropPoint::random(30)).await {
                    Ended::Completed(back, outcome) => {
                        assert_ok_or_timeout(&outcome);
                        conn = back;
                    }
                    Ended::Dropped(kept_conn, phase) => {
                        self.dropped.record(session);
                        self.drops[phase as usize].fetch_add(1, SeqCst);
                        if kept_conn.is_some() {
                            // Keep the broken connection for a moment, as a caller might before returning it to the
                            // pool.
                            sleep(Duration::from_millis(fastrand::u64(..4))).await;
                        }
                        break;
                    }
                }
            }
        }
    }

    async fn run_all_tasks(self: Arc<Self>) -> Duration {
        let mut own = Vec::new();
        for _ in 0..TASKS {
            own.push(Arc::new(Lock::new().await));
        }
        let locks = own.iter().map(|lock| &**lock).chain(&self.shared);
        let names = locks.flat_map(|lock| [lock.name.clone(), lock.inner.clone()]).collect();
        let observer = Observer::start(names, self.dropped.clone());
        let tasks: Vec<_> = own.into_iter().map(|own| tokio::spawn(self.clone().run_task(own))).collect();
        for task in tasks {
            task.await.unwrap();
        }
        let mut all = Vec::new();
        for _ in 0..CONNECTIONS {
            all.push(self.check_out().await);
        }
        spawn_blocking(|| observer.finish()).await.unwrap()
    }
}

fn storm<S: Source>(is_owned: bool, open: impl AsyncFn() -> S) {
    for mut runtime in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        let runtime = runtime.worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(async {
            let (source, shared) = (open().await, [Lock::new().await, Lock::new().await]);
            let drops = array::from_fn(|_| AtomicUsize::new(0));
            let storm = Arc::new(Storm { source, is_owned, shared, dropped: Arc::default(), drops });
            let longest = storm.clone().run_all_tasks().await;
            let drops = storm.drops();
            let kind = thread::current().name().unwrap_or_default().to_owned();
            println!("{kind}: dropped in acquire, closure, release {drops:?}, every lock free after {longest:?}");
            assert!(drops.iter().all(|count| *count > min_drops_per_phase()), "{drops:?}");
        });
    }
}

#[test]
fn random_drops_leak_nothing_on_borrowed_plain_connections() {
    storm(false, async || Plain);
}

#[test]
fn random_drops_leak_nothing_on_owned_plain_connections() {
    storm(true, async || Plain);
}

#[test]
fn random_drops_leak_nothing_on_borrowed_bb8_connections() {
    storm(false, async || bb8_of(CONNECTIONS as u32).await);
}

#[test]
fn random_drops_leak_nothing_on_owned_bb8_connections() {
    storm(true, async || bb8_of(CONNECTIONS as u32).await);
}

#[test]
fn random_drops_leak_nothing_on_borrowed_deadpool_connections() {
    storm(false, async || deadpool_of(CONNECTIONS));
}

#[test]
fn random_drops_leak_nothing_on_owned_deadpool_connections() {
    storm(true, async || deadpool_of(CONNECTIONS));
}

/// Drops one section at its first await, another at its second await, and so on until a section completes. Asserts
/// after each drop that the locks become free.
async fn drop_at_every_await<S: Source>(is_owned: bool, source: S) {
    let lock = Arc::new(Lock::new().await);
    let mut counts = [0; 3];
    for work in Work::ALL {
        let section = Section { lock: &lock, timeout: AMPLE_TIME, work, is_owned };
        for drop_point in [DropPoint::Polls, DropPoint::Unread] {
            for polls in 1.. {
                let mut conn = timeout(PATIENCE, source.get()).await.expect("a connection: a slot of the pool is lost");
                assert_in_sync(&mut conn).await;
                let kept_conn = match section.run(conn, drop_point(polls)).await {
                    Ended::Dropped(kept_conn, phase) => {
                        counts[phase as usize] += 1;
                        // Keep the connection until the locks have been checked, because they must become free even
                        // while the caller still has it.
                        kept_conn
                    }
                    Ended::Completed(_, outcome) => {
                        assert!(outcome.is_ok(), "{outcome:?}");
                        break;
                    }
                };
                let lock = lock.clone();
                spawn_blocking(move || [&lock.name, &lock.inner].map(|name| assert_free_soon(name))).await.unwrap();
                drop(kept_conn);
            }
        }
    }
    assert!(counts.iter().all(|count| *count >= 2 * Work::ALL.len()), "{counts:?}");
}

#[tokio::test]
async fn a_drop_at_any_await_frees_the_locks_on_plain_connections() {
    drop_at_every_await(false, Plain).await;
    drop_at_every_await(true, Plain).await;
}

#[tokio::test]
async fn a_drop_at_any_await_frees_the_locks_on_bb8() {
    drop_at_every_await(false, bb8_of(1).await).await;
    drop_at_every_await(true, bb8_of(1).await).await;
}

#[tokio::test]
async fn a_drop_at_any_await_frees_the_locks_on_deadpool() {
    drop_at_every_await(false, deadpool_of(1)).await;
    drop_at_every_await(true, deadpool_of(1)).await;
}
