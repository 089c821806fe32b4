//! Tests what a `NamedLockPool` does with the connection of a task that is dropped while it waits on the server.

use std::{
    future::poll_fn,
    task::Poll,
    time::{Duration, Instant},
};

use diesel_async::pooled_connection::deadpool::Pool;
use diesel_named_lock::{NamedLockError, nonblocking::pool::NamedLockPool};
use testkit::nonblocking::polling::async_driver_url;
use testkit::{
    backend::{AsyncDbConnection, Db},
    common::{connect, get_lock, hold_elsewhere, number, process_list, unique_name},
    database::{Database, database},
    nonblocking::{LONG, Manager, drop_when, polling::poll_at_most, until},
};
use tokio::{
    runtime::Handle,
    task::yield_now,
    time::{self, sleep},
};

/// The number of closing sessions that a pool allows in addition to its size. A session that waits for a lock lives on
/// for a moment after its connection is closed.
const MAX_CLOSING: usize = 16;
const SECOND: Duration = Duration::from_secs(1);

type Locks = NamedLockPool<Pool<AsyncDbConnection>, Db>;

fn locks_in(database: &Database) -> Locks {
    NamedLockPool::new(
        Pool::builder(Manager::new(async_driver_url(&database.tcp_url()))).max_size(MAX_CLOSING + 1).build().unwrap(),
    )
}

async fn run_empty_section(locks: &Locks, name: &str, timeout: Duration) -> Result<(), NamedLockError> {
    locks.with_named_lock(name, timeout, async |_| Ok(())).await
}

fn waiting_sessions(database: &Database) -> usize {
    let condition = format!("DB = '{}' AND STATE = 'User lock'", database.name);
    let query = format!("SELECT COUNT(*) AS number FROM {} WHERE {condition}", process_list());
    number(&mut connect(), &query).unwrap() as usize
}

#[tokio::test]
async fn sixteen_dropped_waits_free_their_pool_slots_within_a_second_and_the_seventeenth_takes_longer() {
    let (locks, _database) = loop {
        let (database, mut elsewhere) = (database(), connect());
        let (locks, names) = (locks_in(&database), [(); MAX_CLOSING + 1].map(|()| unique_name("closing")));
        names.iter().for_each(|name| assert_eq!(get_lock(&mut elsewhere, name, 0), Some(1)));
        let mut waits = names.each_ref().map(|name| Box::pin(run_empty_section(&locks, name, LONG)));
        let all = poll_fn(|cx| -> Poll<()> {
            assert!(waits.iter_mut().all(|wait| wait.as_mut().poll(cx).is_pending()));
            Poll::Pending
        });
        drop_when(all, "all of them to wait", || waiting_sessions(&database) == names.len()).await;
        let start = Instant::now();
        drop(waits);
        // The pool counts a session as closing only for a limited time. If dropping the waits took too long, the first
        // session's time may have run out before the last wait was dropped, so start over.
        if start.elapsed() < SECOND {
            break (locks, database);
        }
    };
    time::pause();
    sleep(SECOND).await;
    assert_eq!(locks.pool().status().size, 1);
    sleep(SECOND).await;
    assert_eq!(locks.pool().status().size, 0);
}

#[tokio::test]
async fn a_dropped_wait_continues_for_a_queued_task_until_that_task_times_out() {
    let (database, name) = (database(), unique_name("kept"));
    let (locks, _elsewhere) = (locks_in(&database), hold_elsewhere(&name));
    let mut first = Box::pin(run_empty_section(&locks, &name, LONG));
    drop_when(&mut first, "the first to wait", || waiting_sessions(&database) == 1).await;
    time::pause();
    let mut second = Box::pin(run_empty_section(&locks, &name, SECOND / 10));
    assert!(poll_at_most(1, &mut second).await.is_none(), "it is in line");
    drop(first);
    yield_now().await;
    assert_eq!(locks.pool().status().size, 1);
    assert!(second.await.unwrap_err().is_timeout());
    assert_eq!(locks.pool().status().size, 0);
    time::resume();
    until("no task to be left", || Handle::current().metrics().num_alive_tasks() == 0).await;
}
