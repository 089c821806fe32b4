//! Tests a quorum on the three members of a Group Replication group.

use diesel_named_lock::quorum::QuorumError;
use testkit::{
    backend::DbConnection,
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
    on_multi_primary(|members| assert_never_overlap(members, ["a", "a", "a"], "DO 0"));
}

/// A group member may apply another member's commit slightly later, and the consistency level `BEFORE` makes a read
/// wait for that commit. See "Understanding Transaction Consistency Guarantees" in the MySQL manual.
#[test]
fn sections_with_different_homes_see_earlier_writes_with_consistency_before() {
    on_multi_primary(|members| {
        assert_never_overlap(members, NAMES, "SET SESSION group_replication_consistency = 'BEFORE'")
    });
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
    assert!(matches!(two, Err(QuorumError::Lost { .. })), "{two:?}");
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
