//! Tests how nodes leave and rejoin the majority while a guard holds its lock.

use std::{
    assert_matches, thread,
    time::{Duration, Instant},
};

use diesel::{connection::SimpleConnection, r2d2::Pool};
use diesel_named_lock::quorum::{NodeState, QuorumError};
use testkit::{
    clusters::{resume, stop},
    common::{AMPLE_TIME, LONG_PATIENCE, Manager, NEVER, PATIENCE, id, unique_name, wait_at_most, wait_until},
    interrupting::{ATTEMPTS, InterruptingProxy},
    proxy::Proxy,
};

use crate::{checkouts::CheckoutLog, fixture::*};

/// Opens the pool's first connection and sets its `wait_timeout` to [`IDLE_LIMIT`]. A guard then checks that session
/// three times per `IDLE_LIMIT`, even if the lock's idle limit is much longer. Later connections keep the server's
/// default.
fn shorten_first_wait_timeout(pool: &Pool<Manager>) {
    pool.get().unwrap().batch_execute(&format!("SET SESSION wait_timeout = {}", IDLE_LIMIT.as_secs())).unwrap();
}

#[test]
fn a_guard_notices_killed_sessions_and_survives_one_of_three_but_not_two() {
    let (quorum, name) = (quorum(), unique_name("sessions"));
    let often_checked = lock(&name).idle_limit(IDLE_LIMIT);
    let guard = quorum.acquire(&often_checked).unwrap();
    let held = holders(servers(), &name);
    kill_session(&servers()[1], held[1].unwrap());
    wait_until("the loss to be noticed", || guard.nodes() == ["a", "c"]);
    assert!(!guard.is_lost() && !guard.watch().lost(Duration::ZERO));
    guard.release().expect("two of three");
    // The guard may have acquired node `b` again, and `release` does not wait for that node. So wait here until the
    // lock is free on all nodes.
    assert_free(servers(), &name);

    let mut guard = quorum.acquire(&often_checked).unwrap();
    let held = holders(servers(), &name);
    kill_session(&servers()[0], held[0].unwrap());
    kill_session(&servers()[2], held[2].unwrap());
    assert!(guard.watch().lost(AMPLE_TIME), "in vain");
    assert!(guard.is_lost());
    let refused = guard.with_conn(|_| unreachable!("it is lost")).map(|()| "run").expect_err("one of three");
    assert!(!refused.is_transient(), "{refused}");
    assert_eq!(*node_state(&refused, "b"), NodeState::Held, "{refused}");
    let lost = guard.release().expect_err("one of three");
    assert_eq!(*node_state(&lost, "b"), NodeState::Confirmed, "{lost}");
    for error in [refused, lost] {
        assert_matches!(error, QuorumError::Lost { .. });
        for node in ["a", "c"] {
            assert_node_failed(&error, node, "lost before the end: ");
        }
    }
    assert_free(servers(), &name);
}

#[test]
fn a_killed_session_on_the_home_is_noticed_while_the_closure_has_the_connection() {
    let (quorum, name) = (quorum(), unique_name("home_killed"));
    let mut guard = quorum.acquire(&lock(&name).idle_limit(IDLE_LIMIT)).unwrap();
    let held = holders(servers(), &name);
    let watch = guard.watch();
    let seen = guard.with_conn(|conn| {
        assert_eq!(Some(id(conn)), held[0]);
        kill_session(&servers()[0], held[0].unwrap());
        kill_session(&servers()[1], held[1].unwrap());
        watch.lost(AMPLE_TIME)
    });
    assert!(seen.unwrap(), "the loss was not noticed");
    assert_node_failed(&guard.release().expect_err("one of three"), "a", "lost before the end: connection ");
    assert_free(servers(), &name);
}

