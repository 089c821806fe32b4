//! Tests migrations on a Galera cluster, whose nodes share their tables but not the migration lock.

use std::{
    assert_matches, fs,
    sync::{
        Barrier, LazyLock,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_migrations::MigrationHarness;
use diesel_named_lock::migration::{MIGRATIONS, MigrationError, MigrationExt};
use testkit::{
    backend::DbConnection,
    clusters::{assert_follows, connect_to, galera::Cluster, in_parallel},
    common::*,
    formats::*,
    hooks::before_statement,
    interrupting::InterruptingProxy,
};

use crate::{fixture::*, own_tables::definitions};

static CLUSTER: LazyLock<Cluster> = LazyLock::new(Cluster::start);

/// Selects the database `name`, and creates it if no other node has done so.
fn in_database(mut conn: DbConnection, name: &str) -> DbConnection {
    conn.batch_execute(&format!("CREATE DATABASE IF NOT EXISTS {name}; USE {name}")).unwrap();
    conn
}

/// Another node's DDL can abort a transaction at any statement, including Diesel's `ROLLBACK`.
#[test]
fn only_the_migrations_of_the_crate_are_retried_after_an_abort() {
    if is_mysql() {
        return skip("MariaDB");
    }
    let aborted_once = || {
        let proxy = InterruptingProxy::to(CLUSTER.nodes[0].tcp_url());
        let mut conn = in_database(DbConnection::establish(proxy.url()).unwrap(), "aborted");
        conn.set_instrumentation(before_statement(1, "INSERT INTO `__diesel", move || proxy.interrupt(2, "")));
        conn
    };
    assert_eq!(aborted_once().run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap().len(), 4);
    let failed =
        aborted_once().run_pending_migrations_locked(source(&migrations(&[("1_one", "DO 0", "")])), AMPLE_TIME);
    assert_matches!(failed, Err(MigrationError::Failed { .. }));
}

#[test]
fn two_nodes_create_the_crates_tables_at_the_same_time() {
    if is_mysql() {
        return skip("MariaDB");
    }
    let (nodes, barrier) = (&CLUSTER.nodes, Barrier::new(2));
    let current = definitions(&mut database_of("54a3d8e").connect());
    for round in 0..20 {
        let ready = AtomicU32::new(0);
        in_parallel::<2, _>(|node| {
            let mut conn = in_database(connect_to(&nodes[node]), &format!("new_{round}"));
            ready.fetch_add(1, SeqCst);
            // Wait with a timeout first, because the barrier would hang if the other node's thread had panicked.
            wait_until("both nodes to have the database", || ready.load(SeqCst) == 2);
            barrier.wait();
            conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
            assert_eq!(definitions(&mut conn), current);
        });
    }
}

/// Galera refuses certain transactions that write to both InnoDB and another engine.
#[test]
fn a_migration_may_write_to_an_aria_table_or_a_replicated_myisam_table() {
    if is_mysql() {
        return skip("MariaDB");
    }
    let node = &CLUSTER.nodes[0];
    let replicate = "/*M!100600 SET GLOBAL wsrep_mode = REPLICATE_MYISAM */";
    connect_to(node).batch_execute(replicate).unwrap();
    for (engine, rest) in [("Aria", "ALTER TABLE old ADD other INT"), ("MyISAM", "")] {
        let create = format!("CREATE TABLE old (id INT PRIMARY KEY) ENGINE = {engine}; INSERT INTO old VALUES (1)");
        let update = format!("UPDATE old SET id = id + 1; {rest}");
        let folder = migrations(&[("1_nothing", "DO 0", ""), ("2_create", &create, ""), ("3_update", &update, "")]);
        let mut conn = in_database(connect_to(node), engine);
        conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME).expect(engine);
        assert_eq!(number(&mut conn, "SELECT CAST(id AS SIGNED) AS number FROM old"), Some(2));
        conn.batch_execute(&format!("DROP DATABASE {engine}")).unwrap();
    }
}

#[test]
fn another_node_gets_no_mark_from_migrations_that_switch_replication() {
    if is_mysql() {
        return skip("MariaDB");
    }
    let folder = migrations(&[
        ("1_off", "SET wsrep_on = OFF", ""),
        ("2_still_off", "CREATE TABLE local_two (id INT PRIMARY KEY)", ""),
        ("3_on", "SET wsrep_on = ON", ""),
        ("4_off", "SET wsrep_on = OFF", ""),
    ]);
    for name in ["1_off", "3_on", "4_off"] {
        fs::write(folder.path().join(name).join("metadata.toml"), "run_in_transaction = false").unwrap();
    }
    let [mut own, mut other] = [0, 1].map(|node| in_database(connect_to(&CLUSTER.nodes[node]), "switched"));
    own.run_pending_migrations_locked(source(&folder), AMPLE_TIME).unwrap();
    assert_follows(&mut own, &mut other);
    assert_eq!(version_strings(other.applied_migrations().unwrap()), ["3"]);
    assert!(other.batch_execute("SELECT * FROM local_two").is_err());
    assert_eq!(version_strings(own.applied_migrations().unwrap()), ["4", "3", "2", "1"]);
}
