//! Tests sections with nodes that refuse connections, go silent, crash, restart, change their server or are read-only.

use std::{
    assert_matches, thread,
    time::{Duration, Instant},
};

use diesel::{
    connection::{InstrumentationEvent, SimpleConnection},
    prelude::*,
    r2d2::Pool,
};
use diesel_named_lock::quorum::{NodeState, QuorumBuilder, QuorumError};
use testkit::{
    clusters::{resume, stop},
    common::{Manager, NEVER, PATIENCE, id, number, panic_on_purpose, unique_name, wait_until},
    interrupting::InterruptingProxy,
    proxy::Proxy,
};

use crate::{checkouts::CheckoutLog, fixture::*};

type Outcome<T = ()> = Result<T, QuorumError>;

/// A response time limit that is longer than a section on healthy nodes takes, even on a busy machine. A test can
/// therefore tell from the elapsed time whether the quorum waited for a failed node.
const LONG_ANSWER_WITHIN: Duration = Duration::from_secs(12);

/// The response time limit for tests that wait for several probes. It is short because the quorum also uses it as the
/// pause between probes. A healthy node may miss it on a busy machine, so those tests retry failed sections.
const PROBE_PAUSE: Duration = Duration::from_secs(1);

#[test]
fn a_node_that_refuses_connections_is_skipped_and_does_not_delay_the_next_section() {
    let [a, b, _] = urls(servers());
    let quorum = builder_for_urls([a, b, &test_server::with_scheme(REFUSING_ADDRESS)])
        .answer_within(LONG_ANSWER_WITHIN)
        .build()
        .unwrap();
    let name = unique_name("refusing");
    let guard = quorum.acquire(&lock(&name)).unwrap();
    assert_eq!(guard.nodes(), ["a", "b"]);
    guard.release().unwrap();
    // Node `c` is now marked as down, so the next section must skip it.
    let start = Instant::now();
    quorum.run(&lock(&name), |_| Outcome::Ok(())).unwrap();
    // Another checkout from the pool of `c` would have taken nine tenths of the response time limit.
    assert!(start.elapsed() < LONG_ANSWER_WITHIN * 3 / 4, "it was asked again");
    assert_free(servers(), &name);
}

#[test]
fn two_nodes_that_refuse_connections_cause_a_no_majority_error_without_a_lock_request_to_the_third() {
    let (proxy, refusing) = (InterruptingProxy::to(servers()[0].tcp_url()), test_server::with_scheme(REFUSING_ADDRESS));
    // The proxy counts each statement that it interrupts, so it reveals any request for the lock on node `a`.
    proxy.interrupt(1, "GET_LOCK(");
    let name = unique_name("alone");
    // The error must include the connection failures of `b` and `c`. The quorum must also have connected to `a`, or
    // else the absence of lock requests on `a` would prove nothing.
    let reports_refusals = |quorum: &TestQuorum| {
        let outcome = quorum.run(&lock(&name).timeout(Duration::from_secs(1)), |_| Outcome::Ok(()));
        let error = outcome.expect_err("no majority");
        assert_matches!(error, QuorumError::NoMajority { needed: 2, .. });
        assert!(error.is_transient() && !error.work_ran());
        assert_eq!(proxy.interrupted(), 0, "the lock was requested without a majority: {error}");
        let has_refused =
            |node| matches!(node_state(&error, node), NodeState::Failed(why) if why.contains("127.0.0.1"));
        *node_state(&error, "a") == NodeState::NotAsked && has_refused("b") && has_refused("c")
    };
    // On a busy machine, a worker may report the refusal too late, and its node then counts as silent. A quorum keeps
    // that state for as long as the node is down, so each retry needs a new quorum.
    wait_until("`a` to connect, and the other nodes to be reported as failed", || {
        let builder = builder_for_urls([proxy.url(), &refusing, &refusing]);
        let quorum = builder.answer_within(Duration::from_secs(2)).build().unwrap();
        // The second section skips `b` and `c`, but must still report their failures.
        (0..2).all(|_| reports_refusals(&quorum))
    });
    assert_free(servers(), &name);
}

