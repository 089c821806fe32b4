//! Tests with made-up facts, for setups that the test suite can't run, such as other products, old versions and
//! proxies. `tests/operator` tests the remaining cases on real servers.

use super::*;
use crate::operator::sql::facts::GroupMember;

/// Returns the facts of a healthy standalone server with the given version and variables.
fn facts(version: &str, variables: &[(&str, &str)]) -> Facts {
    Facts {
        version: version.into(),
        variables: to_variables(variables),
        global_variables: Variables::new(),
        status: Variables::new(),
        replication_sources: Ok(Vec::new()),
        members: Ok(Vec::new()),
        connection_ids: vec![7; 3],
        servers: Vec::new(),
        via_router: false,
        outdated_tables: Vec::new(),
        unfinished_migrations: Vec::new(),
    }
}

fn to_variables(variables: &[(&str, &str)]) -> Variables {
    variables.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
}

fn member(role: &str, state: &str, is_own: bool) -> GroupMember {
    GroupMember { role: role.into(), state: state.into(), is_own }
}

#[track_caller]
fn assert_has_finding(facts: Facts, topic: Topic, severity: Severity) {
    let report = report(facts);
    assert!(report.findings.iter().any(|found| (found.topic, found.severity) == (topic, severity)), "{report}");
}

#[test]
fn old_versions_hold_one_lock_at_most() {
    use Severity::{Danger, Info};
    let versions = [
        ("5.7.4-m14", Danger),
        ("5.7.5-m15-log", Info),
        ("5.6.51", Danger),
        ("8.0.36-0ubuntu0.22.04.1", Info),
        ("10.0.1-MariaDB", Danger),
        ("10.0.2-MariaDB", Info),
        ("5.5.68-MariaDB", Danger),
        ("5.5.5-10.4.32-MariaDB-log", Info),
        ("9.7.4-2", Info),
    ];
    for (version, severity) in versions {
        assert_has_finding(facts(version, &[]), Topic::SeveralLocks, severity);
    }
}

#[test]
fn the_oldest_supported_versions_are_those_of_the_readme() {
    for (too_old, oldest, named) in
        [("5.7.19", "5.7.20", "MySQL 5.7.20 or newer"), ("10.4.34-MariaDB", "10.5.0-MariaDB", "MariaDB 10.5 or newer")]
    {
        assert_has_finding(facts(too_old, &[]), Topic::Compatibility, Severity::Warning);
        assert!(report(facts(too_old, &[])).to_string().contains(named));
        assert_eq!(report(facts(oldest, &[])).max_severity(), Severity::Info);
        assert!(include_str!("../../../README.md").contains(named), "{named}");
    }
}

#[test]
fn products_are_recognized_by_version_or_variable() {
    let product = |facts| report(facts).product;
    assert_eq!(product(facts("8.0.11-TiDB-v8.5.0", &[])), Product::TiDb);
    assert_eq!(product(facts("8.0.30-Vitess", &[])), Product::Vitess);
    assert_eq!(product(facts("8.0.39", &[("AURORA_VERSION", "3.08.0")])), Product::Aurora);
    assert_eq!(product(facts("11.4.2-MariaDB", &[])), Product::MariaDb);
    assert_eq!(product(facts("8.4.3", &[])), Product::MySql);
    assert_has_finding(facts("8.0.11-TiDB-v8.5.0", &[]), Topic::Compatibility, Severity::Danger);
}

#[test]
fn a_connection_that_uses_several_sessions_is_a_danger() {
    let swapping = Facts { connection_ids: vec![7, 7, 9], ..facts("8.4.3", &[]) };
    assert_has_finding(swapping, Topic::Proxy, Severity::Danger);
}

#[test]
fn a_proxy_is_detected_by_its_name_in_the_version_comment() {
    assert_has_finding(facts("8.0.11", &[("VERSION_COMMENT", "(ProxySQL)")]), Topic::Proxy, Severity::Warning);
}

#[test]
fn an_aurora_reader_is_a_danger() {
    let reader = facts("8.0.39", &[("AURORA_VERSION", "3.08.0"), ("INNODB_READ_ONLY", "ON")]);
    assert_has_finding(reader, Topic::ReadOnly, Severity::Danger);
}

#[test]
fn in_a_group_with_one_primary_only_the_primary_is_healthy() {
    let group = |own, other| Facts {
        members: Ok(vec![member(other, "ONLINE", false), member(own, "ONLINE", true)]),
        ..facts("8.4.3", &[("GROUP_REPLICATION_SINGLE_PRIMARY_MODE", "ON")])
    };
    assert_has_finding(group("PRIMARY", "SECONDARY"), Topic::GroupReplication, Severity::Info);
    assert_has_finding(group("SECONDARY", "PRIMARY"), Topic::GroupReplication, Severity::Danger);
}

#[test]
fn a_member_in_error_is_a_danger_whether_it_accepts_writes_or_not() {
    for (super_read_only, mentions_writes) in [("ON", false), ("OFF", true)] {
        let name = "GROUP_REPLICATION_SINGLE_PRIMARY_MODE";
        let variables = to_variables(&[(name, "ON"), ("SUPER_READ_ONLY", super_read_only)]);
        let member = Facts { variables, members: Ok(vec![member("", "ERROR", true)]), ..facts("8.4.3", &[]) };
        let report = report(member).to_string();
        assert!(report.contains("has left its Group Replication group (ERROR)"), "{report}");
        assert_eq!(report.contains("accepts writes"), mentions_writes, "{report}");
    }
}

#[test]
fn every_value_of_read_only_is_recognized() {
    let refuses = |word| report(facts("12.0.2-MariaDB", &[("READ_ONLY", word)])).to_string().contains("refuses writes");
    assert!(["1", "ON", "NO_LOCK", "NO_LOCK_NO_ADMIN"].into_iter().all(refuses));
    assert!(!["0", "OFF"].into_iter().any(refuses));
}

#[test]
fn a_group_that_does_not_list_the_server_gives_no_finding() {
    let left = Facts { members: Ok(vec![member("PRIMARY", "ONLINE", false)]), ..facts("8.4.3", &[]) };
    assert!(report(left).findings.iter().all(|found| found.topic != Topic::GroupReplication));
}

#[test]
fn findings_are_sorted_by_descending_severity() {
    let report = report(facts("5.6.51", &[("WAIT_TIMEOUT", "60"), ("MAX_STATEMENT_TIME", "1.5")]));
    let severities: Vec<Severity> = report.findings.iter().map(|finding| finding.severity).collect();
    assert_eq!(severities, [Severity::Danger, Severity::Warning, Severity::Warning, Severity::Warning, Severity::Info]);
    assert!(report.to_string().contains("1.5s"), "{report}");
}
