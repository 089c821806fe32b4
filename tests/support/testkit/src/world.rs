//! What every test needs: the server, connections to it, and a second session that looks on.

use std::{
    io::{self, Write},
    panic,
    sync::{
        LazyLock,
        atomic::{AtomicU32, AtomicU64, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use diesel::{
    connection::{LoadConnection, SimpleConnection, TransactionManager},
    prelude::*,
    r2d2::{ConnectionManager, Pool},
    sql_query,
    sql_types::{BigInt, Nullable, Text},
};
use test_server::Server;

use crate::backend::{Db, DbConnection};

pub type Manager = ConnectionManager<DbConnection>;

/// Enough for whatever the test does not want to wait for.
pub const SOON: Duration = Duration::from_secs(20);

/// How long a test waits for one event before it fails. The start of a server must not count against this.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// How long a test waits for what takes minutes on a busy machine: a node that joins its cluster, or a whole example.
pub const LONG_PATIENCE: Duration = Duration::from_secs(300);

/// For a timer that is not the subject of its test, which ends or fails long before.
pub const NEVER: Duration = Duration::from_secs(3600);

pub fn server() -> &'static Server {
    Server::shared()
}

/// Reports that this test ends early, for want of something. `tests/run` counts it as skipped.
pub fn skip(needs: &str) {
    // The harness would swallow `eprintln!` in a test that passes.
    io::stderr().write_all(format!("SKIPPED: needs {needs}\n").as_bytes()).expect("standard error");
}

/// Like [`skip`], for a test that needs a program which is not installed. `tests/run --full` counts that as a failure.
pub fn skip_without(program: &str) {
    skip(&format!("{program}, which `tests/run --full` installs"));
}

/// Panics with "on purpose", but without the panic hook, whose backtrace can take many seconds on a busy machine.
pub fn panic_on_purpose() -> ! {
    panic::resume_unwind(Box::new("on purpose"))
}

/// Calls `work` from a destructor while a panic unwinds, and returns its result. `work` itself must not panic, because
/// that would abort the process.
pub fn during_a_panic<T>(work: impl FnOnce() -> T) -> T {
    struct OnDrop<F: FnOnce()>(Option<F>);

    impl<F: FnOnce()> Drop for OnDrop<F> {
        fn drop(&mut self) {
            self.0.take().into_iter().for_each(|work| work());
        }
    }

    let mut result = None;
    let _ = panic::catch_unwind(panic::AssertUnwindSafe(|| {
        let _on_drop = OnDrop(Some(|| result = Some(work())));
        panic_on_purpose()
    }));
    result.expect("the destructor has run")
}

pub fn is_mysql() -> bool {
    !server().product().is_mariadb()
}

pub fn is_mysql_5_7() -> bool {
    server().version().starts_with("5.7")
}

/// MariaDB has certificates of its own from 11.4 on, and MySQL in every build from 8.0 on.
pub fn has_tls() -> bool {
    !["5.7", "10."].iter().any(|old| server().version().starts_with(old))
}

pub fn connect() -> DbConnection {
    DbConnection::establish(server().url()).expect("a connection to the test server")
}

/// A pool of one: whatever a test leaves on its connection, the next checkout meets.
pub fn pool_of_one() -> Pool<Manager> {
    Pool::builder().max_size(1).connection_timeout(SOON).build(Manager::new(server().url())).expect("a pool")
}

/// A lock name, or a table name, that no other test and no other run has.
pub fn fresh(what: &str) -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    static RUN: LazyLock<u64> = LazyLock::new(|| {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("a clock after 1970");
        u64::from(std::process::id()) ^ (now.as_micros() as u64) << 16
    });
    format!("{what}_{:x}_{}", *RUN, COUNT.fetch_add(1, Ordering::Relaxed))
}

#[derive(QueryableByName)]
struct Number {
    #[diesel(sql_type = Nullable<BigInt>)]
    number: Option<i64>,
}

/// The one number that a query `SELECT … AS number` returns.
pub fn number<C: LoadConnection<Backend = Db>>(conn: &mut C, query: &str) -> Option<i64> {
    sql_query(query).get_result::<Number>(conn).unwrap_or_else(|error| panic!("{query}: {error}")).number
}

pub fn id<C: LoadConnection<Backend = Db>>(conn: &mut C) -> u64 {
    number(conn, "SELECT CONNECTION_ID() AS number").expect("a connection id") as u64
}

/// `GET_LOCK` by hand, as an application would without this crate.
pub fn get_lock<C: LoadConnection<Backend = Db>>(conn: &mut C, name: &str, seconds: u32) -> Option<i64> {
    let query = format!("SELECT GET_LOCK(?, {seconds}) AS number");
    sql_query(query).bind::<Text, _>(name).get_result::<Number>(conn).expect("GET_LOCK").number
}

pub fn release_lock<C: LoadConnection<Backend = Db>>(conn: &mut C, name: &str) -> Option<i64> {
    let query = "SELECT RELEASE_LOCK(?) AS number";
    sql_query(query).bind::<Text, _>(name).get_result::<Number>(conn).expect("RELEASE_LOCK").number
}

/// The connection id of who holds the lock, seen from a session of its own.
pub fn holder(name: &str) -> Option<u64> {
    let query = "SELECT CAST(IS_USED_LOCK(?) AS SIGNED) AS number";
    let row = sql_query(query).bind::<Text, _>(name).get_result::<Number>(&mut connect()).expect("IS_USED_LOCK");
    row.number.map(|id| id as u64)
}

/// A session that holds a lock for as long as this lives.
pub struct Elsewhere {
    pub conn: DbConnection,
    pub id: u64,
}

pub fn hold_elsewhere(name: &str) -> Elsewhere {
    let mut conn = connect();
    assert_eq!(get_lock(&mut conn, name, 0), Some(1), "{name} is free at first");
    let id = id(&mut conn);
    Elsewhere { conn, id }
}

/// From another session, the lock can be had at once.
#[track_caller]
pub fn assert_free(name: &str) {
    let mut conn = connect();
    assert_eq!(holder(name), None, "{name} is held");
    assert_eq!(get_lock(&mut conn, name, 0), Some(1), "{name} can't be had");
    // The session may live on for a moment.
    release_lock(&mut conn, name);
}

/// For the ways out on which the session is ended: the lock is free soon after.
#[track_caller]
pub fn assert_free_soon(name: &str) {
    wait_until(&format!("{name} to be free"), || holder(name).is_none());
    assert_free(name);
}

/// The pool gives a connection that works and holds nothing.
#[track_caller]
pub fn assert_healthy(pool: &Pool<Manager>, name: &str) {
    let mut conn = pool.get().expect("a checkout");
    let id = id(&mut conn);
    assert_ne!(holder(name), Some(id), "the connection went back with the lock");
    conn.transaction(|conn| sql_query("SELECT 1").execute(conn)).expect("a working connection");
}

/// Begins a transaction, or a savepoint inside one, and leaves it open.
pub fn begin<C: Connection>(conn: &mut C) -> QueryResult<()> {
    C::TransactionManager::begin_transaction(conn)
}

pub fn kill(id: u64) {
    let mut conn = connect();
    conn.batch_execute(&format!("KILL {id}")).expect("KILL");
    if is_mysql_5_7() {
        // A new connection at this moment could keep the session from ending: see docs/deployments.md.
        wait_until("the killed session to end", || number(&mut conn, &count_of_sessions(id, "")) == Some(0));
    }
}

pub fn kill_query(id: u64) {
    connect().batch_execute(&format!("KILL QUERY {id}")).expect("KILL QUERY");
}

/// Does `work` while the statements of a session are killed, one after each pause. Another session may take its place.
pub fn while_queries_are_killed<T>(session: &AtomicU64, pause: Duration, work: impl FnOnce() -> T) -> T {
    let (working, done) = mpsc::channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            let mut killer = connect();
            while done.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                // The session may be gone.
                let _ = killer.batch_execute(&format!("KILL QUERY {}", session.load(Ordering::Relaxed)));
            }
        });
        // Until its end, also if an assertion fails.
        let _working = working;
        work()
    })
}