#[test]
fn later_sections_keep_skipping_a_node_whose_probes_fail() {
    let ([a, b, _], checkouts) = (urls(servers()), CheckoutLog::default());
    let refusing = Manager::new(test_server::with_scheme(REFUSING_ADDRESS));
    let refusing = pool_builder().event_handler(Box::new(checkouts.clone())).build_unchecked(refusing);
    let quorum = builder_for_pools(&[pool_to(a), pool_to(b), refusing]).answer_within(PROBE_PAUSE).build().unwrap();
    wait_until("a section to succeed after two failed probes", || {
        let failed_probes = checkouts.by_probes().len();
        quorum.run(&unheld_lock(), |_| Outcome::Ok(())).is_ok() && failed_probes >= 2
    });
    let by_sections = checkouts.by_others().len();
    assert!(by_sections <= 1, "{by_sections} sections waited for the node, but only the first one should");
}

#[test]
fn a_node_whose_probes_fail_is_probed_with_pauses() {
    let ([a, b, _], proxy) = (urls(servers()), InterruptingProxy::to(servers()[2].tcp_url()));
    let checkouts = CheckoutLog::default();
    // The pool does not test its connections, so that one probe gets a connection and fails at its ping.
    let failing = pool_builder().test_on_check_out(false).event_handler(Box::new(checkouts.clone()));
    let pools = [pool_to(a), pool_to(b), failing.build_unchecked(Manager::new(proxy.url()))];
    let quorum = builder_for_pools(&pools).answer_within(PROBE_PAUSE).build().unwrap();
    let only_connection = pools[2].get().unwrap();
    // Every statement fails from now on, so the pool of `c` can't set up another connection, and sections skip `c`.
    proxy.interrupt(u32::MAX, "");
    wait_until("a section on the other nodes", || quorum.run(&unheld_lock(), |_| Outcome::Ok(())).is_ok());

    drop(only_connection);
    let earlier = checkouts.by_probes().len();
    wait_until("three more probes", || checkouts.by_probes().len() >= earlier + 3);
    // If a probing thread stalls, the quorum may start a second one, which pauses independently.
    for pair in checkouts.by_probes().windows(2).filter(|pair| pair[0].thread.id() == pair[1].thread.id()) {
        // The failed ping discards the only connection, so later probes wait for a checkout. That wait is not a pause.
        let gap = (pair[1].ended - pair[0].ended).saturating_sub(pair[1].waited);
        assert!(gap >= PROBE_PAUSE, "two probes were only {gap:?} apart");
    }
}

#[test]
fn a_silent_node_is_used_again_once_it_responds() {
    with_proxy_to_b(|quorum, proxy, name| {
        proxy.partition();
        let guard = quorum.acquire(&lock(name)).unwrap();
        assert_eq!(guard.nodes(), ["a", "c"]);
        guard.release().unwrap();
        proxy.resume();
        wait_until_all_nodes_are_used(quorum);
    });
}

/// Calls `test` with a quorum, a proxy and a lock name. The quorum reaches node `b` through the proxy. Each pool
/// already has an idle connection, so partitioning the proxy makes `b` silent. After `test` returns, this function
/// checks that the lock is free.
fn with_proxy_to_b(test: impl FnOnce(&TestQuorum, &Proxy, &str)) {
    let proxy = Proxy::to(&servers()[1]);
    let [a, _, c] = urls(servers());
    let pools = [a, proxy.url(), c].map(pool_to);
    let quorum = builder_for_pools(&pools).answer_within(LONG_ANSWER_WITHIN).build().unwrap();
    let name = unique_name("silent");
    quorum.run(&lock(&name), |_| Outcome::Ok(())).expect("a section");
    wait_until("an idle connection", || pools.iter().all(|pool| pool.state().idle_connections > 0));
    test(&quorum, &proxy, &name);
    proxy.resume();
    wait_until("the lock to be free everywhere", || holders(servers(), &name) == [None; 3]);
    assert_free(servers(), &name);
}

#[test]
fn a_silent_node_delays_one_section_by_the_response_time_limit_but_not_the_next_section() {
    with_proxy_to_b(|quorum, proxy, name| {
        proxy.partition();
        let start = Instant::now();
        quorum.run(&lock(name), |_| Outcome::Ok(())).unwrap();
        assert!(start.elapsed() >= LONG_ANSWER_WITHIN * 4 / 5, "nobody waited for it");
        let start = Instant::now();
        quorum.run(&lock(name), |_| Outcome::Ok(())).unwrap();
        assert!(start.elapsed() < LONG_ANSWER_WITHIN, "it was waited for again");
    });
}