/// While the closure uses a node's connection, a second connection checks that node. The node counts as unreachable for
/// as long as those checks fail.
#[test]
fn a_home_that_is_unreachable_for_less_than_the_idle_limit_does_not_end_the_section() {
    let ([_, b, c], proxy) = (urls(servers()), InterruptingProxy::to(servers()[0].tcp_url()));
    let checkouts = CheckoutLog::default();
    let home = pool_builder().event_handler(Box::new(checkouts.clone())).build_unchecked(Manager::new(proxy.url()));
    let (pools, name) = ([home, pool_to(b), pool_to(c)], unique_name("briefly_unreachable"));
    let quorum = builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap();
    shorten_first_wait_timeout(&pools[0]);
    let mut guard = quorum.acquire(&lock(&name).idle_limit(NEVER)).unwrap();
    let watch = guard.watch();
    let closure = guard.with_conn(|_| {
        proxy.interrupt(u32::MAX, "IS_USED_LOCK(");
        // Each check begins with a checkout, so the second checkout shows that the guard has handled the failure of the
        // first check. Counting interrupted statements would not show that, because a failed check goes on to kill its
        // own session after the last of them.
        let earlier = checkouts.by_others().len();
        wait_until("the check after the failed one", || checkouts.by_others().len() >= earlier + 2 || watch.is_lost());
        assert!(proxy.interrupted() >= ATTEMPTS, "no check has failed");
        proxy.interrupt(0, "");
    });
    closure.unwrap();
    guard.release().expect("the idle limit has not passed");
    assert_free(servers(), &name);
}

/// While the closure runs, the guard checks the home on a spare connection. Here that connection hangs, but new
/// connections work, so the guard must retry the check on a new one.
#[test]
fn the_home_stays_a_member_if_a_firewall_has_dropped_its_spare_connection() {
    const IDLE_LIMIT: Duration = Duration::from_secs(36);

    let (proxy, [_, b, c]) = (Proxy::to(&servers()[0]), urls(servers()));
    let (pools, name) = ([proxy.url(), b, c].map(pool_to), unique_name("forgotten"));
    // The check that hangs and its retry each get `answer_within`, so together they take at most a third of the idle
    // limit.
    let quorum = builder_for_pools(&pools).answer_within(IDLE_LIMIT / 6).build().unwrap();
    let spare = pools[0].get().expect("a connection");
    proxy.partition();
    let mut guard = quorum.acquire(&lock(&name).idle_limit(IDLE_LIMIT)).unwrap();
    guard
        .with_conn(|_| {
            drop(spare);
            // A member is removed after two thirds of the idle limit without a successful check, so sleep longer.
            thread::sleep(IDLE_LIMIT * 3 / 4);
        })
        .unwrap();
    assert_eq!(guard.nodes(), NAMES);
    guard.release().unwrap();
    assert_free(servers(), &name);
}

#[test]
fn a_watch_reports_the_lock_as_lost_once_the_guard_is_released() {
    let guard = quorum().acquire(&lock(&unique_name("watched"))).unwrap();
    let watch = guard.watch();
    let waits = thread::spawn(move || watch.lost(AMPLE_TIME));
    guard.release().unwrap();
    assert!(waits.join().unwrap());
}

#[test]
fn a_guard_survives_the_restart_of_each_node_one_at_a_time() {
    let mut servers = start_three_servers();
    let (quorum, name) = (quorum_of(&servers), unique_name("rolling"));
    let mut guard = quorum.acquire(&lock(&name).idle_limit(IDLE_LIMIT)).unwrap();
    for node in [1, 0, 2] {
        kill_9(&servers[node]);
        wait_until("the loss to be noticed", || guard.nodes().len() == 2);
        servers[node].start_again().unwrap();
        // The retry pauses of the pool, the probe and the guard can add up to half a minute, so allow extra time.
        wait_at_most(LONG_PATIENCE, "the node to count again", || guard.nodes() == NAMES);
    }
    assert!(!guard.is_lost());
    guard.with_conn(|conn| assert!(holders(&servers, &name).contains(&Some(id(conn))))).unwrap();
    guard.release().expect("all three");
    assert_free(&servers, &name);
}

#[test]
fn a_node_that_was_down_at_first_is_acquired_later() {
    let mut servers = start_three_servers();
    let (quorum, name) = (quorum_of(&servers), unique_name("late"));
    kill_9(&servers[0]);
    let guard = quorum.acquire(&lock(&name).idle_limit(IDLE_LIMIT)).unwrap();
    assert_eq!(guard.nodes(), ["b", "c"]);
    servers[0].start_again().unwrap();
    // The retry pauses of the pool, the probe and the guard can add up to half a minute, so allow extra time.
    wait_at_most(LONG_PATIENCE, "the node to count", || guard.nodes() == NAMES);
    kill_9(&servers[1]);
    guard.release().expect("a and c");
}

