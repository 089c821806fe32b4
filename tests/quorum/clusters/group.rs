//! Tests a quorum on the three members of a Group Replication group.

use std::assert_matches;

use diesel_named_lock::quorum::QuorumError;
use testkit::{
    clusters::{
        group::{Mode, start_group, switch_over_to},
        kill_9,
    },
    common::{LONG_PATIENCE, skip, unique_name, wait_at_most},
};

use super::*;

static MULTI_PRIMARY: SharedCluster<[Server; 3]> = SharedCluster::new(|| start_group(Mode::MultiPrimary));

/// Runs `test` on the shared multi-primary group. Does nothing on MariaDB, which has no Group Replication.
fn on_multi_primary(test: impl FnOnce(&mut [Server; 3])) {
    if Product::wanted().is_mariadb() {
        return skip("MySQL");
    }
    MULTI_PRIMARY.with(test);
}

#[test]
fn a_quorum_lock_is_exclusive_across_a_group_but_a_plain_named_lock_is_not() {
    on_multi_primary(|members| assert_only_quorum_lock_is_exclusive(members));
}

#[test]
fn sections_with_the_same_home_never_overlap_and_their_writes_are_replicated() {
    on_multi_primary(|members| assert_never_overlap(members, ["a", "a", "a"]));
}

#[test]
fn sections_with_different_homes_see_earlier_writes() {
    on_multi_primary(|members| assert_never_overlap(members, NAMES));
}

#[test]
fn no_closure_runs_on_a_lagging_member() {
    on_multi_primary(|members| assert_no_closure_runs_on_a_lagging_node(members));
}

#[test]
fn a_section_survives_the_crash_of_one_group_member_but_not_of_two() {
    if Product::wanted().is_mariadb() {
        return skip("MySQL");
    }
    let members = start_group(Mode::MultiPrimary);
    let (quorum, name, table) =
        (quorum_of(&members), unique_name("killed"), create_replicated_table(&members, &members[0]));
    let one = quorum.run(&lock(&name), |conn| {
        kill_9(&members[2]);
        Outcome::Ok(write(conn, &table, 1)?)
    });
    one.expect("two of three");
    wait_for_rows(&members[1], &table, 1);
    let two = quorum.run(&lock(&name), |_| {
        kill_9(&members[1]);
        Outcome::Ok(())
    });
    assert_matches!(two, Err(QuorumError::Lost { .. }));
}

/// Starts a group and returns its members with the primary in second place. The other two members are read-only.
fn single_primary() -> [Server; 3] {
    let [primary, second, third] = start_group(Mode::SinglePrimary);
    [second, primary, third]
}

/// Asserts that a section runs on `member`, and can insert the row `n` there.
fn assert_home(quorum: &TestQuorum, member: &Server, table: &str, n: u32) {
    let port = |conn: &mut DbConnection| number(conn, "SELECT @@port AS number");
    let section = quorum.run(&unheld_lock(), |conn| {
        write(conn, table, n)?;
        Outcome::Ok(port(conn))
    });
    assert_eq!(section.expect("a home that can be written to"), port(&mut connect_to(member)));
}

#[test]
fn the_home_follows_the_primary_after_a_switchover_and_after_a_failover() {
    if Product::wanted().is_mariadb() {
        return skip("MySQL");
    }
    let members = single_primary();
    let (one, other, name) = (quorum_of(&members), quorum_of(&members), unique_name("primary"));
    let table = create_replicated_table(&members, &members[1]);
    assert_home(&one, &members[1], &table, 1);

    let section = one.run(&lock(&name), |conn| {
        switch_over_to(&members[2]);
        assert_eq!(other.try_run(&lock(&name), |_| Outcome::Ok(())).unwrap(), None);
        let refused = write(conn, &table, 2).expect_err("its home is read-only");
        assert!(refused.to_string().contains("read-only"), "{refused}");
        Outcome::Ok(())
    });
    section.expect("held to the end");
    assert_home(&one, &members[2], &table, 2);
    assert_home(&other, &members[2], &table, 3);

    let name = unique_name("failover");
    let section = one.run(&lock(&name), |conn| {
        kill_9(&members[2]);
        assert_eq!(other.try_run(&lock(&name), |_| Outcome::Ok(())).unwrap(), None);
        write(conn, &table, 4).expect_err("its home is gone");
        Outcome::Ok(())
    });
    section.expect("two of three");
    let new = wait_for_primary(&members[..2]);
    assert_home(&one, new, &table, 4);
    assert_home(&other, new, &table, 5);
}

