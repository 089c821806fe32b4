//! Tests the findings of `server_report` for a standalone server.

use std::thread;

use diesel::{connection::SimpleConnection, r2d2::Pool};
use diesel_named_lock::{
    LockName, NamedLockError,
    operator::{Finding, Product, ServerReport, Severity, Topic, named_locks, server_report},
    pool::NamedLockPool,
};

use testkit::{
    clusters::{connect_to, start},
    common::*,
    database::database,
};

use crate::fixture::*;

pub fn findings_on(report: &ServerReport, topic: Topic) -> Vec<&Finding> {
    report.findings.iter().filter(|finding| finding.topic == topic).collect()
}

#[track_caller]
pub fn assert_finding(report: &ServerReport, topic: Topic, severity: Severity, what: &str) {
    let found = findings_on(report, topic);
    let matches = |finding: &&Finding| finding.severity == severity && finding.to_string().contains(what);
    assert!(found.iter().any(matches), "no {severity} on {topic:?} with {what:?} in:\n{report}");
}

#[test]
fn a_mark_is_reported_only_if_its_migration_is_neither_running_nor_recorded() {
    let database = database();
    let mut conn = database.connect();
    let create = "CREATE TABLE __diesel_schema_migrations (version VARCHAR(50) PRIMARY KEY)";
    let insert = "INSERT INTO __diesel_schema_migrations VALUES";
    conn.batch_execute(&format!("{create}; {insert} ('1'), ('zz-unfinished-up-1799139142-2')")).unwrap();
    let event = "run a migration (version 2) that began at 2027-01-05T08:52:22Z";
    assert_finding(&server_report(&mut conn).unwrap(), Topic::UnfinishedMigration, Severity::Warning, event);

    let is_reported = |conn: &mut _| !findings_on(&server_report(conn).unwrap(), Topic::UnfinishedMigration).is_empty();
    let lock = LockName::hashed(&format!("diesel-migrations:{}", database.name)).to_string();
    let mut migrating = hold_elsewhere(&lock);
    assert!(!is_reported(&mut conn));
    release_lock(&mut migrating.conn, &lock);
    conn.batch_execute(&format!("{insert} ('2')")).unwrap();
    assert!(!is_reported(&mut conn));
}

#[test]
fn a_standalone_server_has_only_informational_findings() {
    let report = server_report(&mut connect()).unwrap();
    assert_eq!(report.max_severity(), Severity::Info, "{report}");
    assert_eq!(report.product, if is_mysql() { Product::MySql } else { Product::MariaDb });
    assert_eq!(report.version, server().version());
    assert_finding(&report, Topic::SeveralLocks, Severity::Info, "several");
    assert_finding(&report, Topic::IdleTimeout, Severity::Info, "28800s");
    assert!(report.to_string().starts_with(&format!("{} {}\n", report.product, report.version)));
}

#[test]
fn timeouts_that_are_too_short_for_long_sections_are_reported() {
    let mut conn = connect();
    conn.batch_execute("SET SESSION wait_timeout = 90").unwrap();
    let limit = if is_mysql() { "max_execution_time = 60500" } else { "max_statement_time = 60.5" };
    conn.batch_execute(&format!("SET SESSION {limit}")).unwrap();
    let report = server_report(&mut conn).unwrap();
    assert_finding(&report, Topic::IdleTimeout, Severity::Warning, "90s");
    let severity = if is_mysql() { Severity::Info } else { Severity::Warning };
    assert_finding(&report, Topic::StatementTimeLimit, severity, "60.5s");
    assert_eq!(report.max_severity(), Severity::Warning);
}

#[test]
fn each_short_idle_timeout_for_transactions_is_reported_unless_the_others_replace_it() {
    if is_mysql() {
        return skip("MariaDB");
    }
    let [any, read, write] =
        ["idle_transaction_timeout", "idle_readonly_transaction_timeout", "idle_write_transaction_timeout"];
    let mut conn = connect();
    for (seconds, reported) in [
        ([30, 0, 0], &[any][..]),
        ([0, 30, 0], &[read]),
        ([0, 0, 30], &[write]),
        ([30, 7200, 0], &[any]),
        ([30, 0, 30], &[any, write]),
        ([30, 30, 7200], &[read]),
        ([30, 7200, 7200], &[]),
    ] {
        let settings = format!("{any} = {}, {read} = {}, {write} = {}", seconds[0], seconds[1], seconds[2]);
        conn.batch_execute(&format!("SET SESSION {settings}")).unwrap();
        let report = server_report(&mut conn).unwrap();
        let warnings = report.findings.iter().filter(|finding| finding.severity == Severity::Warning);
        assert_eq!(warnings.count(), reported.len(), "{settings}: {report}");
        for variable in reported {
            assert_finding(&report, Topic::IdleTimeout, Severity::Warning, "30s inside a transaction");
            assert_finding(&report, Topic::IdleTimeout, Severity::Warning, variable);
        }
    }
}

