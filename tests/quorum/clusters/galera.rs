//! Three nodes of a Galera cluster.

use std::{
    thread,
    time::{Duration, Instant},
};

use diesel_named_lock::{
    fence::{self, FenceError},
    quorum::{NodeState, QuorumError},
};
use testkit::{
    clusters::{galera::Cluster, kill_9, resume, stop},
    world::{fresh, get_lock, skip},
};

use super::*;

static CLUSTER: SharedCluster<Cluster> = SharedCluster::new(Cluster::start);

/// Only MariaDB has Galera. One of its releases is enough: to part a node from its cluster takes other words in another
/// release.
fn on_galera(test: impl FnOnce(&mut Cluster)) {
    if Product::wanted() == Product::MariaDb {
        CLUSTER.with(test);
    } else {
        skip("MariaDB");
    }
}

#[test]
fn a_quorum_lock_is_exclusive_across_galera_nodes_but_a_plain_named_lock_is_not() {
    on_galera(|cluster| assert_only_quorum_lock_is_exclusive(&cluster.nodes));
}

#[test]
fn sections_with_the_same_home_never_overlap_and_their_writes_are_replicated() {
    on_galera(|cluster| assert_never_overlap(&cluster.nodes, ["a", "a", "a"], "DO 0"));
}

/// A node may apply what another one has committed a moment later. "Monitoring a Galera Cluster", `wsrep_sync_wait`.
#[test]
fn sections_with_different_homes_see_earlier_writes_with_wsrep_sync_wait() {
    on_galera(|cluster| assert_never_overlap(&cluster.nodes, NAMES, "SET SESSION wsrep_sync_wait = 1"));
}

#[test]
fn a_lock_survives_the_crash_of_a_node_and_only_the_statements_on_that_node_fail() {
    on_galera(|cluster| {
        let (quorum, on_third, name) =
            (quorum_of(&cluster.nodes), quorum_with_home(&cluster.nodes, "c"), fresh("killed"));
        let table = create_replicated_table(&cluster.nodes, &cluster.nodes[0]);
        // Not asked about so soon that the loss of its home is noticed before it is used.
        let rarely_checked = lock(&fresh("home_killed")).idle_limit(Duration::from_secs(600));
        let mut guard = on_third.acquire(&rarely_checked).unwrap();
        let section = quorum.run(&lock(&name), |conn| {
            kill_9(&cluster.nodes[2]);
            Outcome::Ok(write(conn, &table, 1)?)
        });
        section.expect("two of three");
        wait_for_rows(&cluster.nodes[1], &table, 1);
        guard.with_conn(|conn| write(conn, &table, 2)).unwrap().expect_err("its server is gone");
        guard.release().expect("two of three");
        let section = on_third.run(&lock(&name), |conn| Outcome::Ok(write(conn, &table, 2)?));
        section.expect("the next section has another home");

        cluster.nodes[2].start_again().unwrap();
        cluster.wait_for_all();
        wait_until_all_nodes_are_used(&on_third);
        on_third.run(&lock(&name), |conn| Outcome::Ok(write(conn, &table, 3)?)).expect("it is back");
        wait_for_rows(&cluster.nodes[0], &table, 3);
        assert_free(&cluster.nodes, &name);
    });
}

/// With `wsrep_sync_wait`, a statement waits until the cluster has noticed the crash, and so does the release.
#[test]
fn with_wsrep_sync_wait_and_the_guides_limits_a_section_survives_the_crash_of_another_node() {
    on_galera(|cluster| {
        let set_sync_wait = |nodes: &[Server], value: u8| {
            let set = format!("SET GLOBAL wsrep_sync_wait = {value}");
            nodes.iter().for_each(|node| connect_to(node).batch_execute(&set).unwrap());
        };
        set_sync_wait(&cluster.nodes, 1);
        let quorum = builder_for_urls(urls(&cluster.nodes)).answer_within(Duration::from_secs(10)).build().unwrap();
        let section = quorum.run(&lock(&fresh("sync_wait")), |_| {
            kill_9(&cluster.nodes[2]);
            // The time of the release is this test's input.
            thread::sleep(Duration::from_secs(2));
            Outcome::Ok(())
        });
        section.expect("two of three");
        set_sync_wait(&cluster.nodes[..2], 0);
        cluster.nodes[2].start_again().unwrap();
        cluster.wait_for_all();
    });
}

