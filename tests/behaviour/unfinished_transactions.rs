//! Tests that an open transaction stores nothing when the crate ends its own session. The tests run on Galera, which
//! commits a session's transaction before it executes that session's `KILL`.

use std::{
    assert_matches, mem,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use diesel::{connection::SimpleConnection, prelude::*, r2d2::Pool, result::Error};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt, pool::NamedLockPool};
use testkit::{
    aborts::has_galera,
    backend::DbConnection,
    clusters::galera::{first_node, shared_node},
    common::*,
    hooks::before_each_statement,
    interrupting::{ATTEMPTS, InterruptingProxy, KILL_BY_ROLLBACK},
    unfinished::{RAW_BEGINS, Unfinished},
};

fn assert_panics<T>(work: impl FnOnce() -> T) {
    assert!(catch_unwind(AssertUnwindSafe(work)).is_err(), "it did not panic");
}

fn pool_at(url: &str) -> Pool<Manager> {
    Pool::builder().max_size(1).build(Manager::new(url)).unwrap()
}

fn write_and_panic(conn: &mut DbConnection, begin: &str, table: &Unfinished) -> QueryResult<()> {
    conn.batch_execute(&format!("{begin}; {}", table.insert()))?;
    panic_on_purpose()
}

#[test]
fn a_panic_in_a_lock_pools_section_stores_nothing() {
    if !has_galera() {
        return;
    }
    for begin in RAW_BEGINS {
        let (table, name) = (Unfinished::on(shared_node()), unique_name("panic"));
        let pool = pool_at(&table.url);
        assert_panics(|| write_and_panic(&mut pool.get().unwrap(), begin, &table));
        assert_eq!(table.stored(), 0, "Diesel alone, after {begin}");

        let locks = NamedLockPool::new(pool);
        assert_panics(|| locks.with_named_lock(&*name, AMPLE_TIME, |conn| write_and_panic(conn, begin, &table)));
        table.assert_rolled_back_and_free(&name);
    }
}

#[cfg(feature = "migrations")]
#[test]
fn a_migration_that_fails_in_its_own_transaction_stores_nothing() {
    use std::fs;

    use diesel_migrations::{FileBasedMigrations, MigrationHarness};
    use diesel_named_lock::migration::{MigrationError, MigrationExt, database_lock};

    if !has_galera() {
        return;
    }
    for (session, begin) in [("DO 0", "START TRANSACTION;"), ("SET autocommit = 0", "")] {
        let (table, folder) = (Unfinished::on(shared_node()), tempfile::tempdir().unwrap());
        let migration = folder.path().join("1_fails");
        fs::create_dir(&migration).unwrap();
        fs::write(migration.join("metadata.toml"), "run_in_transaction = false").unwrap();
        fs::write(migration.join("up.sql"), format!("{begin} {0}; {0}", table.insert())).unwrap();
        let source = FileBasedMigrations::from_path(folder.path()).unwrap();
        let connect = || {
            let mut conn = table.connect();
            conn.batch_execute(session).unwrap();
            conn
        };
        connect().run_pending_migrations(source.clone()).unwrap_err();
        assert_eq!(table.stored(), 0, "Diesel alone, after {session}");

        let mut conn = connect();
        let lock = database_lock(&mut conn).unwrap();
        let failed = conn.run_pending_migrations_locked(source, AMPLE_TIME);
        assert_matches!(failed, Err(MigrationError::Failed { .. }));
        table.assert_rolled_back_and_free(lock.names()[0].as_str());
    }
}

#[test]
fn pings_that_the_server_refuses_to_prepare_store_nothing() {
    if !has_galera() {
        return;
    }
    let (node, name) = (first_node(), unique_name("not_prepared"));
    let table = Unfinished::on(&node);
    let write_and_ping = |conn: &mut DbConnection, ping: fn(&mut DbConnection) -> QueryResult<()>| {
        conn.batch_execute(&table.insert())?;
        let mut admin = table.connect();
        admin.batch_execute("SET GLOBAL max_prepared_stmt_count = 0")?;
        let pinged = ping(conn);
        admin.batch_execute("SET GLOBAL max_prepared_stmt_count = DEFAULT").and(pinged)
    };
    let by_hand = |conn: &mut DbConnection| diesel::sql_query("SELECT 1").execute(conn).map(drop);
    table.connect().transaction(|conn| write_and_ping(conn, by_hand)).unwrap_err();
    assert_eq!(table.stored(), 0, "Diesel alone");

    let keep_alive = |conn: &mut DbConnection| {
        conn.keep_alive_while(Duration::from_millis(1), |watch| wait_until("the loss", || watch.is_lost()));
        Ok(())
    };
    let mut conn = table.connect();
    conn.with_named_lock_transaction(&*name, AMPLE_TIME, |conn| write_and_ping(conn, keep_alive)).unwrap_err();
    table.assert_rolled_back_and_free(&name);
}

