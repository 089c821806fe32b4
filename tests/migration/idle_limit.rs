//! Tests how the timeout of a locked migration method determines its idle limit.

use std::{sync::mpsc, thread, time::Duration};

use diesel::{connection::SimpleConnection, dsl::sql, prelude::*, sql_types::Text};
use diesel_named_lock::migration::{self, MigrationExt};
use tempfile::TempDir;
use testkit::{backend::DbConnection, common::*, hooks::before_each_statement};

use crate::fixture::*;

const TEN_MINUTES: Duration = Duration::from_mins(10);
const TIMEOUTS: &str = "CONCAT_WS(' ', @@wait_timeout, @@net_read_timeout, @@net_write_timeout)";

/// Returns a migration that stores its session's timeouts in `@during`, both when it is run and when it is reverted.
fn recording_migration() -> TempDir {
    let record = format!("SET @during = {TIMEOUTS}");
    migrations(&[("1_record", &record, &record)])
}

fn connect_with_timeouts(database: &Database, [wait, read, write]: [u32; 3]) -> DbConnection {
    let mut conn = database.connect();
    conn.batch_execute(&format!("SET wait_timeout = {wait}, net_read_timeout = {read}, net_write_timeout = {write}"))
        .unwrap();
    conn
}

fn text(conn: &mut DbConnection, expression: &str) -> String {
    diesel::select(sql::<Text>(expression)).get_result(conn).unwrap()
}

#[test]
fn the_limit_is_half_of_the_timeout_but_between_30_seconds_and_5_minutes() {
    let (database, folder) = (database(), recording_migration());
    let mut conn = connect_with_timeouts(&database, [900; 3]);
    for (timeout, limit) in [(0, 30), (60, 30), (61, 30), (62, 31), (600, 300), (3600, 300), (u64::MAX, 300)] {
        let (timeout, expected) = (Duration::from_secs(timeout), format!("{limit} {limit} {limit}"));
        conn.run_pending_migrations_locked(source(&folder), timeout).unwrap();
        assert_eq!(text(&mut conn, "@during"), expected, "a run with {timeout:?}");
        conn.revert_last_migration_locked(source(&folder), timeout).unwrap();
        assert_eq!(text(&mut conn, "@during"), expected, "a revert with {timeout:?}");
        assert_eq!(text(&mut conn, TIMEOUTS), "900 900 900");
    }
}

#[test]
fn the_limit_never_exceeds_the_sessions_own_timeouts() {
    let database = database();
    let mut conn = connect_with_timeouts(&database, [120, 25, 900]);
    conn.run_pending_migrations_locked(source(&recording_migration()), TEN_MINUTES).unwrap();
    assert_eq!(text(&mut conn, "@during"), "120 25 300");
    assert_eq!(text(&mut conn, TIMEOUTS), "120 25 900");
}

#[test]
fn the_limit_of_database_lock_does_not_depend_on_its_timeout() {
    let database = database();
    let mut conn = connect_with_timeouts(&database, [900; 3]);
    let lock = migration::database_lock(&mut conn).unwrap().timeout(TEN_MINUTES);
    assert_eq!(lock.run(&mut conn, |conn| QueryResult::Ok(text(conn, TIMEOUTS))).unwrap(), "30 30 30");
}

/// A waiter that vanishes is still granted the lock. It has begun no migration, so it should lose the lock soon.
#[test]
fn a_waiter_has_a_limit_of_30_seconds_until_it_holds_the_lock() {
    let database = database();
    let mut conn = connect_with_timeouts(&database, [900; 3]);
    let (session, holder) = (id(&mut conn), hold_elsewhere(&lock_name(&database)));
    // MariaDB does not show another session's variables, so observe the statements that set them.
    let (sender, statements) = mpsc::channel();
    conn.set_instrumentation(before_each_statement(move |sql| sender.send(sql.to_owned()).unwrap()));
    let waiter = thread::spawn(move || {
        conn.run_pending_migrations_locked(source(&recording_migration()), TEN_MINUTES).unwrap();
        text(&mut conn, "@during")
    });
    // The first request for the lock does not wait, and the second one does.
    let mut requests = 0;
    let before_wait = statements.iter().take_while(|sql| {
        requests += u8::from(sql.contains("GET_LOCK"));
        requests < 2
    });
    let last_set = before_wait.filter(|sql| sql.starts_with("SET SESSION wait_timeout")).last().unwrap();
    assert!(last_set.ends_with(&format!("[{session}, 30, {session}, 30, {session}, 30]")), "{last_set}");
    drop(holder);
    assert_eq!(waiter.join().unwrap(), "300 300 300");
}
