//! Tests a quorum on the three nodes of a Galera cluster.

use std::{
    assert_matches, thread,
    time::{Duration, Instant},
};

use diesel_named_lock::{
    fence::{self, FenceError},
    quorum::{NodeState, QuorumError},
};
use testkit::{
    clusters::{galera::Cluster, kill_9, resume, stop},
    common::{PATIENCE, get_lock, skip, unique_name},
};

use super::*;
use crate::overlaps::run_without_majority;

const NEWEST: &str = "SELECT CAST(MAX(token) AS SIGNED) AS number FROM named_lock_fences";

static CLUSTER: SharedCluster<Cluster> = SharedCluster::new(Cluster::start);

/// Runs `test` on the shared Galera cluster if the server is the main MariaDB release, and skips the test otherwise.
/// MySQL has no Galera. One MariaDB release is enough, and another release would need different commands to partition a
/// node.
fn on_galera(test: impl FnOnce(&mut Cluster)) {
    if Product::wanted() == Product::MariaDb {
        CLUSTER.with(test);
    } else {
        skip("MariaDB");
    }
}

fn set_sync_wait(nodes: &[Server], value: u8) {
    let set = format!("SET GLOBAL wsrep_sync_wait = {value}");
    nodes.iter().for_each(|node| connect_to(node).batch_execute(&set).unwrap());
}

#[test]
fn a_quorum_lock_is_exclusive_across_galera_nodes_but_a_plain_named_lock_is_not() {
    on_galera(|cluster| assert_only_quorum_lock_is_exclusive(&cluster.nodes));
}

#[test]
fn sections_with_the_same_home_never_overlap_and_their_writes_are_replicated() {
    on_galera(|cluster| assert_never_overlap(&cluster.nodes, ["a", "a", "a"]));
}

#[test]
fn sections_with_different_homes_see_earlier_writes() {
    on_galera(|cluster| assert_never_overlap(&cluster.nodes, NAMES));
}

#[test]
fn no_closure_runs_on_a_lagging_node() {
    on_galera(|cluster| assert_no_closure_runs_on_a_lagging_node(&cluster.nodes));
}