#[test]
fn a_hook_that_panics_at_every_statement_stores_nothing() {
    if !has_galera() {
        return;
    }
    let (table, name) = (Unfinished::on(shared_node()), unique_name("hook"));
    let write = |conn: &mut DbConnection| {
        conn.batch_execute(&table.insert())?;
        conn.set_instrumentation(before_each_statement(|_| panic_on_purpose()));
        conn.batch_execute("DO 0")
    };
    assert_panics(|| table.connect().transaction(write));
    assert_eq!(table.stored(), 0, "Diesel alone");

    let mut conn = table.connect();
    assert_panics(|| conn.with_named_lock_transaction(&*name, AMPLE_TIME, write));
    table.assert_rolled_back_and_free(&name);
}

#[test]
fn an_interrupted_rollback_to_a_savepoint_stores_nothing() {
    if !has_galera() {
        return;
    }
    let (table, name) = (Unfinished::on(shared_node()), unique_name("savepoint"));
    let proxy = InterruptingProxy::to(&table.url);
    let write = |conn: &mut DbConnection| {
        proxy.interrupt(1, "ROLLBACK TO SAVEPOINT");
        conn.batch_execute(&table.insert())
    };
    let mut conn = DbConnection::establish(proxy.url()).unwrap();
    conn.transaction(|conn| conn.transaction(|conn| write(conn).and(Err::<(), _>(Error::NotFound)))).unwrap_err();
    assert_eq!(table.stored(), 0, "Diesel alone");

    // The inner section rolls back the savepoint that its closure leaves open.
    let (mut conn, lock) = (DbConnection::establish(proxy.url()).unwrap(), NamedLock::new(&*name).unwrap().reentrant());
    lock.run_transaction(&mut conn, |conn| lock.run(conn, |conn| begin(conn).and_then(|()| write(conn)))).unwrap_err();
    assert_eq!(proxy.interrupted(), 1);
    table.assert_rolled_back_and_free(&name);
}

/// Lets a section panic in an open transaction, and interrupts the rollback that ends its session `times` times.
/// Returns how many rows the transaction has stored.
fn stored_after_interrupted_kill(times: u32) -> i64 {
    let table = Unfinished::on(shared_node());
    let proxy = InterruptingProxy::to(&table.url);
    let locks = NamedLockPool::new(pool_at(proxy.url()));
    // The release leaves the raw transaction of such a session open, so that only the kill can end it.
    locks.pool().get().unwrap().batch_execute("SET completion_type = 'CHAIN'").unwrap();
    proxy.interrupt(times, KILL_BY_ROLLBACK);
    assert_panics(|| {
        locks.with_named_lock(unique_name("storm"), AMPLE_TIME, |conn| write_and_panic(conn, "BEGIN", &table))
    });
    assert_eq!(proxy.interrupted(), times);
    table.stored()
}

/// Each attempt sends the rollback twice, as a prepared statement and as text.
#[test]
fn an_interrupted_kill_stores_nothing_if_any_attempt_succeeds() {
    if has_galera() {
        assert_eq!([1, 2, 3, 2 * ATTEMPTS - 1].map(stored_after_interrupted_kill), [0; 4]);
    }
}

/// Checks a limit that `docs/deployments.md` states.
#[test]
fn after_all_attempts_to_roll_back_have_failed_the_kill_commits() {
    if has_galera() {
        assert_eq!(stored_after_interrupted_kill(2 * ATTEMPTS), 1);
    }
}

/// Checks a limit that `docs/deployments.md` states.
#[test]
fn killing_another_session_by_hand_commits_the_open_transaction() {
    if !has_galera() {
        return;
    }
    let table = Unfinished::on(shared_node());
    let (mut conn, mut victim) = (table.connect(), table.connect());
    conn.batch_execute(&format!("BEGIN; {}", table.insert())).unwrap();
    conn.batch_execute(&format!("KILL {}", id(&mut victim))).unwrap();
    drop(conn);
    assert_eq!(table.stored(), 1);
}

#[test]
fn killing_a_swapped_out_session_commits_nothing_on_the_new_connection() {
    if !has_galera() {
        return;
    }
    for begin in RAW_BEGINS {
        let (table, names) = (Unfinished::on(shared_node()), ["swapped", "swapped_too"].map(unique_name));
        let (mut conn, mut other) = (table.connect(), table.connect());
        other.batch_execute(&format!("{begin}; {}", table.insert())).unwrap();
        let section = NamedLock::all_of(&names).unwrap().run(&mut conn, |conn| {
            mem::swap(conn, &mut other);
            Ok(())
        });
        assert_matches!(section, Err(NamedLockError::ConnectionSwapped { ended: true, .. }));
        names.iter().for_each(|name| table.assert_rolled_back_and_free(name));
        conn.batch_execute("DO 0").expect_err("the rest of the transaction must not run");
    }
}
