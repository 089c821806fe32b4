//! Tests that the crate sends its statements in an order that works behind ProxySQL. Neither Debian 12 nor conda-forge
//! has ProxySQL, so these tests record the statements with our own proxy.

use std::assert_matches;

use diesel::{connection::SimpleConnection, prelude::*, r2d2::Pool};
use diesel_migrations::MigrationHarness;
use diesel_named_lock::{
    IdleLimit, NamedLockExt,
    migration::{self, MIGRATIONS, MigrationExt},
    pool::CleanSessions,
};
use testkit::{
    backend::DbConnection,
    common::*,
    failing::failing_query,
    interrupting::{InterruptingProxy, Sent},
};

use crate::fixture::*;

/// Calls `work` with the URL of an empty database, and asserts that no prepared `SET` precedes its first batch. After
/// such a `SET`, ProxySQL 2.7.1 fails every batch of several statements with a syntax error.
#[track_caller]
fn assert_no_set_before_first_batch(work: impl FnOnce(&str)) {
    let database = database();
    let proxy = InterruptingProxy::to(&database.tcp_url());
    work(proxy.url());
    let sent = proxy.sent();
    // Diesel's own setup of a connection ends with this variable, and does not cause the fault.
    let setup = sent.iter().position(|sent| sent.contains("character_set_results")).expect("Diesel's setup");
    let first = sent[setup + 1..].iter().find(|sent| match sent {
        Sent::Text(_) => true,
        Sent::Prepared(sql) => sql.starts_with("SET "),
    });
    assert_matches!(first, Some(Sent::Text(_)));
}

#[test]
fn diesel_alone_prepares_no_set_before_its_first_batch() {
    assert_no_set_before_first_batch(|url| {
        DbConnection::establish(url).unwrap().run_pending_migrations(MIGRATIONS).unwrap();
    });
}

#[test]
fn locked_migrations_prepare_no_set_before_the_first_batch() {
    assert_no_set_before_first_batch(|url| {
        DbConnection::establish(url).unwrap().run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    });
}

#[test]
fn a_section_under_database_lock_prepares_no_set_before_the_first_batch() {
    assert_no_set_before_first_batch(|url| {
        let mut conn = DbConnection::establish(url).unwrap();
        let lock = migration::database_lock(&mut conn).unwrap();
        lock.run(&mut conn, |conn| conn.batch_execute("DO 1; DO 2")).unwrap();
    });
}

#[test]
fn a_section_with_a_failed_query_prepares_no_set_before_the_first_batch() {
    assert_no_set_before_first_batch(|url| {
        let mut conn = DbConnection::establish(url).unwrap();
        conn.with_named_lock(unique_name("failing"), AMPLE_TIME, failing_query).unwrap_err();
        conn.batch_execute("DO 1; DO 2").unwrap();
    });
}

#[test]
fn a_pools_idle_limit_prepares_no_set_before_the_first_batch() {
    assert_no_set_before_first_batch(|url| {
        let pool = Pool::builder().max_size(1).connection_customizer(Box::new(IdleLimit::new(NEVER).unwrap()));
        pool.build(Manager::new(url)).unwrap().get().unwrap().batch_execute("DO 1; DO 2").unwrap();
    });
}

#[test]
fn clean_sessions_prepares_no_set_before_the_first_batch() {
    assert_no_set_before_first_batch(|url| {
        let pool = Pool::builder().max_size(1).build(CleanSessions::new(Manager::new(url))).unwrap();
        drop(pool.get().unwrap());
        pool.get().unwrap().batch_execute("DO 1; DO 2").unwrap();
    });
}

/// ProxySQL 2.7.1 disconnects if it has cached a prepared statement whose table no longer exists.
#[test]
fn no_query_of_diesels_table_is_prepared_before_the_table_exists() {
    let database = database();
    let proxy = InterruptingProxy::to(&database.tcp_url());
    DbConnection::establish(proxy.url()).unwrap().run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    let on_table = proxy.sent().into_iter().filter(|sent| sent.contains("__diesel_schema_migrations"));
    let early: Vec<_> = on_table.take_while(|sent| !sent.contains("CREATE TABLE")).collect();
    assert_matches!(early[..], [Sent::Text(_)]);
}
