//! Tests that `CleanSessions` closes a connection that returns with autocommit off, unless the pool hands out its
//! connections that way. If the pool kept such a connection, each check-in would roll back the latest user's writes.

use std::{
    assert_matches,
    fmt::Debug,
    panic::{RefUnwindSafe, UnwindSafe},
    sync::{
        Barrier,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    thread,
};

use diesel::{
    connection::{InstrumentationEvent, SimpleConnection},
    prelude::*,
    r2d2::{self, Builder, CustomizeConnection, Pool, TestCustomizer},
};
use diesel_named_lock::{NamedLockExt, pool::CleanSessions};
use test_server::Server;
use testkit::{
    backend::DbConnection,
    common::*,
    interrupting::{ATTEMPTS, InterruptingProxy},
};

use crate::clean_sessions::{rows, table, warnings_at_check_in};

type CleanPool = Pool<CleanSessions<Manager>>;

/// Matches only the query with which the manager learns the pool's setting.
const READ_SETTING: &str = "SELECT @@autocommit";

/// The place to which the warning about a closed connection refers.
const ADVICE: &str = "\"Autocommit\" in the API documentation of `CleanSessions`";

#[derive(Debug)]
struct OnAcquire(fn(&mut DbConnection) -> QueryResult<()>);

impl CustomizeConnection<DbConnection, r2d2::Error> for OnAcquire {
    fn on_acquire(&self, conn: &mut DbConnection) -> Result<(), r2d2::Error> {
        self.0(conn).map_err(r2d2::Error::QueryError)
    }
}

fn builder() -> Builder<CleanSessions<Manager>> {
    Pool::builder().max_size(1)
}

fn customized(on_acquire: fn(&mut DbConnection) -> QueryResult<()>) -> Builder<CleanSessions<Manager>> {
    builder().connection_customizer(Box::new(OnAcquire(on_acquire)))
}

fn build(builder: Builder<CleanSessions<Manager>>, url: &str) -> CleanPool {
    builder.build(CleanSessions::new(Manager::new(url))).expect("a pool")
}

fn switch_off(conn: &mut DbConnection) -> QueryResult<()> {
    conn.batch_execute("SET autocommit = 0")
}

/// A table whose rows are counted on a connection outside the pool.
struct Table {
    name: String,
    observer: DbConnection,
}

impl Table {
    fn on(server: &Server) -> Self {
        let mut observer = DbConnection::establish(server.url()).unwrap();
        observer.batch_execute("SET autocommit = 1").unwrap();
        Self { name: table(&mut observer), observer }
    }

    fn insert(&self) -> String {
        format!("INSERT INTO {} VALUES (1)", self.name)
    }

    /// Returns SQL that commits one row and leaves autocommit off, as many seed files do.
    fn seed(&self) -> String {
        format!("SET autocommit = 0; {}; COMMIT", self.insert())
    }

    fn insert_in_five_checkouts(&self, pool: &CleanPool) {
        (0..5).for_each(|_| pool.get().unwrap().batch_execute(&self.insert()).unwrap());
    }

    fn committed_rows(&mut self) -> i64 {
        rows(&mut self.observer, &self.name).unwrap()
    }
}

#[track_caller]
fn assert_writes_survive_a_leak(pool: &CleanPool, server: &Server) {
    let mut table = Table::on(server);
    pool.get().unwrap().batch_execute(&table.seed()).unwrap();
    table.insert_in_five_checkouts(pool);
    assert_eq!(table.committed_rows(), 6);
}

/// Asserts that the pool keeps its session with autocommit off, so that only the write in a transaction survives.
#[track_caller]
fn assert_session_stays_without_autocommit(pool: &CleanPool, server: &Server) {
    let mut table = Table::on(server);
    let mut conn = pool.get().unwrap();
    let session = id(&mut conn);
    assert_eq!(warnings_at_check_in(conn), [""; 0]);
    table.insert_in_five_checkouts(pool);
    pool.get().unwrap().transaction(|conn| conn.batch_execute(&table.insert())).unwrap();
    assert_eq!(table.committed_rows(), 1);
    assert_eq!(id(&mut pool.get().unwrap()), session);
}

#[test]
fn later_writes_survive_a_leak_in_any_checkout_with_or_without_the_checkout_test() {
    for has_test in [true, false] {
        for earlier_checkouts in [0, 2] {
            let pool = build(builder().test_on_check_out(has_test), server().url());
            (0..earlier_checkouts).for_each(|_| drop(pool.get().unwrap()));
            assert_writes_survive_a_leak(&pool, server());
        }
    }
}

/// This control test shows that an ordinary pool only delays the writes.
#[test]
fn with_diesel_alone_the_next_transaction_commits_the_writes_after_a_leak() {
    let (pool, mut table) = (pool_of_one(), Table::on(server()));
    pool.get().unwrap().batch_execute(&table.seed()).unwrap();
    pool.get().unwrap().batch_execute(&table.insert()).unwrap();
    assert_eq!(table.committed_rows(), 1);
    pool.get().unwrap().transaction(|_| QueryResult::Ok(())).unwrap();
    assert_eq!(table.committed_rows(), 2);
}

#[test]
fn later_writes_survive_leaks_in_simultaneous_first_checkouts() {
    let (pool, mut table) = (build(builder().max_size(4), server().url()), Table::on(server()));
    let (start, seed) = (Barrier::new(8), table.seed());
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                start.wait();
                pool.get().unwrap().batch_execute(&seed).unwrap();
            });
        }
    });
    table.insert_in_five_checkouts(&pool);
    assert_eq!(table.committed_rows(), 8 + 5);
}

