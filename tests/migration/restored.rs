//! Tests that a connection is usable after migrations, and that any session settings they changed are restored.

use diesel::{connection::SimpleConnection, dsl::sql, prelude::*, sql_types::Text};
use diesel_migrations::MigrationHarness;
use diesel_named_lock::{
    NamedLockExt,
    migration::{MIGRATIONS, MigrationError, MigrationExt},
};
use testkit::{backend::DbConnection, clusters::start, common::*, ignoring::*, interrupting::InterruptingProxy};

use crate::{fixture::*, prices::*};

const CHANGES: &str = "
    SET NAMES latin1; SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE;
    SET foreign_key_checks = 0, unique_checks = 0, autocommit = 0, sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES', time_zone = '+05:00',
        lock_wait_timeout = 7, wait_timeout = 77, long_query_time = 1.5, timestamp = 1000, sql_select_limit = 3,
        optimizer_switch = 'index_merge=off'";

fn settings(conn: &mut DbConnection) -> String {
    let isolation = if is_mysql() { "transaction_isolation" } else { "tx_isolation" };
    let query = format!(
        "SELECT CONCAT_WS('|', CONNECTION_ID(), DATABASE(), @@character_set_client, @@character_set_results, @@collation_connection,
             @@{isolation}, @@foreign_key_checks, @@unique_checks, @@autocommit, @@sql_mode, @@time_zone, @@lock_wait_timeout,
             @@wait_timeout, @@long_query_time, YEAR(NOW()) > 2000, @@sql_select_limit, @@optimizer_switch)"
    );
    sql::<Text>(&query).get_result(conn).unwrap()
}

#[test]
fn a_pooled_connection_can_run_a_transaction_right_after_migrating() {
    let database = database();
    let mut conn = database.pool_of_one().get().unwrap();
    conn.run_pending_migrations_locked(source(&three_tables()), AMPLE_TIME).unwrap();
    conn.with_named_lock_transaction(unique_name("seed"), AMPLE_TIME, |conn| {
        conn.batch_execute("INSERT INTO one VALUES (1)")
    })
    .unwrap();
    assert_eq!(number(&mut database.connect(), "SELECT COUNT(*) AS number FROM one"), Some(1));
}

#[test]
fn in_a_session_that_chains_its_commits_no_transaction_stays_open() {
    let database = database();
    let mut conn = database.connect();
    conn.batch_execute("SET completion_type = 'CHAIN'").unwrap();
    // The server refuses this statement inside a transaction.
    let outside = "SET TRANSACTION READ WRITE";
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    conn.batch_execute(outside).unwrap();
    conn.run_pending_migrations_locked(source(&three_tables()), AMPLE_TIME).unwrap();
    conn.batch_execute(outside).unwrap();
}

/// The test uses a connection outside an r2d2 pool, because that is what `MultiConnection` and deadpool-diesel provide.
#[test]
fn session_settings_are_restored_after_run_redo_and_revert() {
    for own_settings in
        ["DO 0", "SET character_set_results = NULL, sql_mode = '', time_zone = '-03:00', autocommit = 0"]
    {
        let (database, migrations) = (database(), migrations(&[("1_changes", CHANGES, CHANGES)]));
        let mut conn = database.connect();
        conn.batch_execute(own_settings).unwrap();
        let before = settings(&mut conn);
        conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
        assert_eq!(settings(&mut conn), before);
        conn.redo_last_migration_locked(source(&migrations), AMPLE_TIME).unwrap();
        assert_eq!(settings(&mut conn), before);
        conn.revert_all_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
        assert_eq!(settings(&mut conn), before);
    }
}

