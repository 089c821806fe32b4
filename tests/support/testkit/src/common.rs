//! Helpers that most tests need. They provide the shared server, connections and unique names. They also wait for
//! events, and check a lock's state from another session.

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

/// A generous time limit for something that should happen promptly, such as acquiring a free lock.
pub const AMPLE_TIME: Duration = Duration::from_secs(20);

/// How long a test waits for one event before the test fails. This time must not include the startup of a server.
pub const PATIENCE: Duration = Duration::from_mins(1);

/// How long a test waits for something that can take minutes on a busy machine, such as running a whole example or
/// joining a node to its cluster.
pub const LONG_PATIENCE: Duration = Duration::from_mins(5);

/// A duration for a timer that must not fire during the test. The test ends or fails long before this time is up.
pub const NEVER: Duration = Duration::from_hours(1);

/// Returns the server that all tests of this process share. The first call starts it.
pub fn server() -> &'static Server {
    Server::shared()
}

/// Reports that the test is skipped because it needs something that is unavailable. The caller must then return.
/// `tests/run` counts these reports.
pub fn skip(needs: &str) {
    // Write to stderr directly, because the harness hides the `eprintln!` output of a test that passes.
    io::stderr().write_all(format!("SKIPPED: needs {needs}\n").as_bytes()).expect("standard error");
}

/// Like [`skip`], for a test that needs a program which is not installed. `tests/run --full` counts this kind of skip
/// as a failure.
pub fn skip_without(program: &str) {
    skip(&format!("{program}, which `tests/run --full` installs"));
}

/// Panics with the message "on purpose". Bypasses the panic hook, because printing a backtrace can take many seconds on
/// a busy machine.
pub fn panic_on_purpose() -> ! {
    panic::resume_unwind(Box::new("on purpose"))
}

/// Calls `work` from a destructor while a panic unwinds, and returns the result of `work`. A panic in `work` itself
/// would abort the process.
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

/// Returns whether the shared server supports TLS without configuration. MariaDB generates its own certificates since
/// 11.4, and every build of MySQL does since 8.0.
pub fn has_tls() -> bool {
    !["5.7", "10."].iter().any(|old| server().version().starts_with(old))
}

pub fn connect() -> DbConnection {
    DbConnection::establish(server().url()).expect("a connection to the test server")
}

/// Returns a pool of one connection, so that each checkout sees any state that the previous one left behind.
pub fn pool_of_one() -> Pool<Manager> {
    Pool::builder().max_size(1).connection_timeout(AMPLE_TIME).build(Manager::new(server().url())).expect("a pool")
}

