//! Tests reports and lock lists on servers with unusual settings. Each test starts its own servers, so CI skips these
//! tests (see `release_tests` in `tests/suites.sh`).

use diesel::connection::SimpleConnection;
use diesel_named_lock::{
    LockName,
    operator::{OperatorError, Severity, Topic, named_locks, server_report},
};
use test_server::{Product, Server};
use testkit::{
    clusters::{
        connect_to,
        group::{Mode, start_group},
        kill_9,
        replicas::primary_and_replicas,
        start,
    },
    common::*,
};

use crate::{fixture::*, report::*};

fn restart_with(server: &mut Server, option: &str) {
    kill_9(server);
    server.start_again_with(&[option]).unwrap();
}

#[test]
fn the_members_of_a_group_on_mysql_5_7_are_told_apart() {
    if Product::wanted() != Product::MySql5_7 {
        return skip("MySQL 5.7");
    }
    let [primary, mut secondary] = start_group(Mode::SinglePrimary);
    let [multi_primary] = start_group(Mode::MultiPrimary);
    let assert_reported = |server: &Server, severity, what| {
        assert_finding(&server_report(&mut connect_to(server)).unwrap(), Topic::GroupReplication, severity, what);
    };
    for compatibility in ["ON", "OFF"] {
        connect_to(&primary).batch_execute(&format!("SET GLOBAL show_compatibility_56 = {compatibility}")).unwrap();
        assert_reported(&primary, Severity::Info, "is the primary");
    }
    assert_reported(&secondary, Severity::Danger, "is a secondary");
    assert_reported(&multi_primary, Severity::Danger, "multi-primary");

    restart_with(&mut secondary, "--performance-schema=ON");
    assert_reported(&secondary, Severity::Danger, "OFFLINE");
    restart_with(&mut secondary, "--performance-schema=OFF");
    assert_reported(&secondary, Severity::Warning, "performance_schema = ON");
}

#[test]
fn a_writable_replica_without_performance_schema_is_not_reported_as_healthy() {
    let [_primary, mut replica] = primary_and_replicas();
    restart_with(&mut replica, "--performance-schema=OFF");
    let mut conn = connect_to(&replica);
    conn.batch_execute("SET GLOBAL read_only = OFF").unwrap();
    let report = server_report(&mut conn).unwrap();
    if replica.product() == Product::MySql5_7 {
        assert_finding(&report, Topic::Replica, Severity::Warning, "Could not determine");
        assert_finding(&report, Topic::Replica, Severity::Warning, "performance_schema = ON");
    } else {
        assert_finding(&report, Topic::Replica, Severity::Danger, "127.0.0.1");
    }
    assert!(findings_on(&report, Topic::GroupReplication).is_empty(), "{report}");
}

#[test]
fn the_transaction_limit_of_mysqls_thread_pool_is_an_informational_finding() {
    if Product::wanted() != Product::MySql {
        return skip("the newest MySQL");
    }
    let server = start(&["--plugin-load-add=thread_pool.so", "--loose-thread-pool-max-transactions-limit=32"]);
    let mut conn = connect_to(&server);
    if conn.batch_execute("DO @@thread_pool_max_transactions_limit").is_err() {
        return skip("MySQL's thread pool");
    }
    let report = server_report(&mut conn).unwrap();
    assert_finding(&report, Topic::ThreadPool, Severity::Info, "32 transactions");
    assert_eq!(report.max_severity(), Severity::Info, "{report}");

    conn.batch_execute("SET GLOBAL thread_pool_max_transactions_limit = 0").unwrap();
    assert!(findings_on(&server_report(&mut conn).unwrap(), Topic::ThreadPool).is_empty());
}

/// On MariaDB, the remedy is the plugin, which lists locks without the Performance Schema.
#[test]
fn a_performance_schema_without_room_for_locks_or_threads_does_not_give_an_empty_list() {
    if lacks_plugin() {
        return skip_without(PLUGIN);
    }
    let name = LockName::new("held").unwrap();
    for size in ["max_metadata_locks", "max_thread_instances", "max_thread_classes"] {
        let setting = format!("performance_schema_{size}");
        let server =
            start(&["--performance-schema-instrument=wait/lock/metadata/sql/mdl=ON", &format!("--{setting}=0")]);
        let mut conn = connect_to(&server);
        assert_eq!(get_lock(&mut conn, name.as_str(), 0), Some(1));
        let outcome = named_locks(&mut conn);
        let Err(OperatorError::ListUnavailable { remedy, .. }) = outcome else { panic!("{setting}: {outcome:?}") };
        if is_mysql() {
            assert!(remedy.contains(&setting), "{setting}: {remedy}");
        } else {
            conn.batch_execute(remedy).unwrap();
            assert!(listed_state(&named_locks(&mut conn).unwrap(), &name).is_some(), "{setting}");
        }
    }
}