#[test]
fn a_leaking_session_is_cleaned_before_it_is_closed_and_both_steps_are_logged() {
    for completion_type in ["NO_CHAIN", "RELEASE"] {
        let (pool, mut table, name) = (build(builder(), server().url()), Table::on(server()), unique_name("seed"));
        let mut conn = pool.get().unwrap();
        let session = id(&mut conn);
        get_lock(&mut conn, &name, 0);
        conn.batch_execute(&format!("SET autocommit = 0, completion_type = '{completion_type}'")).unwrap();
        conn.batch_execute(&table.insert()).unwrap();
        let warnings = warnings_at_check_in(conn);
        assert_free(&name);
        table.insert_in_five_checkouts(&pool);
        assert_eq!(table.committed_rows(), 5, "{completion_type}");

        let [cleaned, closed] = warnings.as_slice() else { panic!("{warnings:?}") };
        assert!(cleaned.ends_with("left 1 named lock(s), 1 transaction(s)"), "{cleaned}");
        for part in [&format!("closes connection {session},"), "autocommit off", "lose later writes", ADVICE] {
            assert!(closed.contains(part), "{closed}");
        }
    }
}

#[test]
fn on_a_server_without_autocommit_only_a_pool_that_switches_it_on_closes_connections() {
    let server = Server::start(server().product()).expect("a server");
    DbConnection::establish(server.url()).unwrap().batch_execute("SET GLOBAL autocommit = 0").unwrap();
    for has_test in [true, false] {
        assert_session_stays_without_autocommit(&build(builder().test_on_check_out(has_test), server.url()), &server);
    }
    let pool = build(customized(|conn| conn.batch_execute("SET autocommit = 1")), server.url());
    assert_writes_survive_a_leak(&pool, &server);
}

#[test]
fn the_session_stays_if_the_customizer_switches_autocommit_off() {
    assert_session_stays_without_autocommit(&build(customized(switch_off), server().url()), server());
}

#[test]
fn without_the_checkout_test_a_customizer_that_switches_autocommit_off_causes_a_reconnect() {
    let pool = build(customized(switch_off).test_on_check_out(false), server().url());
    let mut conn = pool.get().unwrap();
    let session = id(&mut conn);
    let warnings = warnings_at_check_in(conn);
    assert_ne!(id(&mut pool.get().unwrap()), session);
    assert_matches!(&warnings[..], [warning] if warning.contains(ADVICE), "{warnings:?}");
}

