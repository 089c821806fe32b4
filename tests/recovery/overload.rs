//! Tests behaviour under many callers, many names, very long input, and waiters that block other callers.

use std::{thread, time::Duration};

use diesel::{Connection, connection::InstrumentationEvent};
use diesel_named_lock::{
    LockName, NamedLock, NamedLockError,
    job::{JobError, SingletonJob},
    nonblocking,
    permits::{Permits, SharedLock},
};
use rustix::time::{ClockId, clock_gettime};
use testkit::{common::*, proxy::Proxy};
use tokio::task::JoinSet;

use crate::fixture::*;

#[tokio::test]
async fn cpu_time_per_task_stays_bounded_when_many_tasks_time_out_together() {
    let locks = nonblocking::pool::NamedLockPool::new(bb8_of(server().tcp_url(), 1));
    let lock = nonblocking::NamedLock::new(unique_name("crowd")).unwrap();
    let _held = locks.acquire(&lock).await.unwrap();
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    tokio::time::pause();
    let cost_each = async |count: u32, wait| {
        let start = cpu_time();
        let request = |_| {
            let (locks, lock) = (locks.clone(), lock.clone().timeout(wait));
            async move { locks.acquire(&lock).await.unwrap_err() }
        };
        assert!(
            (0..count).map(request).collect::<JoinSet<_>>().join_all().await.iter().all(NamedLockError::is_timeout)
        );
        (cpu_time() - start) / count
    };
    let (few, many) = (cost_each(1_000, PATIENCE).await, cost_each(20_000, 2 * PATIENCE).await);
    assert!(many < 4 * few, "{few:?}, {many:?}");
}

#[test]
fn readers_that_do_not_wait_are_not_refused_without_a_writer() {
    let lock = SharedLock::new(unique_name("readers")).unwrap().shared().no_wait();
    let read = |mut conn| (0..25).for_each(|_| lock.run(&mut conn, |_| Outcome::Ok(())).unwrap());
    thread::scope(|scope| drop([(); 32].map(|()| connect()).map(|conn| scope.spawn(|| read(conn)))));
}

#[test]
fn a_reader_that_does_not_wait_is_refused_without_a_retry_while_a_writer_waits() {
    let (name, mut conn) = (unique_name("writer"), connect());
    let (lock, writing) = (SharedLock::new(&name).unwrap(), id(&mut conn));
    let (reading, exclusive) = (lock.shared().acquire(connect()).unwrap(), lock.exclusive().timeout(PATIENCE));
    let writer = in_background(move || exclusive.acquire(conn).is_ok());
    wait_until_waiting(writing);
    let (mut conn, (query, queries)) = (connect(), std::sync::mpsc::channel());
    conn.set_instrumentation(move |event: InstrumentationEvent<'_>| {
        // With the application's own hook, MySQL needs a separate test for a raw transaction.
        let is_test = |sql: String| sql.contains("session_track_gtids");
        query
            .send(matches!(event, InstrumentationEvent::StartQuery { query, .. } if !is_test(query.to_string())))
            .unwrap();
    });
    assert_eq!(lock.shared().try_run(&mut conn, |_| Outcome::Ok(())).unwrap(), None);
    assert_eq!(queries.try_iter().filter(|is_start| *is_start).count(), 3);
    drop(reading);
    assert!(writer.recv_timeout(PATIENCE).unwrap());
}

#[test]
fn a_section_with_very_many_names_times_out_and_leaves_no_lock_held() {
    let (prefix, mut conn) = (unique_name("many"), connect());
    let lock = NamedLock::all_of((0..20_000).map(|number| format!("{prefix}:{number}"))).unwrap();
    let error = lock.timeout(SECOND / 100).run(&mut conn, |_| Outcome::Ok(())).unwrap_err();
    assert!(error.is_timeout(), "{error}");
    assert_eq!(number(&mut conn, "SELECT RELEASE_ALL_LOCKS() AS number"), Some(0));
}

#[test]
fn errors_quote_only_the_start_of_a_long_input() {
    let long = "é".repeat(1_000_000);
    let job = SingletonJob::new("job").unwrap().once_for(&long).run(&mut connect(), |_| Ok::<_, JobError>(()));
    for error in [
        LockName::new(&long).unwrap_err().to_string(),
        LockName::new(format!("\0{long}")).unwrap_err().to_string(),
        LockName::scoped(&format!(":{long}"), "name").unwrap_err().to_string(),
        Permits::new(&long, 2).unwrap_err().to_string(),
        job.unwrap_err().to_string(),
    ] {
        assert!(error.len() < 1000 && error.contains("éé…"), "{} bytes", error.len());
    }
}

/// `docs/permits.md` recommends switching to a new name when a rolling deployment changes the number of permits.
#[test]
fn more_permits_under_a_new_name_are_not_blocked_by_an_old_waiter() {
    let name = unique_name("rollout");
    let old = Permits::new(&name, 2).unwrap().permit().timeout(PATIENCE);
    let holders = [(); 2].map(|()| old.acquire(connect()).unwrap());
    let waiter = in_background(move || old.acquire(connect()).is_ok());
    wait_until("the old waiter", || holder(&format!("{name}:permit#wait")).is_some());
    let new = Permits::new(format!("{name}-8"), 8).unwrap().permit().no_wait();
    let _all = [(); 8].map(|()| new.acquire(connect()).unwrap());
    drop(holders);
    assert!(waiter.recv_timeout(PATIENCE).unwrap());
}

#[test]
fn a_waiter_for_a_permit_whose_host_vanishes_blocks_the_others_for_its_idle_limit() {
    let (name, proxy) = (unique_name("vanished"), Proxy::to(server()));
    let permit = Permits::new(&name, 1).unwrap().permit();
    let (held, conn) = (permit.acquire(connect()).unwrap(), DbConnection::establish(proxy.url()).unwrap());
    let limited = permit.clone().wait_forever().idle_limit(5 * SECOND);
    let _waiter = in_background(move || limited.acquire(conn).is_ok());
    wait_until("the waiter", || holder(&format!("{name}:permit#wait")).is_some());
    proxy.partition();
    drop(held);
    permit.timeout(with_margin(5)).run(&mut connect(), |_| Outcome::Ok(())).unwrap();
}
