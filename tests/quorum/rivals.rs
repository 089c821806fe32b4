//! Tests that clients which wait for a lock, its *rivals*, don't keep a node from the lock's holder.

use std::{
    thread::{self, JoinHandle},
    time::Duration,
};

use diesel_named_lock::{NamedLock, quorum::QuorumGuard};
use test_server::Server;
use testkit::common::{
    LONG_PATIENCE, Manager, NEVER, PATIENCE, get_lock, release_lock, unique_name, wait_at_most, wait_until,
};

use self::Fault::{KillHolder, Restart};
use crate::fixture::*;

/// A fault on the node with this index.
#[derive(Clone, Copy)]
enum Fault {
    Restart(usize),
    KillHolder(usize),
}

#[test]
fn a_guard_survives_a_rolling_restart_while_rivals_repeat_a_short_timeout() {
    assert_guard_survives(&[Restart(0), Restart(1), Restart(2)], Duration::from_secs(5));
}

#[test]
fn a_guard_regains_the_first_node_after_a_rival_was_granted_it() {
    assert_guard_survives(&[KillHolder(0), Restart(2)], NEVER);
}

#[test]
fn a_guard_regains_the_second_node_from_rivals_that_moved_there_after_a_restart() {
    assert_guard_survives(&[Restart(0), KillHolder(1), Restart(2)], NEVER);
}

#[test]
fn a_rival_that_is_granted_two_nodes_at_different_times_does_not_enter() {
    assert_guard_survives(&[KillHolder(0), Restart(0), KillHolder(1)], NEVER);
}

/// Injects `faults` one after another, while two rivals wait for about `timeout`. The holder must regain all nodes
/// after each fault. The rivals must enter only after its release, with the first node as their home.
fn assert_guard_survives(faults: &[Fault], timeout: Duration) {
    let (mut servers, name) = (start_three_servers(), unique_name("rivals"));
    // While one node is down, a single late check loses the majority for good, so allow for a busy machine.
    let guard = quorum_of(&servers).acquire(&lock(&name).idle_limit(SHORT_IDLE_LIMIT)).unwrap();
    let quorums = [(); 2].map(|()| quorum_of(&servers));
    // If both timeouts expired together, the holder could regain a node just because nobody is waiting at that moment.
    let timeouts = [timeout, timeout.mul_f64(1.37)];
    let rivals = [0, 1].map(|rival| spawn_rival(quorums[rival].clone(), lock(&name).timeout(timeouts[rival])));
    wait_until("the rivals to wait", || waiters(&servers[0]) == rivals.len());
    for fault in faults {
        match *fault {
            Restart(node) => {
                kill_9(&servers[node]);
                wait_until("the loss to be noticed", || !guard.nodes().contains(&NAMES[node]));
                servers[node].start_again().unwrap();
                // Rivals return to the first node after their timeout. Reserve it, so that they get it before the
                // guard.
                let mut conn = connect_to(&servers[node]);
                if node == 0 && timeout != NEVER && get_lock(&mut conn, &name, 0) == Some(1) {
                    wait_at_most(LONG_PATIENCE, "the rivals to return", || waiters(&servers[0]) >= rivals.len());
                }
            }
            KillHolder(node) => kill_holder(&guard, &servers, node),
        }
        // The retry pauses of the pool, the probe and the guard can add up to half a minute, so allow extra time.
        wait_at_most(LONG_PATIENCE, "the guard to regain the node", || guard.nodes() == NAMES);
        quorums.iter().for_each(wait_until_all_nodes_are_used);
        assert!(!rivals.iter().any(JoinHandle::is_finished), "a rival has entered");
    }
    guard.release().expect("the guard has all nodes");
    assert_eq!(rivals.map(|rival| rival.join().unwrap()), ["a", "a"]);
    assert_free(&servers, &name);
}

/// This rival sees only one busy node, so it can't tell that another client holds the lock.
#[test]
fn a_guard_regains_a_node_from_a_rival_that_cannot_reach_the_first_node() {
    let ([_, b, c], name) = (urls(servers()), unique_name("partitioned"));
    let guard = quorum().acquire(&lock(&name).idle_limit(IDLE_LIMIT)).unwrap();
    let pools = [&test_server::with_scheme(REFUSING_ADDRESS), b, c].map(pool_to);
    let session = first_session(&pools[1]);
    let partitioned = builder_for_pools(&pools).answer_within(ANSWER_WITHIN).build().unwrap();
    let rival = spawn_rival(partitioned, lock(&name).timeout(NEVER));
    wait_until("the rival to wait", || waits_for_lock(&servers()[1], session));
    kill_holder(&guard, servers(), 1);
    wait_until("the guard to regain the node", || guard.nodes() == NAMES);
    assert!(!rival.is_finished(), "the rival has entered");
    guard.release().expect("the guard has all nodes");
    assert_eq!(rival.join().unwrap(), "b");
}