#[test]
fn a_node_that_hung_during_the_acquire_is_acquired_later_on_another_connection() {
    let ([a, _, c], proxy) = (urls(servers()), Proxy::to(&servers()[1]));
    let (pools, name) = ([a, proxy.url(), c].map(pool_to), unique_name("hung"));
    let quorum = builder_for_pools(&pools).answer_within(ANSWER_WITHIN).build().unwrap();
    // Open an idle connection, which is the only one that the partition affects. The worker that checks it out hangs
    // until the test ends.
    drop(pools[1].get().unwrap());
    proxy.partition();
    let guard = quorum.acquire(&lock(&name).idle_limit(IDLE_LIMIT)).unwrap();
    proxy.until_withheld();
    wait_until("the node to count", || guard.nodes() == NAMES);
    guard.release().expect("all three nodes hold the lock");
    assert_free(servers(), &name);
}

/// A node that is acquired again becomes a member as soon as a majority has confirmed the lock. The guard does not wait
/// for that node's own periodic check. In this test, that check never becomes due, because the node's new session
/// doesn't have the short `wait_timeout`.
#[test]
fn a_node_that_is_acquired_again_counts_for_the_majority_before_its_own_next_check() {
    let (pools, name) = (urls(servers()).map(pool_to), unique_name("acquired_again"));
    let quorum = builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap();
    pools.iter().for_each(shorten_first_wait_timeout);
    let guard = quorum.acquire(&lock(&name).idle_limit(NEVER)).unwrap();
    let before = holders(servers(), &name);
    kill_session(&servers()[1], before[1].unwrap());
    wait_until("a new session to acquire the lock", || ![None, before[1]].contains(&holders(servers(), &name)[1]));
    wait_until("the node to count again", || guard.nodes() == NAMES);
    kill_session(&servers()[0], before[0].unwrap());
    guard.release().expect("b and c are a majority");
    assert_free(servers(), &name);
}

/// Acquiring the nodes again can't repair a lost lock, because another client may have held the lock in between.
#[test]
fn a_lock_that_was_lost_stays_lost_although_its_nodes_are_acquired_again() {
    let (quorum, name) = (quorum(), unique_name("regained"));
    let guard = quorum.acquire(&lock(&name).idle_limit(IDLE_LIMIT)).unwrap();
    let before = holders(servers(), &name);
    for node in [1, 2] {
        kill_session(&servers()[node], before[node].unwrap());
    }
    assert!(guard.watch().lost(AMPLE_TIME), "in vain");
    wait_until("both to be acquired again", || holders(servers(), &name).iter().all(Option::is_some));
    assert!(guard.is_lost());
    guard.release().expect_err("it was lost");
    wait_until("the lock to be free everywhere", || holders(servers(), &name) == [None; 3]);
}

#[test]
fn a_silent_node_that_kept_the_lock_becomes_a_member_again_when_it_responds() {
    let servers = start_three_servers();
    let (quorum, name) = (quorum_of(&servers), unique_name("awhile"));
    let guard = quorum.acquire(&lock(&name).idle_limit(IDLE_LIMIT)).unwrap();
    let held = holders(&servers, &name);
    stop(&servers[2]);
    wait_until("the silence to be noticed", || guard.nodes() == ["a", "b"]);
    resume(&servers[2]);
    assert_eq!(holders(&servers, &name), held, "it keeps the lock");
    wait_until("the node to count again", || guard.nodes() == NAMES);
    assert_eq!(holders(&servers, &name), held, "by the same session");
    kill_session(&servers[0], held[0].unwrap());
    guard.release().expect("two of three");
    assert_free(&servers, &name);
}

/// A node's silence counts from when its last check was sent. If the next check counted from the response, two short
/// stalls could add up to the loss of the node.
#[test]
fn a_slow_check_does_not_postpone_the_next_check() {
    let ([a, b, _], proxy) = (urls(servers()), InterruptingProxy::to(servers()[2].tcp_url()));
    let pools = [a, b, proxy.url()].map(pool_to);
    let quorum = builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap();
    let _guard = quorum.acquire(&unheld_lock().idle_limit(SHORT_IDLE_LIMIT)).unwrap();
    let (check, interval) = ("IS_USED_LOCK", SHORT_IDLE_LIMIT / 3);
    // A busy machine may delay a check, so try until one is prompt.
    wait_until("a check less than an interval after a slow response", || {
        proxy.withhold(check);
        thread::sleep(interval / 2);
        let resumed = Instant::now();
        // This lets the withheld check through, and makes the proxy count the next one, which the guard then retries.
        proxy.interrupt(1, check);
        wait_until("the next check", || proxy.interrupted() == 1);
        resumed.elapsed() < interval
    });
}