/// A node without its majority grants named locks, and nothing else: error 1047.
#[test]
fn a_partitioned_node_is_still_a_member_but_writes_fail_if_it_is_the_home() {
    on_galera(|cluster| {
        let (quorum, elsewhere, name) =
            (quorum_of(&cluster.nodes), quorum_with_home(&cluster.nodes, "b"), fresh("partitioned"));
        let table = create_replicated_table(&cluster.nodes, &cluster.nodes[0]);
        let section = quorum.run(&unheld_lock(), |conn| {
            write(conn, &table, 1)?;
            wait_for_rows(&cluster.nodes[1], &table, 1);
            cluster.partition(0);
            Outcome::Ok(write(conn, &table, 2)?)
        });
        assert!(section.expect_err("its home is parted").to_string().contains("WSREP"), "error 1047");

        let guard = quorum.acquire(&lock(&name)).unwrap();
        assert_eq!(guard.nodes(), NAMES);
        assert_eq!(elsewhere.try_run(&lock(&name), |_| Outcome::Ok(())).unwrap(), None);
        guard.release().expect("it holds and releases");
        elsewhere.run(&unheld_lock(), |conn| Outcome::Ok(write(conn, &table, 2)?)).expect("a home with a majority");

        cluster.reconnect(0);
        wait_for_rows(&cluster.nodes[0], &table, 2);
        quorum.run(&lock(&name), |conn| Outcome::Ok(write(conn, &table, 3)?)).expect("the first node is back");
        assert_free(&cluster.nodes, &name);
    });
}

#[test]
fn two_suspended_nodes_cause_lost_and_no_majority_errors_in_time_and_are_used_again_later() {
    const TIMEOUT: Duration = Duration::from_secs(1);
    /// For a slow machine.
    const MARGIN: Duration = Duration::from_secs(2);

    on_galera(|cluster| {
        let (quorum, name) = (quorum_of(&cluster.nodes), fresh("stopped"));
        let guard = quorum.acquire(&lock(&name)).unwrap();
        cluster.nodes[1..].iter().for_each(stop);
        let start = Instant::now();
        let lost = guard.release().expect_err("one of three");
        assert!(start.elapsed() < ANSWER_WITHIN * 2 + MARGIN, "{:?}", start.elapsed());
        let QuorumError::Lost { nodes, .. } = &lost else { panic!("{lost}") };
        assert_eq!(
            nodes.iter().map(|node| &node.state).collect::<Vec<_>>(),
            [&NodeState::Confirmed, &NodeState::Silent, &NodeState::Silent]
        );

        let start = Instant::now();
        let refused = quorum.run(&lock(&name).timeout(TIMEOUT), |_| Outcome::Ok(())).expect_err("one of three");
        assert!(start.elapsed() < TIMEOUT + ANSWER_WITHIN + MARGIN, "{:?}", start.elapsed());
        assert!(matches!(refused, QuorumError::NoMajority { .. }), "{refused}");

        cluster.nodes[1..].iter().for_each(resume);
        wait_until_all_nodes_are_used(&quorum);
        cluster.wait_for_all();
        assert_free(&cluster.nodes, &name);
    });
}

/// A node receives the newer token of another node a moment later, and a late writer may commit on it in between.
#[test]
fn a_fenced_write_either_fails_or_commits_before_another_node_issues_the_next_token() {
    const ROUNDS: u32 = 200;
    const FENCES: &str = include_str!("../../../migrations/00000000000001-namedlock_create_named_lock_fences/up.sql");
    const NEWEST: &str = "SELECT CAST(MAX(token) AS SIGNED) AS number FROM named_lock_fences";

    on_galera(|cluster| {
        let (name, table) = (fresh("fenced"), create_replicated_table(&cluster.nodes, &cluster.nodes[0]));
        let (mut holder, mut writer) = (connect_to(&cluster.nodes[0]), connect_to(&cluster.nodes[2]));
        holder.batch_execute(FENCES).unwrap();
        wait_for_table(&cluster.nodes, "named_lock_fences");
        assert_eq!(get_lock(&mut holder, &name, 0), Some(1));
        for n in 0..ROUNDS {
            let token = fence::next_token(&mut holder, &*name).unwrap();
            wait_until("the token to arrive", || number(&mut writer, NEWEST) == Some(token.get() as i64));
            let (seen, written) = thread::scope(|scope| {
                let written = scope.spawn(|| {
                    writer.transaction(|conn| {
                        fence::check(conn, &*name, token)?;
                        Ok::<_, FenceError>(conn.batch_execute(&format!("INSERT INTO {table} VALUES ({n})"))?)
                    })
                });
                thread::sleep(Duration::from_micros(50) * (n % 60));
                fence::next_token(&mut holder, &*name).unwrap();
                // All that was committed before, on any node.
                let count = format!("SELECT COUNT(*) AS number FROM {table} WHERE n = {n}");
                holder.batch_execute("SET SESSION wsrep_sync_wait = 1").unwrap();
                let seen = number(&mut holder, &count);
                holder.batch_execute("SET SESSION wsrep_sync_wait = 0").unwrap();
                (seen, written.join().unwrap())
            });
            assert!(seen == Some(1) || written.is_err(), "round {n}: it was written after the newer token");
        }
        holder.batch_execute("DROP TABLE named_lock_fences").unwrap();
    });
}
