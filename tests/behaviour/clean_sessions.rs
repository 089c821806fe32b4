//! Tests that `CleanSessions` removes the locks and transactions that raw SQL has left in a pooled session.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
};

use diesel::{
    connection::{Instrumentation, InstrumentationEvent, SimpleConnection},
    prelude::*,
    r2d2::{self, CustomizeConnection, ManageConnection, Pool, PooledConnection, TestCustomizer},
    sql_query,
};
use diesel_named_lock::{
    NamedLock, NamedLockError, NamedLockExt,
    pool::{CleanSessions, NamedLockPool},
};
use log::Level;

use testkit::{backend::DbConnection, common::*, logged::logged};

use testkit::round_trips::statement_counts;

type CleanConnection = PooledConnection<CleanSessions<Manager>>;
type Outcome<T> = Result<T, NamedLockError>;

/// Returns a pool of one connection, which is not validated at checkout.
fn clean_pool() -> Pool<CleanSessions<Manager>> {
    clean_pool_of(CleanSessions::new(Manager::new(server().url())))
}

fn clean_pool_of<M: ManageConnection>(manager: M) -> Pool<M> {
    Pool::builder().max_size(1).test_on_check_out(false).connection_timeout(AMPLE_TIME).build(manager).expect("a pool")
}

/// Returns `conn` to its pool, and collects the warnings that the check-in logs.
pub fn warnings_at_check_in(conn: CleanConnection) -> Vec<String> {
    let entries = logged(|| drop(conn));
    entries.into_iter().filter(|entry| entry.level == Level::Warn).map(|entry| entry.text).collect()
}

pub fn table(conn: &mut DbConnection) -> String {
    let table = unique_name("left");
    sql_query(format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).execute(conn).unwrap();
    table
}

pub fn rows(conn: &mut DbConnection, table: &str) -> Option<i64> {
    number(conn, &format!("SELECT COUNT(*) AS number FROM {table}"))
}

#[test]
fn check_in_releases_a_leaked_raw_lock_and_logs_a_warning() {
    let (pool, name) = (clean_pool(), unique_name("leaked"));
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    get_lock(&mut conn, &name, 0);
    let entries = logged(|| drop(conn));
    let [warning] = entries.as_slice() else { panic!("{entries:?}") };
    assert_eq!(warning.level, Level::Warn);
    let text =
        format!("cleaned pooled connection {own_id}, in which raw SQL had left 1 named lock(s), 0 transaction(s)");
    assert_eq!(warning.text, text);
    assert_eq!(warning.keys, ["connection", "locks", "transactions"]);
    assert_free(&name);
    assert_eq!(id(&mut pool.get().unwrap()), own_id, "the connection is kept");
}

/// This control test shows that an ordinary pool does not release a leaked lock by itself.
#[test]
fn without_clean_sessions_a_leaked_raw_lock_stays_held() {
    let (pool, name) = (pool_of_one(), unique_name("leaked_on"));
    let own_id = {
        let mut conn = pool.get().unwrap();
        get_lock(&mut conn, &name, 0);
        id(&mut conn)
    };
    assert_eq!(holder(&name), Some(own_id));
}

#[test]
fn check_in_releases_several_locks_including_one_acquired_twice() {
    let (pool, [one, two]) = (clean_pool(), [unique_name("leaked_a"), unique_name("leaked_b")]);
    let mut conn = pool.get().unwrap();
    for name in [&one, &one, &two] {
        get_lock(&mut conn, name, 0);
    }
    let warnings = warnings_at_check_in(conn);
    assert!(warnings[0].contains("left 3 named lock(s)"), "{warnings:?}");
    [one, two].iter().for_each(|name| assert_free(name));
}

#[test]
fn a_transaction_begun_by_raw_sql_is_rolled_back_and_logged() {
    let pool = clean_pool();
    let table = table(&mut connect());
    for (begin, is_kept) in [("BEGIN", true), ("START TRANSACTION READ WRITE", true), ("SET autocommit = 0", false)] {
        let mut conn = pool.get().unwrap();
        let own_id = id(&mut conn);
        conn.batch_execute(begin).unwrap();
        sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(&mut conn).unwrap();
        let warnings = warnings_at_check_in(conn);
        assert!(warnings[0].ends_with("left 0 named lock(s), 1 transaction(s)"), "{begin}: {warnings:?}");
        assert_eq!(rows(&mut connect(), &table), Some(0), "{begin}");
        let mut conn = pool.get().unwrap();
        assert_eq!(rows(&mut conn, &table), Some(0), "{begin}: the pool's next user does not see it either");
        assert_eq!(id(&mut conn) == own_id, is_kept, "{begin}");
    }
}