pub fn is_alive(id: u64) -> bool {
    number(&mut connect(), &count_of_sessions(id, "")) == Some(1)
}

/// Until the session waits for a named lock.
#[track_caller]
pub fn wait_until_waiting(id: u64) {
    let mut query = count_of_sessions(id, "User lock");
    if is_mysql_5_7() {
        // That server also shows this state, for a moment, in the statements that try a lock before the wait.
        query += " AND INFO NOT LIKE '%/*M! + 1 */%' AND INFO NOT LIKE '%FIELD(CONNECTION_ID()%'";
    }
    let mut conn = connect();
    wait_until(&format!("connection {id} to wait for a named lock"), || number(&mut conn, &query) == Some(1));
}

/// Until the server has forgotten the session's last statement, which it does after it has responded.
#[track_caller]
pub fn wait_until_idle(id: u64) {
    let query = format!("{} AND INFO IS NULL AND COMMAND <> 'Busy'", count_of_sessions(id, ""));
    let mut conn = connect();
    wait_until(&format!("connection {id} to be idle"), || number(&mut conn, &query) == Some(1));
}

/// Until the session executes a prepared statement that matches this regular expression.
#[track_caller]
pub fn wait_until_running(id: u64, pattern: &str) {
    // The Performance Schema of MySQL 8.0 lacks the text of prepared statements.
    let list = if server().version().starts_with("8.0") { "information_schema.PROCESSLIST" } else { process_list() };
    let query = format!("SELECT COUNT(*) AS number FROM {list} WHERE ID = {id} AND INFO RLIKE '{pattern}'");
    let mut conn = connect();
    wait_until(&format!("connection {id} to run {pattern}"), || number(&mut conn, &query) == Some(1));
}