/// Many rivals can pass a node from one to the next, so that the node is never free for a guard that does not queue.
#[test]
fn a_guard_queues_for_a_node_that_it_lacks() {
    let (pools, name) = (urls(servers()).map(pool_to), unique_name("queueing"));
    let (session, mut third) = (first_session(&pools[2]), hold_on(&servers()[2], &name));
    let quorum = builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap();
    let guard = quorum.acquire(&lock(&name).idle_limit(IDLE_LIMIT)).unwrap();
    wait_until("the guard to queue", || waits_for_lock(&servers()[2], session));
    release_lock(&mut third, &name);
    wait_until("the node to count", || guard.nodes() == NAMES);
    guard.release().unwrap();
    assert_free(servers(), &name);
}

/// The rivals that have yielded queue on the second node, and each of them holds that node for a moment. A section that
/// starts at such a moment has a majority without the second node, but must not run on another home.
#[test]
fn rivals_that_queue_on_the_home_do_not_move_a_section_to_another_home() {
    let name = unique_name("two_queues");
    let rival_on = |node: usize| {
        let pools = urls(servers()).map(pool_to);
        let session = first_session(&pools[node]);
        let quorum = builder_for_pools(&pools).home("b").answer_within(PATIENCE).build().unwrap();
        let rival = spawn_rival(quorum, lock(&name).timeout(NEVER));
        wait_until("the rival to wait", || waits_for_lock(&servers()[node], session));
        rival
    };
    let [second, third] = [1, 2].map(|node| hold_on(&servers()[node], &name));
    let mut rivals = Vec::from([1; 4].map(rival_on));
    let first = hold_on(&servers()[0], &name);
    rivals.push(rival_on(0));
    for mut conn in [third, second, first] {
        release_lock(&mut conn, &name);
    }
    rivals.into_iter().for_each(|rival| assert_eq!(rival.join().unwrap(), "b"));
}

#[test]
fn a_section_runs_on_another_home_if_only_its_home_stays_busy() {
    let name = unique_name("busy_home");
    let _second = hold_on(&servers()[1], &name);
    let quorum = builder_for_urls(urls(servers())).home("b").answer_within(ANSWER_WITHIN).build().unwrap();
    for lock in [lock(&name).no_wait(), lock(&name).wait_forever()] {
        assert_eq!(quorum.acquire(&lock).unwrap().with_home(|home, _| home.to_owned()).unwrap(), "a");
    }
}

#[test]
fn a_rival_that_has_yielded_gets_a_timeout_error() {
    let name = unique_name("yielded");
    let _held = [1, 2].map(|node| hold_on(&servers()[node], &name));
    let error = quorum().acquire(&lock(&name).timeout(Duration::from_secs(1))).expect_err("two nodes are busy");
    assert!(error.is_timeout(), "{error}");
    assert_eq!(holders(servers(), &name)[0], None);
}

#[test]
fn acquire_tries_again_if_it_has_lost_a_node_of_its_majority_while_it_waited() {
    let (pools, name) = (urls(servers()).map(pool_to), unique_name("lost_early"));
    let sessions = pools.each_ref().map(first_session);
    let quorum = builder_for_pools(&pools).required_home("b").answer_within(PATIENCE).build().unwrap();
    let mut second = hold_on(&servers()[1], &name);
    let rival = spawn_rival(quorum, lock(&name).idle_limit(IDLE_LIMIT));
    wait_until("the rival to wait", || waits_for_lock(&servers()[1], sessions[1]));
    let _third = hold_on(&servers()[2], &name);
    kill_session(&servers()[0], sessions[0]);
    wait_until("the rival to discard the killed connection", || pools[0].state().connections == 0);
    release_lock(&mut second, &name);
    assert_eq!(rival.join().unwrap(), "b");
}

/// Starts a thread that requests `lock` until it gets no transient error, and returns the name of its section's home.
fn spawn_rival(quorum: TestQuorum, lock: NamedLock) -> JoinHandle<String> {
    thread::spawn(move || {
        let mut guard = loop {
            match quorum.acquire(&lock) {
                Ok(guard) => break guard,
                Err(error) => assert!(error.is_transient(), "{error}"),
            }
        };
        let home = guard.with_home(|home, _| home.to_owned()).expect("a new guard is not lost");
        guard.release().unwrap();
        home
    })
}

/// Kills the guard's session on `node`, and waits until the guard has noticed that.
fn kill_holder(guard: &QuorumGuard<Manager>, servers: &[Server; 3], node: usize) {
    kill_session(&servers[node], holders(servers, guard.name().as_str())[node].expect("a holder"));
    wait_until("the loss to be noticed", || !guard.nodes().contains(&NAMES[node]));
}
