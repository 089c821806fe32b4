//! Tests Galera nodes, which commit before a `KILL`, and may be cut off from the majority of their cluster.

use std::assert_matches;

use diesel::{connection::SimpleConnection, r2d2::Pool};
use diesel_named_lock::{
    IdleLimit, LockName, NamedLockError, NamedLockExt,
    operator::{OperatorError, Severity, Topic, break_lock, kill_holder, server_report},
    pool::CleanSessions,
};

use test_server::galera_library;
use testkit::{
    aborts::has_galera,
    backend::DbConnection,
    clusters::{
        connect_to,
        galera::{Cluster, shared_node},
    },
    common::*,
    failing::{failing_query, succeeding_query},
    round_trips::round_trips_of,
};

use crate::report::*;

#[test]
fn breaking_a_lock_is_refused_inside_any_transaction_and_works_after_its_end() {
    if !has_galera() {
        return;
    }
    let (table, mut observer) = (unique_name("unfinished"), connect_to(shared_node()));
    observer.batch_execute(&format!("CREATE TABLE {table} (n INT PRIMARY KEY)")).unwrap();
    for raw_begin in [None, Some("BEGIN"), Some("SET autocommit = 0")] {
        let (mut conn, mut holding) = (connect_to(shared_node()), connect_to(shared_node()));
        let (name, session) = (LockName::new(unique_name("held")).unwrap(), id(&mut holding));
        assert_eq!(get_lock(&mut holding, name.as_str(), 0), Some(1));
        match raw_begin {
            Some(sql) => conn.batch_execute(sql).unwrap(),
            None => begin(&mut conn).unwrap(),
        }
        conn.batch_execute(&format!("INSERT INTO {table} VALUES (1)")).unwrap();
        assert!(!kill_holder(&mut conn, &name, id(&mut observer).into()).unwrap(), "this needs no `KILL`");
        let refusals = [break_lock(&mut conn, &name).err(), kill_holder(&mut conn, &name, session.into()).err()];

        let count = format!("SELECT COUNT(*) AS number FROM {table}");
        assert_eq!([number(&mut conn, &count), number(&mut observer, &count)], [Some(1), Some(0)], "{raw_begin:?}");
        for refused in refusals {
            assert_matches!(refused, Some(OperatorError::InTransaction { .. }));
        }
        conn.batch_execute("ROLLBACK").unwrap();
        assert_eq!(break_lock(&mut conn, &name).unwrap().expect("a holder").connection_id, session);
    }
}

#[test]
fn a_galera_node_without_its_majority_is_reported_as_a_danger_and_still_grants_locks() {
    if is_mysql() {
        return skip("MariaDB");
    } else if galera_library().is_err() {
        return skip_without("Galera");
    }
    let cluster = Cluster::start();
    let mut conn = connect_to(&cluster.nodes[0]);
    let report = server_report(&mut conn).unwrap();
    assert_eq!(findings_on(&report, Topic::Galera).len(), 1, "{report}");
    conn.batch_execute("SET GLOBAL wsrep_desync = ON").unwrap();
    assert_eq!(get_lock(&mut conn, "granted_desynced", 0), Some(1));
    conn.batch_execute("SET GLOBAL wsrep_desync = OFF").unwrap();
    cluster.isolate_the_first();
    let report = server_report(&mut conn).unwrap();
    assert_finding(&report, Topic::Galera, Severity::Danger, "non-Primary");
    assert_eq!(get_lock(&mut conn, "granted", 0), Some(1));

    // This node refuses `DO`, which the crate sends for the sake of ProxySQL.
    conn.batch_execute("DO 0").expect_err("error 1047");
    assert_pool_connects_and_keeps_its_statement_cache(cluster.nodes[0].url());

    // Check the report's advice that `KILL` works on this node only with `wsrep_dirty_reads`.
    let mut operator = connect_to(&cluster.nodes[0]);
    let kill = format!("KILL {}", id(&mut conn));
    operator.batch_execute(&kill).expect_err("error 1047");
    operator.batch_execute(&format!("SET SESSION wsrep_dirty_reads = ON; {kill}")).unwrap();
    wait_until("the lock to be free", || get_lock(&mut operator, "granted", 0) == Some(1));
}

fn assert_pool_connects_and_keeps_its_statement_cache(url: &str) {
    let pool = Pool::builder().max_size(1).connection_customizer(Box::new(IdleLimit::new(NEVER).unwrap()));
    let mut conn = pool.build(CleanSessions::new(Manager::new(url))).unwrap().get().unwrap();
    conn.with_named_lock("failing", AMPLE_TIME, failing_query).unwrap_err();
    succeeding_query(&mut conn).unwrap();
    assert_eq!(round_trips_of(&mut conn, |conn| assert_eq!(succeeding_query(conn), Ok(1.0))), (1, 0));
}

/// On a node without a majority, `KILL`, `COMMIT` and `ROLLBACK` fail with error 1047 unless the session has enabled
/// `wsrep_dirty_reads`.
#[test]
fn a_galera_node_that_loses_its_majority_in_a_section_keeps_no_lock() {
    if is_mysql() {
        return skip("MariaDB");
    } else if galera_library().is_err() {
        return skip_without("Galera");
    }
    let cluster = Cluster::start();
    let (mut operator, connect) = (connect_to(&cluster.nodes[0]), || connect_to(&cluster.nodes[0]));
    operator.batch_execute("CREATE TABLE test.written (name VARCHAR(64) PRIMARY KEY)").unwrap();
    let write = |conn: &mut DbConnection, name| {
        conn.batch_execute(&format!("INSERT INTO test.written VALUES ('{name}')")).expect("a row")
    };
    let (mut idle, idle_name) = (connect(), LockName::new("idle").unwrap());
    assert_eq!(get_lock(&mut idle, idle_name.as_str(), 0), Some(1));
    begin(&mut idle).unwrap();
    write(&mut idle, "idle");

    // Run three nested sections, each on its own connection. No pool closes these connections afterwards, so the
    // sections themselves must free their locks.
    let (mut plain, mut left_open, mut committing) = (connect(), connect(), connect());
    let outcome = plain.with_named_lock("plain", AMPLE_TIME, |_| {
        let outcome = left_open.with_named_lock("left_open", AMPLE_TIME, |conn| {
            begin(conn)?;
            write(conn, "left_open");
            let outcome = committing.with_named_lock_transaction("committing", AMPLE_TIME, |conn| {
                write(conn, "committing");
                cluster.isolate_the_first();
                Ok::<_, NamedLockError>(())
            });
            outcome.expect_err("nothing was committed");
            Ok::<_, NamedLockError>(())
        });
        outcome.expect_err("nothing was rolled back");
        Ok::<_, NamedLockError>(())
    });
    outcome.expect("alone to the end: a lock can be released there");
    for name in ["plain", "left_open", "committing"] {
        let holder = format!("SELECT IS_USED_LOCK('{name}') AS number");
        wait_until(&format!("{name} to be free"), || number(&mut operator, &holder).is_none());
    }

    let broken = break_lock(&mut operator, &idle_name).unwrap().expect("a holder");
    assert!(idle.batch_execute("DO 0").is_err(), "{broken} was killed");
}