/// Passes a connection of `pool` and a `CALL` statement to `call`. The procedure begins a transaction, inserts a row
/// and fails. The pool's next user then runs an empty transaction. Returns the number of committed rows.
fn rows_after_a_failed_procedure<M>(pool: &Pool<M>, call: fn(&mut DbConnection, &str) -> QueryResult<()>) -> Option<i64>
where
    M: ManageConnection<Connection = DbConnection>,
{
    let mut root = connect();
    let table = table(&mut root);
    let body = format!("START TRANSACTION; INSERT INTO {table} VALUES (1); SIGNAL SQLSTATE '45000'; COMMIT;");
    root.batch_execute(&format!("CREATE PROCEDURE {table}() BEGIN {body} END")).unwrap();
    assert!(call(&mut pool.get().unwrap(), &format!("CALL {table}()")).is_err());
    assert_eq!(rows(&mut root, &table), Some(0));
    pool.get().unwrap().transaction(|_| QueryResult::Ok(())).unwrap();
    rows(&mut root, &table)
}

#[test]
fn the_next_user_commits_the_write_of_a_failed_procedure_unless_a_section_or_the_pool_cleans_up() {
    fn with_diesel_alone(conn: &mut DbConnection, call: &str) -> QueryResult<()> {
        sql_query(call).execute(conn).map(drop)
    }

    fn in_a_section(conn: &mut DbConnection, call: &str) -> QueryResult<()> {
        conn.with_named_lock(unique_name("procedure"), AMPLE_TIME, |conn| with_diesel_alone(conn, call))
    }

    assert_eq!(rows_after_a_failed_procedure(&pool_of_one(), with_diesel_alone), Some(1));
    assert_eq!(rows_after_a_failed_procedure(&pool_of_one(), in_a_section), Some(0));
    for call in [with_diesel_alone, in_a_section] {
        assert_eq!(rows_after_a_failed_procedure(&clean_pool(), call), Some(0));
    }
}

#[test]
fn check_in_also_ends_an_empty_transaction() {
    let pool = clean_pool();
    let mut conn = pool.get().unwrap();
    conn.batch_execute("BEGIN").unwrap();
    assert_eq!(warnings_at_check_in(conn).len(), 1);
    assert!(warnings_at_check_in(pool.get().unwrap()).is_empty(), "nothing is left the next time");
}

#[test]
fn check_in_of_a_clean_session_logs_no_warning() {
    let (pool, name) = (clean_pool(), unique_name("clean"));
    let mut conn = pool.get().unwrap();
    let outcome: Outcome<_> = conn.with_named_lock_transaction(&name, AMPLE_TIME, |_| Ok(()));
    outcome.unwrap();
    assert!(warnings_at_check_in(conn).is_empty());
}

#[test]
fn check_in_takes_one_round_trip_on_mariadb_and_two_on_mysql() {
    let pool = clean_pool();
    drop(pool.get().unwrap());
    let first = statement_counts(&mut pool.get().unwrap());
    let second = statement_counts(&mut pool.get().unwrap());
    let mut conn = pool.get().unwrap();
    let overhead = {
        let before = statement_counts(&mut conn);
        let after = statement_counts(&mut conn);
        (after.0 - before.0, after.1 - before.1)
    };
    let check_in = (second.0 - first.0 - overhead.0, second.1 - first.1 - overhead.1);
    assert_eq!(check_in, (if is_mysql() { 2 } else { 1 }, 0));
}

#[test]
fn check_in_cleans_up_after_a_caught_panic() {
    let (pool, name) = (clean_pool(), unique_name("caught"));
    let mut conn = pool.get().unwrap();
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        get_lock(&mut conn, &name, 0);
        conn.batch_execute("BEGIN").unwrap();
        panic_on_purpose()
    }));
    assert!(unwound.is_err());
    assert_eq!(warnings_at_check_in(conn).len(), 1);
    assert_free(&name);
}

#[test]
fn a_connection_checked_in_during_a_panic_is_closed() {
    let (pool, name) = (clean_pool(), unique_name("panicking"));
    let own_id = thread::scope(|scope| {
        let own_id = id(&mut pool.get().unwrap());
        let panicked = scope.spawn(|| {
            let mut conn = pool.get().unwrap();
            get_lock(&mut conn, &name, 0);
            panic_on_purpose();
        });
        panicked.join().unwrap_err();
        own_id
    });
    assert_ne!(id(&mut pool.get().unwrap()), own_id);
    assert_free_soon(&name);
}

#[test]
fn a_killed_session_is_replaced() {
    let pool = clean_pool();
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    kill(own_id);
    wait_until("the killed session to be gone", || !is_alive(own_id));
    let warnings = warnings_at_check_in(conn);
    assert!(warnings[0].contains("could not be cleaned"), "{warnings:?}");
    assert_ne!(id(&mut pool.get().unwrap()), own_id);
}