#[test]
fn a_node_that_goes_silent_during_a_section_does_not_delay_the_release() {
    with_proxy_to_b(|quorum, proxy, name| {
        let mut ended = Instant::now();
        let section = quorum.run(&lock(name), |_| {
            proxy.partition();
            ended = Instant::now();
            Outcome::Ok(())
        });
        section.expect("two have confirmed");
        assert!(ended.elapsed() < LONG_ANSWER_WITHIN, "it was waited for: {:?}", ended.elapsed());
    });
}

#[test]
fn a_section_that_waits_on_the_first_node_uses_the_others_if_that_node_goes_silent() {
    let proxy = Proxy::to(&servers()[0]);
    let [_, b, c] = urls(servers());
    let pools = [proxy.url(), b, c].map(pool_to);
    // Open two connections for the partition to affect: one for the waiting section, and one for the probe.
    let mut conns = [(), ()].map(|()| pools[0].get().expect("a connection"));
    let sessions = conns.each_mut().map(id);
    drop(conns);
    let waiting = builder_for_pools(&pools).answer_within(ANSWER_WITHIN).build().unwrap();
    let (holding, name) = (quorum(), unique_name("silent_first"));
    let held = holding.acquire(&lock(&name)).unwrap();
    // Use a timeout that never expires, so that only the node's silence can end the wait.
    let long_wait = lock(&name).timeout(NEVER);
    let section = thread::spawn(move || waiting.run(&long_wait, |conn| Outcome::Ok(id(conn))));
    wait_until("it to wait", || sessions.iter().any(|session| waits_for_lock(&servers()[0], *session)));
    proxy.partition();
    held.release().unwrap();
    wait_until("it to give up the node", || section.is_finished());
    section.join().unwrap().expect("a section on the other two");
    proxy.resume();
    wait_until("the lock to be free everywhere", || holders(servers(), &name) == [None; 3]);
    assert_free(servers(), &name);
}

#[test]
fn two_nodes_on_the_same_server_are_refused_with_an_error_that_names_both() {
    let [a, b, _] = urls(servers());
    let quorum = builder_for_urls([a, b, a]).answer_within(PATIENCE).build().unwrap();
    let error = quorum.run(&lock(&unique_name("same")), |_| Outcome::Ok(())).expect_err("no quorum");
    let QuorumError::SameServer { first, second, .. } = &error else { panic!("{error}") };
    assert_eq!([first.as_str(), second], ["a", "c"]);
}

#[test]
fn a_node_whose_pool_now_connects_to_a_different_server_is_skipped() {
    let [fourth, ..] = start_three_servers();
    let proxy = Proxy::to(&servers()[1]);
    let [a, _, c] = urls(servers());
    let quorum = builder_for_urls([a, proxy.url(), c]).answer_within(PATIENCE).build().unwrap();
    let name = unique_name("moved");
    quorum.run(&lock(&name), |_| Outcome::Ok(())).unwrap();
    proxy.redirect_to(&fourth);
    proxy.close();
    let guard = quorum.acquire(&lock(&name)).unwrap();
    assert_eq!(guard.nodes(), ["a", "c"]);
    guard.release().unwrap();

    let all_moved = builder_for_urls([a, proxy.url(), &test_server::with_scheme(REFUSING_ADDRESS)])
        .answer_within(ANSWER_WITHIN)
        .build()
        .unwrap();
    all_moved.run(&lock(&name), |_| Outcome::Ok(())).expect("for a quorum of its own, it has always been there");
    proxy.redirect_to(&servers()[1]);
    proxy.close();
    let waiting = lock(&name).timeout(Duration::from_secs(1));
    let error = all_moved.run(&waiting, |_| Outcome::Ok(())).expect_err("one of three");
    assert_node_failed(&error, "b", "now connects to server");
}

#[test]
fn the_home_is_the_first_writable_node_unless_a_home_is_configured() {
    let servers = start_three_servers();
    connect_to(&servers[0]).batch_execute("SET GLOBAL read_only = ON").unwrap();
    let port = |conn: &mut _| number(conn, "SELECT @@port AS number");
    let ports = servers.each_ref().map(|server| port(&mut connect_to(server)));
    let home = |nodes: QuorumBuilder<Manager>| {
        let quorum = nodes.build().unwrap();
        let found = quorum.run(&unheld_lock(), |conn| Outcome::Ok(port(&mut **conn))).expect("a home");
        ports.iter().position(|other| *other == found).unwrap()
    };
    let builder = || builder_for_urls(urls(&servers)).answer_within(ANSWER_WITHIN);
    assert_eq!(home(builder()), 1, "the first is read-only");
    assert_eq!(home(builder().home("c")), 2);
    assert_eq!(home(builder().required_home("c")), 2);
    assert_eq!(home(builder().home("a")), 0);

    kill_9(&servers[2]);
    assert_eq!(home(builder().home("c")), 1, "the next best");
    let (quorum, waiting) =
        (builder().required_home("c").build().unwrap(), unheld_lock().timeout(Duration::from_secs(2)));
    let error = quorum.run(&waiting, |_| Outcome::Ok(())).expect_err("no home");
    assert_matches!(error, QuorumError::NoMajority { .. });
}