/// The report must check the global value too. `SHOW VARIABLES` shows only the session's value, but new sessions start
/// with the global one.
#[test]
fn autocommit_that_is_off_is_reported() {
    let server = start(&[]);
    let mut before = connect_to(&server);
    before.batch_execute("SET GLOBAL autocommit = OFF").unwrap();
    assert_finding(&server_report(&mut before).unwrap(), Topic::Autocommit, Severity::Warning, "new sessions");
    let mut after = connect_to(&server);
    for part in ["this session", "`with_named_lock_transaction`"] {
        assert_finding(&server_report(&mut after).unwrap(), Topic::Autocommit, Severity::Danger, part);
    }
    after.batch_execute("SET GLOBAL autocommit = ON; SET SESSION autocommit = ON").unwrap();
    assert_eq!(findings_on(&server_report(&mut after).unwrap(), Topic::Autocommit), Vec::<&Finding>::new());
}

/// `sql_select_limit` also truncates the results of `SHOW` statements.
#[test]
fn the_report_and_the_list_fail_if_sql_select_limit_could_hide_rows() {
    let mut conn = connect();
    for limit in [0, 1, 1_000_000] {
        conn.batch_execute(&format!("SET SESSION sql_select_limit = {limit}")).unwrap();
        let remedy = "run `SET SESSION sql_select_limit = 18446744073709551615` before";
        for refused in [
            server_report(&mut conn).map(drop).unwrap_err().to_string(),
            named_locks(&mut conn).map(drop).unwrap_err().to_string(),
        ] {
            assert!(refused.contains(remedy) && refused.contains(&format!(" of {limit} ")), "{refused}");
        }
    }
    conn.batch_execute("SET SESSION sql_select_limit = 18446744073709551615").unwrap();
    server_report(&mut conn).unwrap();
}

#[test]
fn a_small_server_thread_pool_is_reported_but_suffices_for_a_named_lock_pool() {
    if is_mysql() {
        return skip("MariaDB"); // The module `special_servers` tests MySQL's thread pool.
    }
    let options = ["--thread-handling=pool-of-threads", "--thread-pool-max-threads=4"];
    let server = start(&options);
    let report = server_report(&mut connect_to(&server)).unwrap();
    assert_finding(&report, Topic::ThreadPool, Severity::Warning, "4 threads");
    let report = server_report(&mut connect_to(&start(&options[..1]))).unwrap();
    assert_finding(&report, Topic::ThreadPool, Severity::Info, "65536 threads");

    let connections = Pool::builder().max_size(8).build(Manager::new(server.url())).unwrap();
    let locks = NamedLockPool::new(connections);
    let section = || {
        locks.with_named_lock("few-threads", AMPLE_TIME, |conn| {
            number(conn, "SELECT SLEEP(0.02) AS number");
            Ok::<_, NamedLockError>(())
        })
    };
    thread::scope(|scope| {
        let sections: Vec<_> = (0..8).map(|_| scope.spawn(section)).collect();
        sections.into_iter().for_each(|section| section.join().unwrap().expect("the lock"));
    });
}

#[test]
fn a_missing_privilege_for_the_replica_check_is_reported_with_a_grant_statement() {
    let account = unique_name("blind");
    let report = server_report(&mut connect_as(&account, &[])).unwrap();
    assert_finding(&report, Topic::Replica, Severity::Warning, "GRANT ");
    let advice = &findings_on(&report, Topic::Replica)[0].advice;
    let grant = &advice[advice.find("GRANT ").unwrap()..];
    operator().batch_execute(grant).unwrap_or_else(|error| panic!("{grant}: {error}"));
    assert_eq!(
        findings_on(&server_report(&mut reconnect_as(&account)).unwrap(), Topic::Replica),
        Vec::<&Finding>::new()
    );
}
