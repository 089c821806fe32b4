//! Tests an application's startup, in which one connection runs both this crate's migrations and the application's.

use std::{assert_matches, time::Duration};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{
    NamedLockError,
    migration::{MIGRATIONS, MigrationError, MigrationExt},
};
use testkit::{backend::Db, common::*, formats::*};

use crate::fixture::*;
#[cfg(feature = "async")]
use crate::nonblocking::wrapper;

fn run_both(conn: &mut impl MigrationExt<Db>, is_crate_first: bool) {
    for is_crate in [is_crate_first, !is_crate_first] {
        let ran = match is_crate {
            true => conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME),
            false => conn.run_pending_migrations_locked(source(&three_tables()), AMPLE_TIME),
        };
        assert_eq!(ran.unwrap().len(), if is_crate { 4 } else { 3 });
    }
}

#[test]
fn one_pooled_connection_runs_both_sets_in_any_order() {
    for is_crate_first in [true, false] {
        let database = database_of(FIRST_RELEASE);
        let pool = database.pool_of_one();
        let before = id(&mut pool.get().unwrap());
        run_both(&mut pool.get().unwrap(), is_crate_first);
        assert_eq!(id(&mut pool.get().unwrap()), before);
    }
}

#[cfg(feature = "async")]
#[test]
fn one_async_wrapper_runs_both_sets_in_any_order() {
    for is_crate_first in [true, false] {
        let database = database_of(FIRST_RELEASE);
        run_both(&mut wrapper(&database.tcp_url()), is_crate_first);
        assert_eq!(number(&mut database.connect(), "SELECT COUNT(checks) AS number FROM named_lock_fences"), Some(2));
    }
}

#[cfg(feature = "async")]
#[test]
fn an_upgrade_that_times_out_on_an_async_wrapper_is_not_recorded() {
    let database = database_of(FIRST_RELEASE);
    let mut old = database.connect();
    old.batch_execute("BEGIN; UPDATE named_lock_fences SET token = token").unwrap();
    let outcome = wrapper(&database.tcp_url()).run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME);
    assert_matches!(outcome, Err(MigrationError::Failed { .. }));
    old.batch_execute("COMMIT").unwrap();
    assert_eq!(wrapper(&database.tcp_url()).run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap().len(), 2);
}

#[test]
fn the_migrations_of_the_crate_leave_a_pooled_connection_as_it_was() {
    let database = database_of(FIRST_RELEASE);
    let mut conn = database.pool_of_one().get().unwrap();
    conn.batch_execute("SET lock_wait_timeout = 77").unwrap();
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    let timeout = "SELECT CAST(@@lock_wait_timeout AS SIGNED) AS number";
    assert_eq!(conn.transaction(|conn| QueryResult::Ok(number(conn, timeout))), Ok(Some(77)));
}

#[test]
fn a_connection_refuses_further_migrations_after_one_has_failed() {
    let database = database();
    let mut conn = database.pool_of_one().get().unwrap();
    conn.run_pending_migrations_locked(source(&three_tables()), AMPLE_TIME).unwrap();
    let failed = conn.run_pending_migrations_locked(source(&migrations(&[("4_four", "NONSENSE", "")])), AMPLE_TIME);
    assert_matches!(failed, Err(MigrationError::Failed { .. }));
    assert!(failed.unwrap_err().to_string().ends_with("on a new connection"));
    let refused = conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME);
    assert_matches!(refused, Err(MigrationError::Lock(NamedLockError::Broken { .. })));
}

#[test]
fn a_process_with_nothing_pending_does_not_wait_for_the_migration_of_another() {
    let (database, theirs) = (database(), three_tables());
    database.connect().run_pending_migrations_locked(source(&theirs), AMPLE_TIME).unwrap();
    let _migrating = hold_elsewhere(&lock_name(&database));
    let mut conn = database.connect();
    assert_eq!(conn.run_pending_migrations_locked(source(&theirs), Duration::ZERO).unwrap(), []);
    let pending = conn.run_pending_migrations_locked(MIGRATIONS, Duration::ZERO);
    assert_matches!(pending, Err(MigrationError::Lock(NamedLockError::Timeout { .. })));
}

#[test]
fn a_process_with_nothing_pending_is_refused_inside_a_transaction_and_does_not_commit_it() {
    let (database, ours) = (database(), three_tables());
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&ours), AMPLE_TIME).unwrap();
    begin(&mut conn).unwrap();
    conn.batch_execute("INSERT INTO one VALUES (1)").unwrap();
    let refused = conn.run_pending_migrations_locked(source(&ours), AMPLE_TIME);
    assert_matches!(refused, Err(MigrationError::Lock(NamedLockError::OpenTransaction { .. })));
    assert_eq!(number(&mut database.connect(), "SELECT COUNT(*) AS number FROM one"), Some(0));
}

#[test]
fn a_start_inside_a_raw_transaction_is_refused_and_does_not_commit_it() {
    let (database, ours) = (database(), three_tables());
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&ours), AMPLE_TIME).unwrap();
    conn.batch_execute("BEGIN; INSERT INTO one VALUES (1)").unwrap();
    let refused = conn.run_pending_migrations_locked(source(&ours), AMPLE_TIME);
    assert_matches!(refused, Err(MigrationError::Lock(NamedLockError::OpenTransaction { .. })));
    assert_eq!(number(&mut database.connect(), "SELECT COUNT(*) AS number FROM one"), Some(0));
}