/// The server refuses `ROLLBACK` in the middle of an XA transaction, so the cleanup fails.
#[test]
fn a_session_that_cannot_be_cleaned_is_closed() {
    let (pool, name) = (clean_pool(), unique_name("xa"));
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    get_lock(&mut conn, &name, 0);
    conn.batch_execute(&format!("XA START '{name}'")).unwrap();
    let warnings = warnings_at_check_in(conn);
    assert!(warnings[0].contains("could not be cleaned"), "{warnings:?}");
    assert_ne!(id(&mut pool.get().unwrap()), own_id);
    assert_free_soon(&name);
}

struct PanicsAlways;

impl Instrumentation for PanicsAlways {
    fn on_connection_event(&mut self, _: InstrumentationEvent<'_>) {
        panic_on_purpose()
    }
}

#[test]
fn the_pool_replaces_a_connection_whose_hook_panics_at_check_in() {
    let (pool, name) = (clean_pool(), unique_name("hook"));
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    get_lock(&mut conn, &name, 0);
    conn.set_instrumentation(PanicsAlways);
    drop(conn);
    assert_ne!(id(&mut pool.get().unwrap()), own_id);
    assert_free_soon(&name);
}

struct NeverBrokenManager(Manager);

impl ManageConnection for NeverBrokenManager {
    type Connection = DbConnection;
    type Error = r2d2::Error;

    fn connect(&self) -> Result<DbConnection, Self::Error> {
        self.0.connect()
    }

    fn is_valid(&self, conn: &mut DbConnection) -> Result<(), Self::Error> {
        self.0.is_valid(conn)
    }

    fn has_broken(&self, _: &mut DbConnection) -> bool {
        false
    }
}

#[test]
fn a_connection_checked_in_with_an_open_diesel_transaction_is_closed() {
    let pool = clean_pool_of(CleanSessions::new(NeverBrokenManager(Manager::new(server().url()))));
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    begin(&mut conn).unwrap();
    drop(conn);
    let mut conn = pool.get().unwrap();
    assert_ne!(id(&mut conn), own_id);
    conn.transaction(|conn| sql_query("DO 0").execute(conn)).unwrap();
}

#[test]
fn check_in_keeps_the_transaction_of_test_customizer_open() {
    let (name, table) = (unique_name("test_pool"), table(&mut connect()));
    let customizer: Box<dyn CustomizeConnection<DbConnection, r2d2::Error>> = Box::new(TestCustomizer);
    let builder = Pool::builder().max_size(1).connection_customizer(customizer);
    let pool = builder.build(CleanSessions::new(Manager::new(server().url()))).unwrap();
    let mut conn = pool.get().unwrap();
    sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(&mut conn).unwrap();
    get_lock(&mut conn, &name, 0);
    let warnings = warnings_at_check_in(conn);
    assert!(warnings[0].ends_with("left 1 named lock(s), 0 transaction(s)"), "{warnings:?}");
    assert_free(&name);
    assert_eq!(rows(&mut pool.get().unwrap(), &table), Some(1), "seen by the same session");
    assert_eq!(rows(&mut connect(), &table), Some(0), "and by nobody else");
}

#[test]
fn sections_and_hand_offs_work_on_clean_sessions() {
    let (locks, name) = (NamedLockPool::new(clean_pool()), unique_name("clean_pool"));
    let lock = NamedLock::new(&*name).unwrap().timeout(AMPLE_TIME);
    let section = || locks.run(&lock, |conn| Outcome::Ok(holder(&name) == Some(id(conn)))).unwrap();
    thread::scope(|scope| {
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(section)).collect();
        assert!(threads.into_iter().all(|thread| thread.join().unwrap()));
    });
    let pool = locks.pool();
    assert!(pool.get().unwrap().with_named_lock(&name, AMPLE_TIME, |conn| conn.still_holds(&*name)).unwrap());
    assert_free(&name);
}

/// Returns whether a transaction on `conn` sees a row that another session commits meanwhile. The row is visible at the
/// isolation level `READ COMMITTED`, but not at `REPEATABLE READ`.
fn sees_concurrent_commits(conn: &mut DbConnection, table: &str) -> bool {
    conn.transaction(|conn| {
        let before = rows(conn, table);
        sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(&mut connect())?;
        QueryResult::Ok(rows(conn, table) > before)
    })
    .unwrap()
}

#[test]
fn transactions_after_a_check_in_have_the_isolation_level_of_their_session() {
    let pool = clean_pool();
    let table = table(&mut connect());
    drop(pool.get().unwrap());
    let mut conn = pool.get().unwrap();
    assert!(!sees_concurrent_commits(&mut conn, &table), "REPEATABLE READ is the default");
    sql_query("SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED").execute(&mut conn).unwrap();
    drop(conn);
    let mut conn = pool.get().unwrap();
    assert!(sees_concurrent_commits(&mut conn, &table), "the first");
    assert!(sees_concurrent_commits(&mut conn, &table), "and the second");
    drop(conn);
    let mut conn = pool.get().unwrap();
    sql_query("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ").execute(&mut conn).unwrap();
    assert!(!sees_concurrent_commits(&mut conn, &table), "also where it was changed right after the check-out");
}