/// Returns a lock or table name that is unique across tests and test runs. The name begins with `what`.
pub fn unique_name(what: &str) -> String {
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

/// Runs a query of the form `SELECT … AS number`, and returns its single value, or `None` for NULL.
pub fn number<C: LoadConnection<Backend = Db>>(conn: &mut C, query: &str) -> Option<i64> {
    sql_query(query).get_result::<Number>(conn).unwrap_or_else(|error| panic!("{query}: {error}")).number
}

/// Returns the session's `CONNECTION_ID()`.
pub fn id<C: LoadConnection<Backend = Db>>(conn: &mut C) -> u64 {
    number(conn, "SELECT CONNECTION_ID() AS number").expect("a connection id") as u64
}

/// Calls `GET_LOCK` directly, as an application without diesel-named-lock would.
pub fn get_lock<C: LoadConnection<Backend = Db>>(conn: &mut C, name: &str, seconds: u32) -> Option<i64> {
    let query = format!("SELECT GET_LOCK(?, {seconds}) AS number");
    sql_query(query).bind::<Text, _>(name).get_result::<Number>(conn).expect("GET_LOCK").number
}

pub fn release_lock<C: LoadConnection<Backend = Db>>(conn: &mut C, name: &str) -> Option<i64> {
    let query = "SELECT RELEASE_LOCK(?) AS number";
    sql_query(query).bind::<Text, _>(name).get_result::<Number>(conn).expect("RELEASE_LOCK").number
}

/// Returns the connection id of the session that holds the lock. The query runs on a new connection.
pub fn holder(name: &str) -> Option<u64> {
    let query = "SELECT CAST(IS_USED_LOCK(?) AS SIGNED) AS number";
    let row = sql_query(query).bind::<Text, _>(name).get_result::<Number>(&mut connect()).expect("IS_USED_LOCK");
    row.number.map(|id| id as u64)
}

/// A separate session that holds a lock until this value is dropped.
pub struct Elsewhere {
    pub conn: DbConnection,
    pub id: u64,
}

/// Acquires the lock in a new session. Panics if the lock is not free.
pub fn hold_elsewhere(name: &str) -> Elsewhere {
    let mut conn = connect();
    assert_eq!(get_lock(&mut conn, name, 0), Some(1), "{name} is free at first");
    let id = id(&mut conn);
    Elsewhere { conn, id }
}

/// Asserts that nobody holds the lock, and that a new session can acquire it without waiting.
#[track_caller]
pub fn assert_free(name: &str) {
    let mut conn = connect();
    assert_eq!(holder(name), None, "{name} is held");
    assert_eq!(get_lock(&mut conn, name, 0), Some(1), "{name} can't be had");
    // Release the lock explicitly, because the session may outlive the dropped connection for a moment.
    release_lock(&mut conn, name);
}

/// Waits until the lock is free. Use this instead of [`assert_free`] if the lock is freed by the end of its session,
/// because the server ends a session asynchronously.
#[track_caller]
pub fn assert_free_soon(name: &str) {
    wait_until(&format!("{name} to be free"), || holder(name).is_none());
    assert_free(name);
}

/// Asserts that a connection checked out of `pool` works and doesn't hold the lock `name`.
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

/// Kills the session with this connection id.
pub fn kill(id: u64) {
    let mut conn = connect();
    conn.batch_execute(&format!("KILL {id}")).expect("KILL");
    if is_mysql_5_7() {
        // On MySQL 5.7, a session may hang if a client connects just as the session is killed (see
        // docs/deployments.md). So wait for the session to end before the test connects again.
        wait_until("the killed session to end", || number(&mut conn, &count_of_sessions(id, "")) == Some(0));
    }
}

pub fn kill_query(id: u64) {
    connect().batch_execute(&format!("KILL QUERY {id}")).expect("KILL QUERY");
}

/// Runs `work` while another thread repeatedly sends `KILL QUERY` to the connection id in `session`. The thread waits
/// for `pause` before each kill. If `work` reconnects, it can store the new connection id in `session`.
pub fn while_queries_are_killed<T>(session: &AtomicU64, pause: Duration, work: impl FnOnce() -> T) -> T {
    let (working, done) = mpsc::channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            let mut killer = connect();
            while done.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                // Ignore errors, because the session may have ended.
                let _ = killer.batch_execute(&format!("KILL QUERY {}", session.load(Ordering::Relaxed)));
            }
        });
        // Dropping this sender stops the killing thread, even if `work` panics.
        let _working = working;
        work()
    })
}

/// Returns whether the server still lists the session with this connection id.
pub fn is_alive(id: u64) -> bool {
    number(&mut connect(), &count_of_sessions(id, "")) == Some(1)
}

/// Waits until the session `id` is waiting for a named lock.
#[track_caller]
pub fn wait_until_waiting(id: u64) {
    let mut query = count_of_sessions(id, "User lock");
    if is_mysql_5_7() {
        // MySQL 5.7 also shows the state `User lock` briefly while a statement tries to get the lock without waiting.
        // Exclude the statements that the crate sends for this before the actual wait.
        query += " AND INFO NOT LIKE '%/*M! + 1 */%' AND INFO NOT LIKE '%FIELD(CONNECTION_ID()%'";
    }
    let mut conn = connect();
    wait_until(&format!("connection {id} to wait for a named lock"), || number(&mut conn, &query) == Some(1));
}