#[test]
fn the_session_stays_if_autocommit_is_restored_before_check_in() {
    let (pool, mut table) = (build(builder(), server().url()), Table::on(server()));
    let mut conn = pool.get().unwrap();
    let session = id(&mut conn);
    conn.batch_execute(&format!("{}; SET autocommit = 1", table.seed())).unwrap();
    assert_eq!(warnings_at_check_in(conn), [""; 0]);
    table.insert_in_five_checkouts(&pool);
    assert_eq!((table.committed_rows(), id(&mut pool.get().unwrap())), (6, session));
}

/// Lets four clients each add one to a counter, and returns the counter. All clients have read the table before any
/// calls `increment`, which gets a name that serves for both the table and the lock.
fn count_to_four(
    builder: Builder<CleanSessions<Manager>>,
    increment: fn(&mut DbConnection, &str) -> QueryResult<()>,
) -> i64 {
    let (pool, Table { name, mut observer }) = (build(builder.max_size(4), server().url()), Table::on(server()));
    observer.batch_execute(&format!("INSERT INTO {name} VALUES (0)")).unwrap();
    let mut clients = [(); 4].map(|()| pool.get().unwrap());
    clients.iter_mut().for_each(|conn| assert_eq!(read_counter(conn, &name), 0));
    thread::scope(|scope| {
        for mut conn in clients {
            let name = &name;
            scope.spawn(move || increment(&mut conn, name).unwrap());
        }
    });
    read_counter(&mut observer, &name)
}

fn read_counter(conn: &mut DbConnection, table: &str) -> i64 {
    number(conn, &format!("SELECT a AS number FROM {table}")).unwrap()
}

fn write_counter(conn: &mut DbConnection, table: &str, value: i64) -> QueryResult<()> {
    conn.batch_execute(&format!("UPDATE {table} SET a = {value}"))
}

#[test]
fn with_named_lock_transaction_loses_no_update_after_an_earlier_read_with_or_without_autocommit() {
    for builder in [builder(), customized(switch_off)] {
        let counter = count_to_four(builder, |conn, name| {
            conn.with_named_lock_transaction(name, NEVER, |conn| {
                let value = read_counter(conn, name);
                write_counter(conn, name, value + 1)
            })
        });
        assert_eq!(counter, 4);
    }
}

#[test]
fn without_autocommit_a_transaction_around_only_the_write_loses_updates() {
    let counter = count_to_four(customized(switch_off), |conn, name| {
        conn.with_named_lock(name, NEVER, |conn| {
            let value = read_counter(conn, name);
            conn.transaction(|conn| write_counter(conn, name, value + 1))
        })
    });
    assert_eq!(counter, 1);
}

#[test]
fn a_raw_commit_between_the_release_and_check_in_loses_updates() {
    static READS: AtomicU32 = AtomicU32::new(0);
    let counter = count_to_four(builder(), |conn, name| {
        // With `innodb_snapshot_isolation`, which is on by default in MariaDB 11.8, the stale write fails instead.
        conn.batch_execute("SET /*M!100618 innodb_snapshot_isolation = 0, */ autocommit = 0")?;
        conn.with_named_lock(name, NEVER, |conn| {
            let value = read_counter(conn, name);
            READS.fetch_add(1, Ordering::Relaxed);
            write_counter(conn, name, value + 1)
        })?;
        wait_until("the second holder to read", || READS.load(Ordering::Relaxed) > 1);
        conn.batch_execute("COMMIT; SET autocommit = 1")
    });
    assert!(counter < 4);
}

#[test]
fn the_table_lock_of_a_failed_dump_stays_in_the_pool_only_if_autocommit_is_restored() {
    for is_restored in [false, true] {
        let (pool, mut other) = (build(builder(), server().url()), Table::on(server()));
        let (mut conn, dumped) = (pool.get().unwrap(), unique_name("dumped"));
        conn.batch_execute(&format!("CREATE TABLE {dumped} (id INT PRIMARY KEY) ENGINE = InnoDB")).unwrap();
        let dump = format!("LOCK TABLES {dumped} WRITE; SET autocommit = 0; INSERT INTO {dumped} VALUES (1), (1)");
        conn.batch_execute(&dump).expect_err("a duplicate key");
        if is_restored {
            conn.batch_execute("ROLLBACK; SET autocommit = 1").unwrap();
        }
        drop(conn);
        let written = pool.get().unwrap().batch_execute(&other.insert());
        assert_eq!((written.is_err(), other.committed_rows()), (is_restored, i64::from(!is_restored)), "{written:?}");
    }
}