#[test]
fn a_lock_survives_the_crash_of_a_node_and_only_the_statements_on_that_node_fail() {
    on_galera(|cluster| {
        let (quorum, on_third, name) =
            (quorum_of(&cluster.nodes), quorum_with_home(&cluster.nodes, "c"), unique_name("killed"));
        let table = create_replicated_table(&cluster.nodes, &cluster.nodes[0]);
        // A long idle limit makes periodic checks rare, so the guard won't notice the crash of its home before the test
        // uses the guard's connection.
        let rarely_checked = lock(&unique_name("home_killed")).idle_limit(Duration::from_mins(10));
        let mut guard = on_third.acquire(&rarely_checked).unwrap();
        guard.with_home(|home, _| assert_eq!(home, "c")).unwrap();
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

/// After a node crashes, `wsrep_sync_wait` delays statements, including the release, until the cluster has noticed the
/// crash. This test uses the `answer_within` that `docs/quorum.md` recommends for that case.
#[test]
fn with_wsrep_sync_wait_and_the_guides_limits_a_section_survives_the_crash_of_another_node() {
    on_galera(|cluster| {
        set_sync_wait(&cluster.nodes, 1);
        let quorum = builder_for_urls(urls(&cluster.nodes)).answer_within(Duration::from_secs(10)).build().unwrap();
        let section = quorum.run(&lock(&unique_name("sync_wait")), |_| {
            kill_9(&cluster.nodes[2]);
            // This sleep does not wait for an event. It sets how long after the crash the release starts.
            thread::sleep(Duration::from_secs(2));
            Outcome::Ok(())
        });
        section.expect("two of three");
        set_sync_wait(&cluster.nodes[..2], 0);
        cluster.nodes[2].start_again().unwrap();
        cluster.wait_for_all();
    });
}

/// A Galera node that is cut off from the rest of its cluster still grants named locks, but rejects other work with
/// error 1047.
#[test]
fn a_partitioned_node_is_still_a_member_but_new_sections_have_another_home() {
    on_galera(|cluster| {
        let (quorum, elsewhere, name) =
            (quorum_of(&cluster.nodes), quorum_with_home(&cluster.nodes, "b"), unique_name("partitioned"));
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
        quorum.run(&unheld_lock(), |conn| Outcome::Ok(write(conn, &table, 2)?)).expect("a home with a majority");

        cluster.reconnect(0);
        wait_for_rows(&cluster.nodes[0], &table, 2);
        quorum.run(&lock(&name), |conn| Outcome::Ok(write(conn, &table, 3)?)).expect("the first node is back");
        assert_free(&cluster.nodes, &name);
    });
}

#[test]
fn two_suspended_nodes_cause_lost_and_no_majority_errors_in_time_and_are_used_again_later() {
    const TIMEOUT: Duration = Duration::from_secs(1);
    /// The extra time that the assertions allow for a slow machine.
    const MARGIN: Duration = Duration::from_secs(2);

    on_galera(|cluster| {
        let (quorum, name) = (quorum_of(&cluster.nodes), unique_name("stopped"));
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
        assert_matches!(refused, QuorumError::NoMajority { .. });

        cluster.nodes[1..].iter().for_each(resume);
        wait_until_all_nodes_are_used(&quorum);
        cluster.wait_for_all();
        assert_free(&cluster.nodes, &name);
    });
}

/// A new fencing token reaches the other Galera nodes after a short delay. The risk is that a writer with the old token
/// commits on one of those nodes during that delay.
///
/// The transaction here has only the check and one `INSERT`, which is sent as text. The result does not hold for
/// transactions in general, because MariaDB can lose the abort of one that prepares further statements after its check
/// (see `docs/upstream/lost_abort`).
#[test]
fn a_fenced_insert_sent_as_text_either_fails_or_commits_before_another_node_issues_the_next_token() {
    const ROUNDS: u32 = 200;

    on_galera(|cluster| {
        let (name, table) = (unique_name("fenced"), create_replicated_table(&cluster.nodes, &cluster.nodes[0]));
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
                // With `wsrep_sync_wait`, this count includes every write that any node has committed so far.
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

/// The check begins after the newer token has been replicated. This test does not cover a token that another node
/// issues while the checking transaction is open.
#[test]
fn a_section_that_has_lost_its_majority_fails_its_check_once_the_newer_token_has_reached_its_home() {
    on_galera(|cluster| {
        let nodes = &cluster.nodes;
        let quorum = || builder_for_urls(urls(nodes)).answer_within(PATIENCE).home("b").build().unwrap();
        let (name, table) = (unique_name("late_write"), create_replicated_table(nodes, &nodes[0]));
        let mut observer = connect_to(&nodes[0]);
        observer.batch_execute(FENCES).unwrap();
        wait_for_table(nodes, "named_lock_fences");
        run_without_majority(nodes, &quorum(), &name, |conn| {
            let token = fence::next_token(conn, &*name).expect("the session still holds the lock on its home");
            wait_until("the token to arrive", || number(&mut observer, NEWEST) == Some(token.get() as i64));
            let next = quorum().run(&lock(&name).no_wait(), |conn| Outcome::Ok(fence::next_token(conn, &*name)));
            let newer = next.expect("a section on another home").expect("a token");
            wait_until("the newer token to arrive", || number(conn, NEWEST) == Some(newer.get() as i64));

            let insert = format!("INSERT INTO {table} VALUES (1)");
            let fenced = conn.transaction(|conn| {
                fence::check(conn, &*name, token)?;
                Ok(conn.batch_execute(&insert)?)
            });
            assert_matches!(fenced, Err(FenceError::Stale { .. }));
            conn.batch_execute(&insert).expect("the same write succeeds without the check");
        });
        wait_for_rows(&nodes[0], &table, 1);
        observer.batch_execute("DROP TABLE named_lock_fences").unwrap();
    });
}

/// Tests the guide's checklist for Galera. CI skips this module (see `release_tests` in `tests/suites.sh`).
mod special_servers {
    use std::assert_matches;

    use diesel::sql_query;

    use super::*;

    #[test]
    fn with_wsrep_sync_wait_new_sections_move_off_a_partitioned_home() {
        on_galera(|cluster| {
            let nodes = &cluster.nodes;
            let table = create_replicated_table(nodes, &nodes[0]);
            set_sync_wait(nodes, 1);
            let builder = || builder_for_urls(urls(nodes)).answer_within(Duration::from_secs(10));
            let insert =
                |quorum: &TestQuorum, n| quorum.run(&unheld_lock(), |conn| Outcome::Ok(write(conn, &table, n)?));
            let [running, with_named_home, new] =
                [builder(), builder().home("a"), builder()].map(|builder| builder.build().unwrap());
            insert(&running, 1).unwrap();
            insert(&with_named_home, 2).unwrap();
            wait_for_rows(&nodes[1], &table, 2);

            cluster.partition(0);
            for (n, quorum) in (3..).zip([running, with_named_home, new]) {
                insert(&quorum, n).expect("a home that is still in the cluster");
            }
            wait_for_rows(&nodes[1], &table, 5);
            let required = builder().required_home("a").build().unwrap();
            let refused = required.run(&unheld_lock().no_wait(), |_| Outcome::Ok(()));
            assert_matches!(refused, Err(QuorumError::NoMajority { .. }));

            cluster.reconnect(0);
            set_sync_wait(nodes, 0);
        });
    }

    #[test]
    fn on_one_node_the_next_token_waits_for_a_checking_transaction_with_uncached_statements() {
        const ROW_LOCK_WAITS: &str = "SELECT CAST(VARIABLE_VALUE AS SIGNED) AS number \
            FROM information_schema.GLOBAL_STATUS WHERE VARIABLE_NAME = 'INNODB_ROW_LOCK_CURRENT_WAITS'";

        on_galera(|cluster| {
            let node = &cluster.nodes[0];
            let (name, table) = (unique_name("one_node"), create_replicated_table(&cluster.nodes, node));
            let (mut holder, mut writer) = (hold_on(node, &name), connect_to(node));
            holder.batch_execute(FENCES).unwrap();
            let token = fence::next_token(&mut holder, &*name).unwrap();
            let count_after_next_token = || {
                fence::next_token(&mut holder, &*name).unwrap();
                number(&mut holder, &format!("SELECT COUNT(*) AS number FROM {table}"))
            };
            let insert = |n: u32| sql_query(format!("INSERT INTO {table} VALUES ({n})"));
            let seen = thread::scope(|scope| {
                let next_holder = writer.transaction(|conn| {
                    fence::check(conn, &*name, token)?;
                    insert(1).execute(conn)?;
                    let next_holder = scope.spawn(count_after_next_token);
                    wait_until("the next token to wait", || number(conn, ROW_LOCK_WAITS) == Some(1));
                    insert(2).execute(conn)?;
                    Ok::<_, FenceError>(next_holder)
                });
                next_holder.unwrap().join().unwrap()
            });
            assert_eq!(seen, Some(2));
            holder.batch_execute("DROP TABLE named_lock_fences").unwrap();
        });
    }
}
