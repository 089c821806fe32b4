//! Starts three servers, builds quorums on them, and inspects their locks.

use std::{
    sync::LazyLock,
    time::{Duration, Instant},
};

use diesel::{
    connection::SimpleConnection,
    r2d2::{Builder, Pool},
};
use diesel_named_lock::{
    NamedLock,
    quorum::{NodeState, Quorum, QuorumBuilder, QuorumError},
};
use test_server::Server;

pub use testkit::clusters::{connect_to, kill_9, process_list, signal, wait_until_waiting_on};
use testkit::{
    backend::DbConnection,
    clusters::{in_parallel, start},
    common::{AMPLE_TIME, Manager, PATIENCE, get_lock, id, number, release_lock, unique_name, wait_until},
};

pub const NAMES: [&str; 3] = ["a", "b", "c"];

/// The response time limit for tests that have to wait until a silent or dead node times out. It is long enough for a
/// healthy node to respond on a busy machine.
pub const ANSWER_WITHIN: Duration = Duration::from_secs(8);

/// The idle limit for tests that have to outlast their idle limit. A node counts as lost if its periodic check is late
/// by a third of the limit, so this value allows a delay of [`ANSWER_WITHIN`].
pub const SHORT_IDLE_LIMIT: Duration = ANSWER_WITHIN.saturating_mul(3);

/// A guard removes a node that is silent for two thirds of the idle limit. This value is long enough that a healthy
/// node is not removed on a busy machine.
pub const IDLE_LIMIT: Duration = Duration::from_secs(12);

pub const REFUSING_ADDRESS: &str = "root@127.0.0.1:1/test";

pub type TestQuorum = Quorum<Manager>;

/// Returns the three servers that all tests share. A test must not stop, kill or reconfigure them.
pub fn servers() -> &'static [Server; 3] {
    static SERVERS: LazyLock<[Server; 3]> = LazyLock::new(start_three_servers);
    &SERVERS
}

/// Starts three servers for a single test, which may stop, kill or reconfigure them.
pub fn start_three_servers() -> [Server; 3] {
    in_parallel(|_| start(&[]))
}

pub fn pool_to(url: &str) -> Pool<Manager> {
    pool_builder().build_unchecked(Manager::new(url))
}

/// Returns a builder with the settings of [`pool_to`], for a test that changes some of them.
pub fn pool_builder() -> Builder<Manager> {
    Pool::builder().max_size(8).min_idle(Some(0)).connection_timeout(AMPLE_TIME)
}

/// Returns a quorum builder with the nodes `a`, `b` and `c`, each with a new pool.
pub fn builder_for_urls(urls: [&str; 3]) -> QuorumBuilder<Manager> {
    builder_for_pools(&urls.map(pool_to))
}

pub fn builder_for_pools(pools: &[Pool<Manager>; 3]) -> QuorumBuilder<Manager> {
    NAMES.iter().zip(pools).fold(Quorum::builder(), |builder, (name, pool)| builder.node(*name, pool.clone()))
}

/// Builds a quorum with its own pools and its own queue, so that it behaves like a separate client process.
pub fn quorum_of(servers: &[Server; 3]) -> TestQuorum {
    builder_for_urls(urls(servers)).answer_within(ANSWER_WITHIN).build().unwrap()
}

/// Builds a quorum whose response time limit is so long that it never skips a slow node. Don't use it in a test that
/// needs a node to time out.
pub fn patient_quorum_of(servers: &[Server; 3]) -> TestQuorum {
    builder_for_urls(urls(servers)).answer_within(PATIENCE).build().unwrap()
}

/// Builds a new quorum on the shared servers, with a very long response time limit.
pub fn quorum() -> TestQuorum {
    patient_quorum_of(servers())
}

pub fn urls(servers: &[Server; 3]) -> [&str; 3] {
    servers.each_ref().map(Server::url)
}

pub fn lock(name: &str) -> NamedLock {
    NamedLock::new(name).unwrap().timeout(PATIENCE)
}

/// Returns a lock with a new name, for a section that must acquire all nodes or a particular node. A lock that was just
/// used may still be held on one node, because a release waits only for the confirmations that it needs.
pub fn unheld_lock() -> NamedLock {
    lock(&unique_name("unheld"))
}