/// A checkout that is already waiting does not ask for another connection, so it depends on this replacement.
#[test]
fn the_pool_replaces_a_closed_connection_without_a_new_checkout_if_min_idle_is_not_zero() {
    for min_idle in [None, Some(1)] {
        let pool = build(builder().min_idle(min_idle), server().url());
        let mut conn = pool.get().unwrap();
        let session = id(&mut conn);
        switch_off(&mut conn).unwrap();
        drop(conn);
        wait_until("the pool to open a connection", || pool.state().idle_connections == 1);
        assert_ne!(id(&mut pool.get().unwrap()), session);
    }
}

#[test]
fn a_leak_inside_a_test_transaction_neither_discards_nor_commits_that_transaction() {
    let mut table = Table::on(server());
    let pool = build(builder().connection_customizer(Box::new(TestCustomizer)), server().url());
    pool.get().unwrap().batch_execute(&format!("SET autocommit = 0; {}", table.insert())).unwrap();
    table.insert_in_five_checkouts(&pool);
    assert_eq!(rows(&mut pool.get().unwrap(), &table.name), Some(6));
    assert_eq!(table.committed_rows(), 0);
}

#[test]
fn the_setting_is_read_once_and_without_cleaning_the_session() {
    let proxy = InterruptingProxy::to(server().tcp_url());
    let builder = customized(|conn| conn.batch_execute(&format!("DO GET_LOCK('{}', 0); BEGIN", unique_name("own"))));
    let pool = build(builder, proxy.url());
    let warnings = warnings_at_check_in(pool.get().unwrap());
    assert!(warnings[0].ends_with("left 1 named lock(s), 1 transaction(s)"), "{warnings:?}");
    // Use the same connection again, and then its replacement.
    switch_off(&mut pool.get().unwrap()).unwrap();
    drop(pool.get().unwrap());
    assert_eq!(proxy.sent().iter().filter(|sent| sent.contains(READ_SETTING)).count(), 1);
}

#[test]
fn an_interrupted_read_of_the_setting_is_retried() {
    let proxy = InterruptingProxy::to(server().tcp_url());
    proxy.interrupt(3, READ_SETTING);
    assert_session_stays_without_autocommit(&build(customized(switch_off), proxy.url()), server());
    assert_eq!(proxy.interrupted(), 3);
}

/// The first user's connection survives its check-in with autocommit off, because of the test transaction. Another
/// attempt to read the setting would take that leaked value for the pool's.
#[test]
fn a_pool_that_failed_to_read_its_setting_does_not_learn_a_leaked_one() {
    let proxy = InterruptingProxy::to(server().tcp_url());
    proxy.interrupt(ATTEMPTS, READ_SETTING);
    let pool = build(builder(), proxy.url());
    let mut conn = pool.get().unwrap();
    conn.begin_test_transaction().and_then(|()| switch_off(&mut conn)).unwrap();
    drop(conn);
    let session = id(&mut pool.get().unwrap());
    kill(session);
    wait_until("the killed session to be gone", || !is_alive(session));
    assert_writes_survive_a_leak(&pool, server());
    assert_eq!(proxy.interrupted(), ATTEMPTS);
}

#[test]
fn the_pool_loses_no_place_if_a_hook_panics_while_the_setting_is_read() {
    static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

    fn hook(event: InstrumentationEvent<'_>) {
        if matches!(event, InstrumentationEvent::FinishQuery { query, .. } if query.to_string().contains(READ_SETTING))
        {
            HAS_PANICKED.store(true, Ordering::Relaxed);
            panic_on_purpose();
        }
    }

    let builder = customized(|conn| {
        conn.set_instrumentation(hook);
        Ok(())
    });
    assert_writes_survive_a_leak(&build(builder, server().url()), server());
    assert!(HAS_PANICKED.load(Ordering::Relaxed));
}

/// Checks that the stored setting costs `CleanSessions` none of its traits.
const _: () = {
    const fn has_traits<T: Clone + Debug + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}
    has_traits::<CleanSessions<()>>();
};