/// Waits until the server has closed a new session that stayed idle for `seconds`. By then, the server's clock has
/// also counted that time for every session that was idle before.
pub fn outlast_idle_session(seconds: u64) {
    let name = fresh("idle");
    let mut idle = hold_elsewhere(&name);
    idle.conn.batch_execute(&format!("SET wait_timeout = {seconds}")).expect("SET wait_timeout");
    wait_at_most(Duration::from_secs(seconds) + PATIENCE, "an idle session to end", || holder(&name).is_none());
}

pub fn is_in_state(id: u64, state: &str) -> bool {
    number(&mut connect(), &count_of_sessions(id, state)) == Some(1)
}

/// The table of sessions: `ID`, `STATE`, `DB`, `INFO`.
///
/// MySQL's other one fails as long as any session runs a statement with a character beyond `utf8mb3`.
///
/// While others read the table, MariaDB may list any session as `Busy`, without `DB` and `INFO`. So await those
/// columns, and assert on the response that had them.
pub fn process_list() -> &'static str {
    if is_mysql() && !is_mysql_5_7() { "performance_schema.processlist" } else { "information_schema.PROCESSLIST" }
}

fn count_of_sessions(id: u64, state: &str) -> String {
    let condition = if state.is_empty() { String::new() } else { format!(" AND STATE = '{state}'") };
    format!("SELECT COUNT(*) AS number FROM {} WHERE ID = {id}{condition}", process_list())
}

#[track_caller]
pub fn wait_until(what: &str, done: impl FnMut() -> bool) {
    wait_at_most(PATIENCE, what, done);
}

/// Returns the first value that `find` returns.
#[track_caller]
pub fn wait_for_some<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    let mut found = None;
    wait_until(what, || {
        found = find();
        found.is_some()
    });
    found.expect("the wait has ended")
}

#[track_caller]
pub fn wait_at_most(limit: Duration, what: &str, mut done: impl FnMut() -> bool) {
    let mut start = None;
    while !done() {
        // The time counts from the end of the first check, which may have started the shared server.
        let start = start.get_or_insert_with(Instant::now);
        assert!(start.elapsed() < limit, "waited {limit:?} in vain for {what}");
        // What takes long anyway is asked more seldom.
        thread::sleep((start.elapsed() / 10).clamp(Duration::from_millis(2), Duration::from_millis(50)));
    }
}