#[test]
fn a_section_survives_the_crash_of_one_node_but_not_of_two() {
    let mut servers = start_three_servers();
    let (quorum, name) = (quorum_of(&servers), unique_name("killed"));
    let one = quorum.run(&lock(&name), |_| {
        kill_9(&servers[2]);
        Outcome::Ok(())
    });
    one.expect("two of three");
    let two = quorum.run(&lock(&name), |_| {
        kill_9(&servers[1]);
        Outcome::Ok(())
    });
    let lost = two.expect_err("one of three");
    assert_matches!(lost, QuorumError::Lost { .. });
    assert!(lost.work_ran() && !lost.is_transient(), "{lost}");
    assert_eq!(*node_state(&lost, "a"), NodeState::Confirmed, "{lost}");
    assert_matches!(node_state(&lost, "b"), NodeState::Failed(_), "{lost}");

    servers[1].start_again().unwrap();
    servers[2].start_again().unwrap();
    quorum.run(&lock(&name), |_| Outcome::Ok(())).expect("they are back");
    assert_free(&servers, &name);
}

#[test]
fn a_node_that_was_restarted_during_a_section_does_not_confirm_the_release() {
    let mut servers = start_three_servers();
    let (quorum, name) = (quorum_of(&servers), unique_name("restarted"));
    // With this idle limit, no periodic check is due during the test, so only the release can notice the restarts.
    let guard = quorum.acquire(&lock(&name).idle_limit(NEVER)).unwrap();
    for node in [1, 2] {
        kill_9(&servers[node]);
        servers[node].start_again().unwrap();
    }
    let lost = guard.release().expect_err("both have forgotten the lock");
    assert_eq!(*node_state(&lost, "a"), NodeState::Confirmed, "{lost}");
    quorum.run(&lock(&name), |_| Outcome::Ok(())).expect("they are the same servers still");
    assert_free(&servers, &name);
}

#[test]
fn a_node_that_is_suspended_during_a_section_frees_the_lock_after_it_resumes() {
    let servers = start_three_servers();
    let (quorum, name) = (quorum_of(&servers), unique_name("stopped"));
    for node in [2, 0] {
        let section = quorum.run(&lock(&name), |_| {
            stop(&servers[node]);
            Outcome::Ok(())
        });
        section.expect("two of three");
        resume(&servers[node]);
        wait_until("the lock to be free everywhere", || holders(&servers, &name) == [None; 3]);
        wait_until_all_nodes_are_used(&quorum);
    }
    assert_free(&servers, &name);
}

#[test]
fn try_run_succeeds_with_a_silent_node_and_the_healthy_nodes_stay_in_use() {
    with_proxy_to_b(|quorum, proxy, name| {
        proxy.partition();
        let section = quorum.try_run(&lock(name), |_| Outcome::Ok(()));
        assert_eq!(section.expect("two of three"), Some(()));
        let guard = quorum.acquire(&lock(name)).unwrap();
        // Node `b` may be a member again, because the partition does not affect new connections.
        assert!(["a", "c"].iter().all(|node| guard.nodes().contains(node)), "{:?}", guard.nodes());
        guard.release().unwrap();
    });
}

#[test]
fn a_node_whose_old_connections_hang_forever_is_used_again_on_new_connections() {
    /// The quorum replaces a hanging probe after three times this limit, so a short limit keeps the test fast. A
    /// healthy node may miss the limit on a busy machine, so the test retries failed sections.
    const SHORT_ANSWER_WITHIN: Duration = Duration::from_secs(2);

    let proxy = Proxy::to(&servers()[1]);
    let [a, _, c] = urls(servers());
    let (pools, name) = ([a, proxy.url(), c].map(pool_to), unique_name("for_ever"));
    let pool = &pools[1];
    let quorum = builder_for_pools(&pools).answer_within(SHORT_ANSWER_WITHIN).build().unwrap();
    drop([(); 5].map(|()| pool.get().expect("a connection")));
    proxy.partition();
    // The section hangs on one of the five partitioned connections, and the probes of `b` hang on the others.
    wait_until("a section on the others", || quorum.run(&lock(&name), |_| Outcome::Ok(())).is_ok());
    wait_until_all_nodes_are_used(&quorum);
}

