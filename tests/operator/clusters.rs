//! Tests replicas and clusters. They look like one database to an application, but each server has its own named locks.

use std::{sync::mpsc, thread, time::Duration};

use diesel::{
    connection::{InstrumentationEvent, SimpleConnection},
    prelude::*,
};
use diesel_named_lock::{
    LockInstrumentation, NamedLockError, NamedLockExt,
    leadership::LeaderElection,
    operator::{Severity, Topic, server_report},
};

use test_server::{Server, galera_library};
use testkit::{
    backend::DbConnection,
    clusters::{
        assert_both_grant, assert_follows, connect_to, galera,
        group::{Mode, start_group},
        replicas::{pause_replication, primary_and_replicas, promote},
    },
    common::*,
};

use crate::report::*;

#[test]
fn a_replica_is_reported_as_a_danger_and_grants_a_lock_that_is_held_on_the_primary() {
    let servers: [_; 2] = primary_and_replicas();
    let [mut on_primary, mut on_replica] = servers.each_ref().map(connect_to);
    let report = server_report(&mut on_replica).unwrap();
    assert_finding(&report, Topic::Replica, Severity::Danger, "127.0.0.1");
    assert_finding(&report, Topic::ReadOnly, Severity::Danger, "`read_only`");
    assert_eq!(server_report(&mut on_primary).unwrap().max_severity(), Severity::Info);
    assert_both_grant(&mut on_primary, &mut on_replica);
}

/// `docs/transactions.md` warns of this under "Where to read".
#[test]
fn a_refund_is_paid_twice_if_sections_check_on_a_lagging_replica_but_once_if_they_check_on_their_connection() {
    let [primary, replica] = primary_and_replicas();
    let [mut on_primary, mut on_replica] = [&primary, &replica].map(connect_to);
    on_primary.batch_execute("CREATE TABLE payments (refund INT)").unwrap();
    assert_follows(&mut on_primary, &mut on_replica);
    pause_replication(&replica);

    let payments_of = |refund: u32, conn: &mut DbConnection| {
        number(conn, &format!("SELECT COUNT(*) AS number FROM payments WHERE refund = {refund}")).unwrap()
    };
    for (refund, checks_on_replica, expected) in [(1, true, 2), (2, false, 1)] {
        for _request in 0..2 {
            let outcome = connect_to(&primary).with_named_lock(format!("refund:{refund}"), AMPLE_TIME, |conn| {
                if payments_of(refund, if checks_on_replica { &mut on_replica } else { conn }) > 0 {
                    return Ok(());
                }
                conn.batch_execute(&format!("INSERT INTO payments VALUES ({refund})"))
            });
            assert_eq!(outcome, Ok(()));
        }
        assert_eq!(payments_of(refund, &mut on_primary), expected, "checks on the replica: {checks_on_replica}");
    }
}

/// `docs/deployments.md` warns that a section on a demoted primary can overlap with one on the new primary.
#[test]
fn a_promotion_frees_no_lock_and_a_section_on_the_demoted_primary_still_succeeds() {
    let [primary, replica] = primary_and_replicas();
    let (mut on_replica, taken_before) = (connect_to(&replica), unique_name("taken_before"));
    assert_eq!(get_lock(&mut on_replica, &taken_before, 0), Some(1));

    let (report_ping, pinged) = mpsc::channel();
    let election = |server: &Server| {
        let (url, report_ping) = (server.url().to_owned(), report_ping.clone());
        let connect = move || {
            let (mut conn, report_ping) = (DbConnection::establish(&url)?, report_ping.clone());
            conn.set_instrumentation(LockInstrumentation::new(move |event: InstrumentationEvent<'_>| {
                let is_ping = thread::current().name() == Some("named-lock-pings");
                if is_ping && matches!(event, InstrumentationEvent::FinishQuery { .. }) {
                    let _ = report_ping.send(());
                }
            }));
            ConnectionResult::Ok(conn)
        };
        // A leader notices the demotion at its next ping. The first ping is sent at once, and a long idle limit delays
        // the second one until after the test.
        LeaderElection::new("demoted:leader", connect).unwrap().idle_limit(Duration::from_hours(1))
    };
    let leader = election(&primary).campaign(AMPLE_TIME).unwrap();
    pinged.recv_timeout(AMPLE_TIME).expect("the leader's first ping");
    let name = unique_name("demoted");
    let outcome = connect_to(&primary).with_named_lock(&name, AMPLE_TIME, |_| {
        connect_to(&primary).batch_execute("SET GLOBAL read_only = ON").unwrap();
        promote(&replica);
        assert_eq!(get_lock(&mut connect_to(&replica), &name, 0), Some(1), "the new primary grants it, too");
        Ok::<_, NamedLockError>(())
    });
    outcome.expect("nobody told the session");
    let second = election(&replica).campaign(AMPLE_TIME).unwrap();
    assert!(second.is_leader() && leader.is_leader(), "nobody told the first one");
    leader.resign().expect("it had the lock of its own server");
    assert_eq!(release_lock(&mut on_replica, &taken_before), Some(1), "it was still held");
}

#[test]
fn a_node_of_a_multi_writer_cluster_is_reported_as_a_danger() {
    let (node, topic) = match is_mysql() {
        true => (start_group::<1>(Mode::MultiPrimary).into_iter().next().unwrap(), Topic::GroupReplication),
        false if galera_library().is_err() => return skip_without("Galera"),
        false => (galera::first_node(), Topic::Galera),
    };
    let mut conn = connect_to(&node);
    let report = server_report(&mut conn).unwrap();
    assert_eq!(findings_on(&report, topic).len(), 1, "{report}");
    assert_finding(&report, topic, Severity::Danger, if is_mysql() { "members: 1" } else { "my_wsrep_cluster" });
    // Group Replication uses replication channels internally, but they must not make the node count as a replica.
    for mode in ["", "NO_BACKSLASH_ESCAPES"] {
        conn.batch_execute(&format!("SET SESSION sql_mode = '{mode}'")).unwrap();
        let report = server_report(&mut conn).unwrap();
        assert_eq!(findings_on(&report, Topic::Replica).len(), 0, "{mode}: {report}");
    }
    conn.batch_execute("CREATE TABLE test.written (n INT PRIMARY KEY)").expect("a node that can be written to");
}