/// Waits until the process list shows no statement for the session `id`. A statement can still be listed when its
/// response arrives, because the server sends the response first.
#[track_caller]
pub fn wait_until_idle(id: u64) {
    let query = format!("{} AND INFO IS NULL AND COMMAND <> 'Busy'", count_of_sessions(id, ""));
    let mut conn = connect();
    wait_until(&format!("connection {id} to be idle"), || number(&mut conn, &query) == Some(1));
}

/// Waits until the session `id` is executing a statement that matches the regular expression `pattern`.
#[track_caller]
pub fn wait_until_running(id: u64, pattern: &str) {
    // The Performance Schema of MySQL 8.0 lacks the text of prepared statements.
    let list = if server().version().starts_with("8.0") { "information_schema.PROCESSLIST" } else { process_list() };
    // The server also lists a statement while preparing it, before the client has asked to execute it.
    let is_running = format!("COMMAND IN ('Query', 'Execute') AND INFO RLIKE '{pattern}'");
    let query = format!("SELECT COUNT(*) AS number FROM {list} WHERE ID = {id} AND {is_running}");
    let mut conn = connect();
    wait_until(&format!("connection {id} to run {pattern}"), || number(&mut conn, &query) == Some(1));
}

/// Opens a session with a `wait_timeout` of `seconds`, and waits until the server closes it. By the server's own clock,
/// any session that has been idle since before this call has then been idle for that long. A sleep would not prove
/// this.
pub fn outlast_idle_session(seconds: u64) {
    let name = unique_name("idle");
    let mut idle = hold_elsewhere(&name);
    idle.conn.batch_execute(&format!("SET wait_timeout = {seconds}")).expect("SET wait_timeout");
    wait_at_most(Duration::from_secs(seconds) + PATIENCE, "an idle session to end", || holder(&name).is_none());
}

/// Returns whether the process list shows the session `id` in this `STATE`, such as `User lock`.
pub fn is_in_state(id: u64, state: &str) -> bool {
    number(&mut connect(), &count_of_sessions(id, state)) == Some(1)
}

/// Returns the name of the table that lists sessions, with the columns `ID`, `STATE`, `DB` and `INFO`.
///
/// On MySQL, querying `information_schema.PROCESSLIST` fails while any session runs a statement with a character
/// outside `utf8mb3`. This function therefore prefers `performance_schema.processlist` on servers that have it.
///
/// While other sessions read the table, MariaDB may list any session as `Busy`, without `DB` and `INFO`. A test that
/// needs those columns must poll until they are present, and then check the row that the last poll returned.
pub fn process_list() -> &'static str {
    if is_mysql() && !is_mysql_5_7() { "performance_schema.processlist" } else { "information_schema.PROCESSLIST" }
}

/// Returns a query that counts the sessions with this id and state. An empty `state` matches any state.
fn count_of_sessions(id: u64, state: &str) -> String {
    let condition = if state.is_empty() { String::new() } else { format!(" AND STATE = '{state}'") };
    format!("SELECT COUNT(*) AS number FROM {} WHERE ID = {id}{condition}", process_list())
}

/// Polls `done` until it returns `true`, and panics after [`PATIENCE`]. `what` describes the event in the panic
/// message.
#[track_caller]
pub fn wait_until(what: &str, done: impl FnMut() -> bool) {
    wait_at_most(PATIENCE, what, done);
}

/// Polls `find` until it returns `Some`, and returns that value. Panics after [`PATIENCE`].
#[track_caller]
pub fn wait_for_some<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    let mut found = None;
    wait_until(what, || {
        found = find();
        found.is_some()
    });
    found.expect("the wait has ended")
}

/// Like [`wait_until`], but with the given time limit.
#[track_caller]
pub fn wait_at_most(limit: Duration, what: &str, mut done: impl FnMut() -> bool) {
    let mut start = None;
    while !done() {
        // Start the clock only after the first call of `done`, because that call may have had to start the shared
        // server.
        let start = start.get_or_insert_with(Instant::now);
        assert!(start.elapsed() < limit, "waited {limit:?} in vain for {what}");
        // Poll less often as the wait gets longer.
        thread::sleep((start.elapsed() / 10).clamp(Duration::from_millis(2), Duration::from_millis(50)));
    }
}
