//! Tests that an async lock holder survives a short network stall, and times out after two thirds of its idle limit.

use std::{assert_matches, sync::Arc, time::Duration};

use diesel_named_lock::{
    NamedLockError,
    job::{JobError, JobOutcome},
    migration::{MIGRATIONS, MigrationExt},
    nonblocking::{NamedLock, NamedLockExt, job::SingletonJob, leadership::LeaderElection, pool::NamedLockPool},
};
use testkit::{common::*, database::database, proxy::Proxy};
use tokio::{
    task::JoinHandle,
    time::{self, Instant, sleep},
};

use crate::fixture::*;

const IDLE_LIMIT: Duration = Duration::from_mins(1);

/// Partitions the network until 15 seconds after the client next sends data. The returned task ends when the stall
/// does.
fn stall(proxy: &Arc<Proxy>) -> JoinHandle<()> {
    proxy.partition();
    let proxy = proxy.clone();
    tokio::task::spawn_blocking(move || {
        proxy.until_withheld();
        std::thread::sleep(15 * SECOND);
        proxy.resume();
    })
}

async fn connection() -> (Arc<Proxy>, AsyncDbConnection) {
    let proxy = Arc::new(Proxy::to(server()));
    (proxy.clone(), establish(proxy.url()).await.unwrap())
}

fn lock() -> NamedLock {
    NamedLock::new(unique_name("stalled")).unwrap().idle_limit(IDLE_LIMIT)
}

#[tokio::test]
async fn a_job_runs_once_despite_stalls_during_and_after_its_closure() {
    let (proxy, database) = (Arc::new(Proxy::to(server())), database());
    database.connect().run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    let mut conn = establish(&url_through(&proxy, &database)).await.unwrap();
    let job = SingletonJob::new(unique_name("stalled")).unwrap().once_for(1).idle_limit(IDLE_LIMIT);
    let outcome = job.run_kept_alive(&mut conn, async |watch, _| {
        stall(&proxy).await.unwrap();
        until(AMPLE_TIME, "a ping", || watch.is_lost() || watch.silent_for() < 5 * SECOND).await;
        stall(&proxy);
        Ok::<_, JobError>(watch.is_lost())
    });
    assert_eq!(outcome.await.unwrap(), JobOutcome::Ran(false));
    assert_matches!(job.run(&mut conn, async |_| Ok::<_, JobError>(())).await, Ok(JobOutcome::NotDue { .. }));
}

/// TCP resends lost packets at doubling intervals, so the connection stalls for longer than the outage lasts.
#[tokio::test]
async fn a_job_survives_the_loss_of_all_packets_for_nearly_a_third_of_its_idle_limit() {
    let (proxy, mut conn) = connection().await;
    let job = SingletonJob::new(unique_name("packet_loss")).unwrap().idle_limit(IDLE_LIMIT);
    let outcome = job.run_kept_alive(&mut conn, async |watch, _| {
        let proxy = proxy.clone();
        tokio::task::spawn_blocking(move || proxy.lose_packets_for(IDLE_LIMIT / 3 - SECOND)).await.unwrap();
        assert!(watch.silent_for() > 15 * SECOND, "the pings got through");
        Ok::<_, JobError>(watch.is_lost())
    });
    assert_eq!(outcome.await.unwrap(), JobOutcome::Ran(false));
}

#[tokio::test]
async fn a_guard_survives_stalls_during_keep_alive_and_release() {
    let (proxy, conn) = connection().await;
    let watched = lock().acquire(conn).await.unwrap().keep_alive(SECOND).await.unwrap();
    stall(&proxy).await.unwrap();
    assert!(!watched.is_lost());
    let guard = watched.into_guard().await;
    stall(&proxy);
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_leader_survives_a_stall() {
    let proxy = Arc::new(Proxy::to(server()));
    let url = proxy.url().to_owned();
    let election = LeaderElection::new(unique_name("stalled"), move || establish(&url)).unwrap().idle_limit(IDLE_LIMIT);
    let leader = election.campaign(AMPLE_TIME).await.unwrap();
    stall(&proxy).await.unwrap();
    assert!(leader.is_leader());
    leader.resign().await.unwrap();
}

#[tokio::test]
async fn still_holds_in_a_nested_section_of_a_pool_survives_a_stall() {
    let (proxy, inner) = (Arc::new(Proxy::to(server())), unique_name("inner"));
    let (locks, lock) = (NamedLockPool::new(bb8_of(proxy.url(), 10)), lock());
    let holds = locks.run(&lock, async |conn| {
        conn.with_named_lock(inner.clone(), AMPLE_TIME, async |conn| {
            stall(&proxy);
            conn.still_holds(inner).await
        })
        .await
    });
    assert!(holds.await.unwrap());
}

/// Tokio's clock is paused in this test, so the measured times are exact on any machine.
#[tokio::test]
async fn a_holder_times_out_after_two_thirds_of_its_idle_limit_and_other_connections_after_ten_seconds() {
    let (proxy, mut conn) = connection().await;
    let mut other = establish(proxy.url()).await.unwrap();
    let outcome = lock().run(&mut conn, async |conn| {
        proxy.partition();
        time::pause();
        let start = Instant::now();
        conn.keep_alive_while(SECOND, async |watch| {
            other.still_holds("other").await.unwrap_err();
            assert_eq!(start.elapsed().as_secs(), 10);
            while !watch.is_lost() {
                sleep(SECOND / 10).await;
            }
            assert_eq!(start.elapsed().as_secs(), 40);
        })
        .await;
        Ok(())
    });
    assert_matches!(outcome.await, Err(NamedLockError::Lost { .. }));
}
