//! Tests that a *standby*, which waits for a lock while servers are restarted or promoted, writes on the primary.

use std::{
    thread::{self, JoinHandle},
    time::Duration,
};

use diesel::connection::SimpleConnection;
use diesel_named_lock::quorum::QuorumError;
use test_server::Server;
use testkit::{
    backend::DbConnection,
    common::{LONG_PATIENCE, NEVER, PATIENCE, get_lock, id, number, release_lock, wait_at_most, wait_until},
    interrupting::InterruptingProxy,
};

use crate::fixture::*;

/// Each [`Cluster`] has its own servers, so all clusters can use the same lock name.
const NAME: &str = "standby";

#[test]
fn a_standby_writes_on_a_primary_that_has_restarted() {
    let mut cluster = Cluster::start();
    for primary in [0, 2] {
        cluster.promote(primary);
        cluster.add_standby();
        cluster.restart(primary);
        cluster.assert_standbys_write();
    }
}

#[test]
fn a_standby_writes_on_a_replica_that_has_restarted_and_was_then_promoted() {
    let mut cluster = Cluster::start();
    cluster.add_standby();
    cluster.restart(1);
    cluster.promote(1);
    cluster.assert_standbys_write();
}

#[test]
fn a_standby_writes_on_the_primary_after_a_rolling_restart_with_a_switchover_and_back() {
    let mut cluster = Cluster::start();
    cluster.add_standby();
    cluster.restart(2);
    cluster.restart(1);
    cluster.promote(1);
    cluster.restart(0);
    cluster.promote(0);
    cluster.assert_standbys_write();
}

/// The standbys that have yielded queue on the second node, so the standby that gets a majority may find that node
/// busy. To make this certain, the holder releases the second node last.
#[test]
fn standbys_write_on_a_node_that_was_promoted_after_the_holder_lost_the_first_node() {
    let mut cluster = Cluster::start();
    (0..3).for_each(|_| cluster.add_patient_standby());
    kill_session(&cluster.servers[0], id(&mut cluster.holder[0]));
    wait_until("the standbys to yield", || waiters(&cluster.servers[1]) == 3);
    cluster.holder[0] = connect_to(&cluster.servers[0]);
    cluster.add_patient_standby();
    cluster.promote(1);
    wait_until_server_info_expires();
    cluster.release(&[2, 0]);
    wait_until("the last standby to act", || waiters(&cluster.servers[1]) == 4 || cluster.standbys[3].is_finished());
    cluster.assert_standbys_write();
}

#[test]
fn a_standby_that_cannot_hold_a_writable_node_waits_until_it_can() {
    let mut cluster = Cluster::start();
    cluster.promote(2);

    // Another session keeps the lock on the primary.
    cluster.hold();
    cluster.release(&[1, 0]);
    let quorum = quorum_of(&cluster.servers);
    assert_eq!(quorum.try_run(&lock(NAME), |_| Ok::<_, QuorumError>(())).unwrap(), None);
    let busy = quorum.run(&lock(NAME).timeout(Duration::from_millis(200)), |_| Ok::<_, QuorumError>(()));
    assert!(busy.as_ref().is_err_and(QuorumError::is_timeout), "{busy:?}");

    // The primary is down. A standby that can't use it must leave the lock to other clients between its attempts.
    cluster.add_standby();
    kill_9(&cluster.servers[2]);
    cluster.release(&[1, 0]);
    quorum.acquire(&lock(NAME)).unwrap().release().unwrap();
    assert!(!cluster.standbys[0].is_finished(), "{:?}", cluster.standbys.remove(0).join());
    set_read_only(&cluster.servers[1], "OFF");
    cluster.standbys.remove(0).join().unwrap().unwrap();
    assert_eq!(number(&mut cluster.holder[1], "SELECT COUNT(*) AS number FROM writes"), Some(1));
}

#[test]
fn a_standby_that_loses_its_majority_before_its_closure_starts_keeps_waiting() {
    let mut cluster = Cluster::start();
    cluster.add_patient_standby();
    // Without a writable node, the standby keeps all nodes, and waits for a promotion.
    set_read_only(&cluster.servers[0], "ON");
    wait_until_server_info_expires();
    cluster.release(&[2, 1, 0]);
    let mut sessions = [None; 3];
    wait_until("the standby to hold all nodes", || {
        sessions = holders(&cluster.servers, NAME);
        sessions.iter().all(Option::is_some)
    });
    wait_until_server_info_expires();
    for (conn, session) in cluster.holder.iter_mut().zip(sessions) {
        // The standby may already have closed this session after it lost another one.
        let _ = conn.batch_execute(&format!("KILL {}", session.unwrap()));
    }
    cluster.promote(0);
    cluster.standbys.remove(0).join().unwrap().unwrap();
    assert_eq!(number(&mut cluster.holder[0], "SELECT COUNT(*) AS number FROM writes"), Some(1));
}