#[test]
fn after_use_and_lock_tables_the_version_is_recorded_in_the_original_database_and_the_session_is_restored() {
    let (database, other) = (database(), database());
    other.connect().run_pending_migrations_locked(source(&three_tables()), AMPLE_TIME).unwrap();
    let up = format!("USE {}; LOCK TABLES one WRITE, __diesel_schema_migrations WRITE", other.name);
    let mut conn = database.connect();
    let before = settings(&mut conn);
    conn.run_pending_migrations_locked(source(&migrations(&[("4_locks", &up, "")])), AMPLE_TIME).unwrap();
    assert_eq!((applied(&database), applied(&other)), (version_strings(["4"]), version_strings(["3", "2", "1"])));
    other.connect().batch_execute("SET lock_wait_timeout = 1; INSERT INTO one VALUES (1)").unwrap();
    assert_eq!(settings(&mut conn), before);
}

#[test]
fn a_migration_that_leaves_a_table_locked_is_recorded() {
    for table in ["products WRITE", "__diesel_schema_migrations READ"] {
        for run in [Shop::run, Shop::run_combined] {
            let shop = Shop::new(&[TO_CENTS, &format!("LOCK TABLES {table}")], &[]);
            run(&shop).unwrap();
            shop.assert_next_start_is_correct();
        }
    }
}

#[test]
fn a_use_reaches_the_later_migrations_of_the_call_although_each_is_recorded_in_the_original_database() {
    let (database, other) = (database_named(unique_name("é店")), database());
    let switch = format!("USE {}", other.name);
    let folder =
        migrations(&[("1_use", &switch, ""), ("2_two", "CREATE TABLE two (id INT)", ""), ("3_three", "DO 0", "")]);
    let mut conn = connect();
    conn.batch_execute(&format!("USE {}", database.name)).unwrap();
    conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME).unwrap();
    assert_eq!(version_strings(conn.applied_migrations().unwrap()), ["3", "2", "1"]);
    assert!(other.has_table("two") && !other.has_table("__diesel_schema_migrations"));
}

#[test]
fn variables_that_change_automatically_do_not_fail_the_restore_on_another_server_with_a_binary_log() {
    let server =
        start(&["--log-bin=log", "--server-id=1", "--loose-gtid-mode=ON", "--loose-enforce-gtid-consistency=ON"]);
    let account = "CREATE USER app@localhost; GRANT ALL ON test.* TO app@localhost";
    DbConnection::establish(server.url()).unwrap().batch_execute(account).unwrap();
    let mut conn = DbConnection::establish(&server.url().replacen("root", "app", 1)).unwrap();
    let up = "ALTER DATABASE CHARACTER SET ascii; CREATE TABLE t (id SERIAL); INSERT INTO t VALUES (NULL); DO RAND()";
    conn.run_pending_migrations_locked(source(&migrations(&[("1_writes", up, "")])), AMPLE_TIME).unwrap();
    conn.transaction(|conn| conn.batch_execute("DELETE FROM t")).unwrap();
}

#[test]
fn a_pool_that_reuses_broken_connections_stays_usable_after_success_failure_or_a_failed_restore() {
    for (last_statement, interrupts) in [("DO 0", 0), ("NONSENSE", 0), ("DO 0", u32::MAX)] {
        let database = database();
        let proxy = InterruptingProxy::to(&database.tcp_url());
        let pool = ignoring_pool(proxy.url());
        proxy.interrupt(interrupts, "SET SESSION foreign_key_checks");
        let migrations = migrations(&[("1_one", &format!("SET foreign_key_checks = 0; {last_statement}"), "")]);
        match pool.get().unwrap().run_pending_migrations_locked(source(&migrations), AMPLE_TIME) {
            Err(MigrationError::Failed { .. }) => assert_eq!(last_statement, "NONSENSE"),
            ran => assert_eq!(version_strings(ran.unwrap()), ["1"]),
        }
        assert_usable(&pool);
        assert_eq!(proxy.interrupted() > 0, interrupts > 0);
        assert_eq!(number(&mut *pool.get().unwrap(), "SELECT @@foreign_key_checks AS number"), Some(1));
    }
}