fn wait_for_primary(members: &[Server]) -> &Server {
    let accepts_writes =
        |member: &&Server| number(&mut connect_to(member), "SELECT @@super_read_only AS number") == Some(0);
    let mut primary = None;
    wait_at_most(LONG_PATIENCE, "another primary", || {
        primary = members.iter().find(accepts_writes);
        primary.is_some()
    });
    primary.unwrap()
}

/// Tests the guide's checklist for Group Replication. Each test starts its own group, so CI skips this module (see
/// `release_tests` in `tests/suites.sh`).
mod special_servers {
    use super::*;

    #[test]
    fn with_one_primary_a_restarted_offline_member_gets_the_writes_unless_it_has_super_read_only() {
        restart_with_and_without_super_read_only(Mode::SinglePrimary);
    }

    #[test]
    fn with_several_primaries_a_restarted_offline_member_gets_the_writes_unless_it_has_super_read_only() {
        restart_with_and_without_super_read_only(Mode::MultiPrimary);
    }

    fn restart_with_and_without_super_read_only(mode: Mode) {
        if Product::wanted().is_mariadb() {
            return skip("MySQL");
        }
        let mut members: [Server; 3] = start_group(mode);
        let table = create_replicated_table(&members, &members[0]);
        for member in &members {
            connect_to(member).batch_execute("SET GLOBAL group_replication_consistency = 'BEFORE'").unwrap();
        }
        let running = quorum_of(&members);
        // Inserts one row through a quorum that was in use before the restart, and one through a new quorum.
        let insert = |members: &[Server; 3], rows: [u32; 2]| {
            wait_until_all_nodes_are_used(&running);
            wait_until_server_info_expires();
            for (quorum, n) in [&running, &quorum_of(members)].into_iter().zip(rows) {
                quorum.run(&unheld_lock(), |conn| Outcome::Ok(write(conn, &table, n)?)).unwrap();
            }
        };
        // With the consistency level `BEFORE`, an online member counts every row that its group has committed.
        let count = format!("SELECT COUNT(*) AS number FROM test.{table}");
        let rows = |members: &[Server; 3]| members.each_ref().map(|member| number(&mut connect_to(member), &count));
        wait_until_all_nodes_are_used(&running);

        restart_first_member(&mut members, "--super-read-only=ON");
        insert(&members, [1, 2]);
        assert_eq!(rows(&members), [0, 2, 2].map(Some), "the writes have reached the group");

        // The setting does not keep the member from becoming a writable primary again.
        connect_to(&members[0]).batch_execute("START GROUP_REPLICATION USER = 'root'").unwrap();
        members.iter().for_each(|member| wait_for_online_group(member, 3));
        if matches!(mode, Mode::SinglePrimary) {
            switch_over_to(&members[0]);
        }
        wait_for_primary(&members[..1]);
        assert_home(&quorum_of(&members), &members[0], &table, 3);
        assert_eq!(rows(&members), [Some(3); 3]);

        // The control comes last, because a member can't rejoin once it has rows that the group lacks.
        restart_first_member(&mut members, "--super-read-only=OFF");
        insert(&members, [4, 5]);
        assert_eq!(rows(&members), [5, 3, 3].map(Some), "the writes have landed outside the group");
    }

    /// Kills the first member, and waits until the group continues without it. Then starts that server with `option`.
    /// The server stays `OFFLINE`, because it has `group_replication_start_on_boot` off.
    fn restart_first_member(members: &mut [Server; 3], option: &str) {
        kill_9(&members[0]);
        members[1..].iter().for_each(|member| wait_for_online_group(member, 2));
        wait_for_primary(&members[1..]);
        // A test server's usual init file writes, which `super_read_only` would refuse.
        let options = [option, "--group-replication-consistency=BEFORE", "--init-file=/dev/null"];
        members[0].start_again_with(&options).unwrap();
    }

    /// Waits until `member` sees a group of exactly `size` members, all of which are online.
    fn wait_for_online_group(member: &Server, size: i64) {
        let online = "SELECT COUNT(*) * MIN(MEMBER_STATE = 'ONLINE') AS number \
                      FROM performance_schema.replication_group_members";
        let mut conn = connect_to(member);
        // With `BEFORE`, a query would fail or wait while the group changes.
        conn.batch_execute("SET SESSION group_replication_consistency = 'EVENTUAL'").unwrap();
        wait_at_most(LONG_PATIENCE, "the group to change", || number(&mut conn, online) == Some(size));
    }
}