/// The query fails on a node that the standby holds, and on one that is busy. The connections are otherwise healthy, so
/// their pools would keep them.
#[test]
fn a_standby_discards_a_connection_on_which_it_cannot_read_whether_the_node_is_writable() {
    for node in [1, 2] {
        let proxy = InterruptingProxy::to(servers()[node].tcp_url());
        let mut urls = urls(servers());
        urls[node] = proxy.url();
        let (pools, lock) = (urls.map(pool_to), unheld_lock());
        let (sessions, name) = (pools.each_ref().map(first_session), lock.names()[0].as_str().to_owned());
        let [mut first, mut third] = [0, 2].map(|node| hold_on(&servers()[node], &name));
        let quorum = builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap();
        let standby = thread::spawn(move || quorum.run(&lock.timeout(NEVER), |_| Ok::<_, QuorumError>(())));
        wait_until("the standby to wait", || waits_for_lock(&servers()[0], sessions[0]));
        wait_until_server_info_expires();

        proxy.interrupt(u32::MAX, "@@datadir");
        release_lock(&mut first, &name);
        let count = format!("SELECT COUNT(*) AS number FROM {} WHERE ID = {}", process_list(), sessions[node]);
        wait_until("the session to end", || number(&mut connect_to(&servers()[node]), &count) == Some(0));
        release_lock(&mut third, &name);
        standby.join().unwrap().expect("the other two nodes are a majority");
        assert_free(servers(), &name);
    }
}

/// Three servers of which one is writable, with a holder of the lock and its standbys.
struct Cluster {
    servers: [Server; 3],
    primary: usize,
    /// The holder's session on each node. Unlike a guard, these let a test choose the order of the releases.
    holder: [DbConnection; 3],
    /// The quorum of each standby.
    quorums: Vec<TestQuorum>,
    standbys: Vec<JoinHandle<Result<(), QuorumError>>>,
}

impl Cluster {
    /// Starts the servers, with the first as the primary. The account `app` can't write on a read-only server.
    fn start() -> Self {
        let servers = start_three_servers();
        let mut holder = servers.each_ref().map(connect_to);
        for conn in &mut holder {
            conn.batch_execute(
                "CREATE TABLE writes (n INT); CREATE USER app; GRANT ALL ON test.* TO app; FLUSH TABLES",
            )
            .unwrap();
        }
        let mut cluster = Self { servers, primary: 0, holder, quorums: Vec::new(), standbys: Vec::new() };
        cluster.promote(0);
        cluster
    }

    /// Makes `primary` the only writable node.
    fn promote(&mut self, primary: usize) {
        self.primary = primary;
        for (node, server) in self.servers.iter().enumerate() {
            set_read_only(server, if node == primary { "OFF" } else { "ON" });
        }
    }

    /// Makes the holder acquire each node that it lacks.
    fn hold(&mut self) {
        for (conn, holder) in self.holder.iter_mut().zip(holders(&self.servers, NAME)) {
            if holder != Some(id(conn)) {
                assert_eq!(get_lock(conn, NAME, PATIENCE.as_secs() as u32), Some(1));
            }
        }
    }

    fn release(&mut self, nodes: &[usize]) {
        for node in nodes {
            release_lock(&mut self.holder[*node], NAME);
        }
    }

    fn add_standby(&mut self) {
        self.add_standby_with(ANSWER_WITHIN);
    }

    /// Adds a standby that never gives up on a slow node or a busy home.
    fn add_patient_standby(&mut self) {
        self.add_standby_with(NEVER);
    }

    /// Starts a client that waits behind the holder, and then inserts a row.
    fn add_standby_with(&mut self, answer_within: Duration) {
        self.hold();
        let urls = urls(&self.servers).map(|url| url.replacen("root", "app", 1));
        let quorum =
            builder_for_urls(urls.each_ref().map(String::as_str)).answer_within(answer_within).build().unwrap();
        self.quorums.push(quorum.clone());
        self.standbys.push(thread::spawn(move || {
            quorum.run(&lock(NAME).timeout(NEVER), |conn| Ok(conn.batch_execute("INSERT INTO writes VALUES (1)")?))
        }));
        self.wait_for_standbys(None);
    }

    /// Waits until each standby queues on some node. The node `down` is not queried.
    fn wait_for_standbys(&self, down: Option<usize>) {
        let running = || (0..3).filter(|node| Some(*node) != down).map(|node| &self.servers[node]);
        let all_wait = || running().map(waiters).sum::<usize>() == self.standbys.len();
        wait_at_most(LONG_PATIENCE, "the standbys to wait", all_wait);
    }

    /// Restarts a node in its present role, and waits until all clients can use it again.
    fn restart(&mut self, node: usize) {
        kill_9(&self.servers[node]);
        self.wait_for_standbys(Some(node));
        self.servers[node].start_again_with(&["--read-only"]).unwrap();
        self.promote(self.primary);
        self.holder[node] = connect_to(&self.servers[node]);
        self.hold();
        self.quorums.iter().for_each(wait_until_all_nodes_are_used);
    }

    /// Releases the lock on `nodes` in that order once the standbys' wait is long, and returns their results.
    fn hand_over(&mut self, nodes: &[usize]) -> Vec<Result<(), QuorumError>> {
        wait_until_server_info_expires();
        self.release(nodes);
        self.quorums.clear();
        self.standbys.drain(..).map(|standby| standby.join().unwrap()).collect()
    }

    fn assert_standbys_write(&mut self) {
        // A standby does not wait for a node to which it has just reconnected, so release the node with the queue last.
        let mut nodes = [0, 1, 2];
        nodes.sort_by_cached_key(|node| waiters(&self.servers[*node]));
        let results = self.hand_over(&nodes);
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        let rows = number(&mut self.holder[self.primary], "SELECT COUNT(*) AS number FROM writes");
        assert_eq!(rows, Some(results.len() as i64));
        assert_free(&self.servers, NAME);
    }
}
