//! Tests the recovery of a quorum that is set up as in its guide, while other callers use its pools for other locks.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{RwLock, mpsc},
    thread,
    time::{Duration, Instant},
};

use diesel::connection::SimpleConnection;
use diesel_named_lock::{
    NamedLock,
    quorum::{Quorum, QuorumError},
};
use r2d2::{ManageConnection, Pool};
use test_server::Server;
use testkit::{
    clusters::{in_parallel, resume, start, stop},
    common::*,
    ignoring::{assert_usable, ignoring_pool},
};

use crate::fixture::*;

const IDLE_LIMIT: u32 = 12;
const ANSWER_WITHIN: u32 = 4;

fn pools(servers: &[Server; 3]) -> [Pool<Manager>; 3] {
    servers.each_ref().map(|server| r2d2_of(server.url(), 10))
}

fn quorum_of<M: ManageConnection<Connection = DbConnection>>(pools: &[Pool<M>; 3]) -> Quorum<M> {
    let [a, b, c] = pools.clone();
    Quorum::builder().node("a", a).node("b", b).node("c", c).answer_within(ANSWER_WITHIN * SECOND).build().unwrap()
}

fn lock(name: &str, timeout: Duration) -> NamedLock {
    NamedLock::new(name).unwrap().idle_limit(IDLE_LIMIT * SECOND).timeout(timeout)
}

#[test]
fn every_lock_is_free_in_time_if_hung_closures_fill_the_pool_of_a_frozen_home() {
    freeze_home::<9, 0>();
}

#[test]
fn a_lock_is_free_in_time_if_later_callers_fill_the_pool_of_its_frozen_home() {
    freeze_home::<1, 9>();
}

/// Starts `RUNNING` sections, and suspends their home node (the server on which the closures run their queries). Then
/// starts `LATER` more callers. Asserts that another client gets the running sections' locks in time, and that those
/// sections return `Lost`.
fn freeze_home<const RUNNING: usize, const LATER: usize>() {
    let (servers, names) = (in_parallel(|_| start(&[])), [(); RUNNING].map(|()| unique_name("frozen")));
    let (quorum, elsewhere) = (quorum_of(&pools(&servers)), quorum_of(&pools(&servers)));
    // Make the pools open all of their connections, as they would after a burst of load.
    drop([(); 10].map(|()| quorum.acquire(&lock(&unique_name("busy"), Duration::ZERO)).unwrap()));
    let ((begun, has_begun), frozen) = (mpsc::channel(), RwLock::new(()));
    let hang = |name| {
        quorum.run(&lock(name, PATIENCE), |conn| {
            begun.send(()).unwrap();
            drop(frozen.read());
            let _ = conn.batch_execute("DO 1");
            Ok::<_, QuorumError>(())
        })
    };
    thread::scope(|scope| {
        // The closures block until this write lock is dropped. A panic in the test also drops the lock, whereas a
        // barrier would leave the closures blocked.
        let freezing = frozen.write().unwrap();
        let hung = names.each_ref().map(|name| scope.spawn(|| hang(name)));
        (0..RUNNING).for_each(|_| has_begun.recv_timeout(PATIENCE).expect("a closure begins"));
        stop(&servers[0]);
        drop(freezing);
        for _ in 0..LATER {
            scope.spawn(|| drop(quorum.acquire(&lock(&unique_name("later"), Duration::ZERO))));
        }
        let deadline = Instant::now() + with_margin(2 * IDLE_LIMIT + 4 * ANSWER_WITHIN);
        let next =
            names.iter().try_for_each(|name| elsewhere.acquire(&lock(name, deadline - Instant::now())).map(drop));
        resume(&servers[0]);
        next.expect("the other two nodes are a majority");
        for outcome in hung.map(|section| section.join().unwrap()) {
            assert_matches!(outcome, Err(QuorumError::Lost { .. }));
        }
    });
}

#[test]
fn the_lock_is_not_lost_when_the_pool_of_a_healthy_home_is_full() {
    let servers = in_parallel(|_| start(&[]));
    let pools = pools(&servers);
    let (quorum, _others) = (quorum_of(&pools), [(); 9].map(|()| pools[0].get().unwrap()));
    let long = format!("DO SLEEP({})", 2 * IDLE_LIMIT);
    quorum
        .run(&lock(&unique_name("full"), AMPLE_TIME), |conn| Ok::<_, QuorumError>(conn.batch_execute(&long)?))
        .unwrap();
}

#[test]
fn pools_that_reuse_broken_connections_work_after_a_panic_and_after_a_lost_node() {
    let (servers, name) = (in_parallel(|_| start(&[])), unique_name("ignored"));
    let pools = servers.each_ref().map(|server| ignoring_pool(server.url()));
    let (quorum, lock) = (quorum_of(&pools), lock(&name, AMPLE_TIME));
    catch_unwind(AssertUnwindSafe(|| quorum.run(&lock, |_| -> Result<(), QuorumError> { panic_on_purpose() })))
        .unwrap_err();
    pools.iter().for_each(assert_usable);
    quorum.run(&lock, |conn| Ok::<_, QuorumError>(release_lock(conn, &name))).expect("two of three");
    pools.iter().for_each(assert_usable);
}