/// A firewall may drop existing connections and still allow new ones. Without a limit on detached workers, each section
/// could then leave one more hanging thread behind.
#[test]
fn a_node_with_32_detached_workers_is_skipped_until_they_get_their_responses() {
    let (b, c) = (Proxy::to(&servers()[1]), Proxy::to(&servers()[2]));
    let pool = |url| Pool::builder().max_size(40).min_idle(Some(0)).build_unchecked(Manager::new(url));
    let pools = [servers()[0].url(), b.url(), c.url()].map(pool);
    // Use a long response time limit, because all 32 releases need a timely response from both `a` and `c`.
    let quorum = builder_for_pools(&pools).answer_within(LONG_ANSWER_WITHIN).build().unwrap();
    let name = unique_name("waited_for");
    let guards: Vec<_> = (0..32).map(|each| quorum.acquire(&lock(&format!("{name}_{each}"))).unwrap()).collect();
    b.partition();
    guards.into_iter().for_each(|guard| guard.release().expect("two have confirmed"));
    // Make `c` unreachable, so that a section needs `b` for its majority.
    drop(c);
    let run = || quorum.run(&lock(&name).timeout(Duration::from_millis(100)), |_| Outcome::Ok(()));
    wait_until("the node to respond to others", || {
        let error = run().expect_err("no thread of that section waits for the node").to_string();
        error.contains("32 earlier requests still hang")
    });
    b.resume();
    wait_until("the node to be used again", || run().is_ok());
}

/// Sections skip a node while 32 detached workers hang on it. A worker that has already exited when it is detached must
/// not count towards that limit, because nothing would ever lower the count again.
#[test]
fn a_node_is_still_used_after_32_of_its_workers_have_panicked() {
    /// A guard notices that a worker has exited after two thirds of this time.
    const IDLE_LIMIT: Duration = Duration::from_secs(12);

    let pools = urls(servers()).map(|url| pool_builder().max_size(40).build_unchecked(Manager::new(url)));
    let quorum = builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap();
    let guards = [(); 32].map(|()| {
        let mut guard = quorum.acquire(&unheld_lock().idle_limit(IDLE_LIMIT)).unwrap();
        // The worker of node `a` runs this panicking hook at its next periodic check.
        guard.with_conn(|conn| conn.set_instrumentation(|_: InstrumentationEvent<'_>| panic_on_purpose())).unwrap();
        guard
    });
    wait_until("all guards to lose the node", || guards.iter().all(|guard| !guard.nodes().contains(&"a")));
    drop(guards);
    wait_until_all_nodes_are_used(&quorum);
}

/// The lock stays busy, so the server never ends the wait that the section has abandoned.
#[test]
fn a_section_that_waits_forever_gives_up_the_connection_that_it_left_on_a_stalled_node() {
    let (servers, name) = (start_three_servers(), unique_name("stalled"));
    let holders = servers.each_ref().map(|server| hold_on(server, &name));
    let pools = urls(&servers).map(pool_to);
    let quorum = builder_for_pools(&pools).build().unwrap();
    let lock = lock(&name).wait_forever().idle_limit(Duration::from_secs(1));
    let standby = thread::spawn(move || drop(quorum.acquire(&lock)));
    wait_until_waiting_on(&servers[0]);
    stop(&servers[0]);
    wait_until("the section to move to another node", || waiters(&servers[1]) + waiters(&servers[2]) > 0);
    resume(&servers[0]);
    wait_until("the connections to be back in their pool", || {
        let pool = pools[0].state();
        pool.idle_connections == pool.connections
    });
    assert!(!standby.is_finished());
    drop(holders);
    standby.join().unwrap();
}

#[test]
fn the_debug_output_of_a_builder_names_its_nodes_but_not_their_urls() {
    let text = format!("{:?}", builder_for_urls(["mysql://app:secret@127.0.0.1:1/shop"; 3]));
    assert!(text.contains(r#"["a", "b", "c"]"#) && !text.contains("secret") && !text.contains("mysql:"), "{text}");
}
