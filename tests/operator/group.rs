//! Tests locks and server reports on the members of a MySQL Group Replication group.

use diesel::connection::SimpleConnection;
use diesel_named_lock::{
    NamedLockError, NamedLockExt,
    operator::{Severity, Topic, server_report},
};
use test_server::Server;

use testkit::{
    clusters::{
        assert_both_grant, assert_follows, connect_to,
        group::{Mode, make_fail, start_group, switch_over_to},
        kill_9, stop,
    },
    common::*,
};

use crate::report::*;

#[test]
fn two_members_of_a_group_both_grant_the_same_lock_even_if_one_has_failed() {
    if !is_mysql() {
        return skip("MySQL");
    }
    let servers = start_group::<2>(Mode::MultiPrimary);
    let [mut on_first, mut on_second] = servers.each_ref().map(connect_to);
    assert_follows(&mut on_first, &mut on_second);
    for conn in [&mut on_first, &mut on_second] {
        assert_finding(&server_report(conn).unwrap(), Topic::GroupReplication, Severity::Danger, "members: 2");
    }
    assert_both_grant(&mut on_first, &mut on_second);

    make_fail(&servers[1], &servers[0]);
    wait_until("the second to fail", || {
        let report = server_report(&mut on_second).unwrap();
        findings_on(&report, Topic::GroupReplication)[0].to_string().contains("ERROR")
    });
    assert_both_grant(&mut on_first, &mut on_second);
}

#[test]
fn a_primary_is_reported_as_a_danger_after_demotion_loss_of_majority_or_leaving_its_group() {
    if !is_mysql() {
        return skip("MySQL");
    }
    let mut servers = start_group::<3>(Mode::SinglePrimary);
    let report = |server: &Server| server_report(&mut connect_to(server)).unwrap();
    assert_finding(&report(&servers[0]), Topic::GroupReplication, Severity::Info, "members: 3");
    assert_finding(&report(&servers[1]), Topic::GroupReplication, Severity::Danger, "secondary");
    assert_both_grant(&mut connect_to(&servers[0]), &mut connect_to(&servers[1]));

    // A section on the old primary does not notice a switchover, as `docs/deployments.md` warns.
    let name = unique_name("demoted");
    let outcome = connect_to(&servers[0]).with_named_lock(&name, AMPLE_TIME, |_| {
        switch_over_to(&servers[1]);
        assert_eq!(get_lock(&mut connect_to(&servers[1]), &name, 0), Some(1), "the new primary grants it, too");
        Ok::<_, NamedLockError>(())
    });
    outcome.expect("nobody told the session");
    assert_finding(&report(&servers[0]), Topic::GroupReplication, Severity::Danger, "secondary");

    let [first, primary, third] = &mut servers;
    [first, third].into_iter().for_each(|server| stop(server));
    let mut conn = connect_to(primary);
    wait_until("the majority to be lost", || {
        let report = server_report(&mut conn).unwrap();
        findings_on(&report, Topic::GroupReplication)[0].to_string().contains("2 of 3 members are unreachable")
    });
    assert_finding(&report(primary), Topic::GroupReplication, Severity::Danger, "lost its majority");
    assert_eq!(get_lock(&mut conn, "granted", 0), Some(1));

    kill_9(primary);
    primary.start_again().unwrap();
    assert_finding(&report(primary), Topic::GroupReplication, Severity::Danger, "OFFLINE");
    let mut conn = connect_to(primary);
    assert_eq!(get_lock(&mut conn, "granted", 0), Some(1));
    conn.batch_execute("CREATE TABLE test.unknown_to_the_group (n INT PRIMARY KEY)").expect("it accepts writes");
}