/// Acquires the lock on the first node only, and returns the holding connection. Sections will wait on that node.
pub fn hold_on_first_node(servers: &[Server; 3], name: &str) -> DbConnection {
    hold_on(&servers[0], name)
}

/// Acquires the lock on one server, and returns the holding connection.
pub fn hold_on(server: &Server, name: &str) -> DbConnection {
    let mut conn = connect_to(server);
    assert_eq!(get_lock(&mut conn, name, 0), Some(1), "{name} is free at first");
    conn
}

/// Returns the ID of the session that holds the lock on each server.
pub fn holders(servers: &[Server; 3], name: &str) -> [Option<u64>; 3] {
    let holder = format!("SELECT CAST(IS_USED_LOCK('{name}') AS SIGNED) AS number");
    servers.each_ref().map(|server| number(&mut connect_to(server), &holder).map(|id| id as u64))
}

/// Asserts that the lock can be acquired on each server. This first waits for the lock to become free, because a
/// section may return before the last node has released the lock.
#[track_caller]
pub fn assert_free(servers: &[Server; 3], name: &str) {
    wait_until(&format!("{name} to be free everywhere"), || holders(servers, name) == [None; 3]);
    for server in servers {
        let mut conn = connect_to(server);
        assert_eq!(get_lock(&mut conn, name, 0), Some(1), "{name} can't be had");
        release_lock(&mut conn, name);
    }
}

/// Waits until a section that is waiting for its lock no longer relies on what it has read about the servers. After a
/// second, its wait counts as long.
pub fn wait_until_server_info_expires() {
    let start = Instant::now();
    wait_until("a second to pass", || start.elapsed() > Duration::from_millis(1100));
}

pub fn set_read_only(server: &Server, value: &str) {
    connect_to(server).batch_execute(&format!("SET GLOBAL read_only = {value}")).unwrap();
}

/// Opens the pool's first connection, which the next section will use, and returns the ID of its session.
pub fn first_session(pool: &Pool<Manager>) -> u64 {
    id(&mut pool.get().unwrap())
}

pub fn kill_session(server: &Server, session: u64) {
    connect_to(server).batch_execute(&format!("KILL {session}")).expect("KILL");
}

pub fn waits_for_lock(server: &Server, session: u64) -> bool {
    let list = process_list();
    let waits = format!("SELECT COUNT(*) AS number FROM {list} WHERE STATE = 'User lock' AND ID = {session}");
    number(&mut connect_to(server), &waits) == Some(1)
}

/// Returns the number of sessions on the server that wait for any named lock.
pub fn waiters(server: &Server) -> usize {
    let waits = format!("SELECT COUNT(*) AS number FROM {} WHERE STATE = 'User lock'", process_list());
    number(&mut connect_to(server), &waits).expect("a count") as usize
}

/// Acquires and releases a lock repeatedly, until all three nodes are members and the release succeeds.
#[track_caller]
pub fn wait_until_all_nodes_are_used(quorum: &TestQuorum) {
    let lock = unheld_lock();
    wait_until("all nodes to be used", || {
        let guard = quorum.acquire(&lock).unwrap();
        let all = guard.nodes() == NAMES;
        guard.release().is_ok() && all
    });
}

pub fn node_state<'a>(error: &'a QuorumError, node: &str) -> &'a NodeState {
    let nodes = match error {
        QuorumError::Timeout { nodes, .. }
        | QuorumError::NoMajority { nodes, .. }
        | QuorumError::Lost { nodes, .. } => nodes,
        other => panic!("{other}"),
    };
    &nodes.iter().find(|report| report.node == node).expect("the node").state
}

/// Asserts that the closure has not run because no node could be its home, and that the error says `why`.
#[track_caller]
pub fn assert_no_home(error: &QuorumError, why: &str) {
    assert!(error.is_transient() && !error.work_ran() && !error.is_timeout(), "{error:?}");
    assert!(error.to_string().contains(why), "{error}");
}

#[track_caller]
pub fn assert_node_failed(error: &QuorumError, node: &str, why: &str) {
    let NodeState::Failed(reason) = node_state(error, node) else { panic!("{error}") };
    assert!(reason.contains(why), "{error}");
}
