//! Tests "A complete service" in docs/migrations.md.

use std::{
    assert_matches, fs,
    os::unix::{fs::symlink, net::UnixListener},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::mpsc,
    thread::{self, JoinHandle},
    time::Duration,
};

use diesel::{
    connection::{InstrumentationEvent, SimpleConnection},
    prelude::*,
    r2d2::{self, CustomizeConnection, Pool},
    sql_query,
};
use diesel_named_lock::{
    LockInstrumentation,
    job::{JobOutcome, JobState, SingletonJob},
    migration::{MIGRATIONS, MigrationExt},
};
use testkit::{
    common::*,
    database::{Database, database},
    failing::*,
    proxy::Proxy,
};

use crate::copied::service::{start, tick};

/// Creates a database with the ledger, a table `orders` of one row, and an empty table `copies`.
fn shop() -> Database {
    let database = database();
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    conn.batch_execute("CREATE TABLE orders (id INT); CREATE TABLE copies (id INT); INSERT INTO orders VALUES (1)")
        .unwrap();
    database
}

/// A host whose job is in the middle of a statement, which waits for the row of `orders`.
struct BlockedHost {
    /// Carries all of the host's connections.
    proxy: Proxy,
    /// The session that runs the statement.
    session: u64,
    /// The statement continues when this connection commits.
    row_holder: MysqlConnection,
    /// Returns whether the host's call has succeeded.
    call: JoinHandle<bool>,
}

/// Starts the job on a new host, and waits until `work` is running a statement that matches `pattern`.
fn block_host(database: &Database, work: fn(&mut MysqlConnection) -> QueryResult<usize>, pattern: &str) -> BlockedHost {
    let mut row_holder = database.connect();
    row_holder.batch_execute("BEGIN; SELECT * FROM orders FOR UPDATE").unwrap();
    let proxy = Proxy::to(server());
    let url = proxy.url().replace("/test", &format!("/{}", database.name));
    let (started, session) = mpsc::channel();
    let call = thread::spawn(move || {
        let pool = Pool::builder().max_size(1).build(Manager::new(url)).unwrap();
        let outcome = tick(&pool, |conn| {
            started.send(id(conn)).unwrap();
            work(conn)
        });
        outcome.is_ok()
    });
    let session = session.recv_timeout(PATIENCE).expect("the job starts");
    wait_until_running(session, pattern);
    BlockedHost { proxy, session, row_holder, call }
}

#[test]
fn rows_are_not_copied_twice_if_the_server_finishes_the_statement_of_a_killed_host() {
    fn copy(conn: &mut MysqlConnection) -> QueryResult<usize> {
        sql_query("INSERT INTO copies SELECT * FROM orders").execute(conn)
    }

    let database = shop();
    let (mut conn, other_host) = (database.connect(), database.pool_of_one());
    let lock = SingletonJob::new("shop:clean-up").unwrap().per_database().lock_name_on(&mut conn).unwrap();
    let mut killed = block_host(&database, copy, "^INSERT INTO copies");
    // Simulate `kill -9` of the process by closing all of its connections, which looks the same to the server.
    killed.proxy.close();
    assert!(!killed.call.join().unwrap());
    assert_eq!(holder(lock.as_str()), Some(killed.session), "the running statement keeps the lock");
    assert_matches!(tick(&other_host, copy).unwrap(), JobOutcome::Busy(_));

    killed.row_holder.batch_execute("COMMIT").unwrap();
    assert_free_soon(lock.as_str());
    assert_eq!(tick(&other_host, copy).unwrap(), JobOutcome::Ran(1));
    assert_eq!(number(&mut conn, "SELECT COUNT(*) AS number FROM copies"), Some(1));
}

/// Gives each connection a hook, as an application does that traces its queries.
#[derive(Debug)]
struct OwnHook {
    is_wrapped: bool,
}

impl CustomizeConnection<MysqlConnection, r2d2::Error> for OwnHook {
    fn on_acquire(&self, conn: &mut MysqlConnection) -> Result<(), r2d2::Error> {
        let hook = |_: InstrumentationEvent<'_>| {};
        if self.is_wrapped {
            conn.set_instrumentation(LockInstrumentation::new(hook))
        } else {
            conn.set_instrumentation(hook)
        }
        Ok(())
    }
}

#[test]
fn under_random_kills_work_with_procedures_is_never_repeated_and_never_a_false_success() {
    let database = shop();
    let mut conn = database.connect();
    conn.batch_execute("CREATE PROCEDURE commits() BEGIN START TRANSACTION; UPDATE orders SET id = 1; COMMIT; END")
        .unwrap();
    conn.batch_execute("CREATE PROCEDURE rolls_back() BEGIN DECLARE EXIT HANDLER FOR SQLEXCEPTION ROLLBACK; SIGNAL SQLSTATE '45000'; END").unwrap();
    let job = SingletonJob::new("shop:clean-up").unwrap().per_database();
    let lock = job.lock_name_on(&mut conn).unwrap();
    for _ in 0..40 {
        conn.batch_execute("DELETE FROM named_lock_ledger; DELETE FROM copies").unwrap();
        for _ in 0..3 {
            // No commit follows a rollback that has removed the run's flag, which docs/jobs.md names as a limit.
            let [commits, rolls_back] = ["commits", "rolls_back"].map(|procedure| match fastrand::bool() {
                true => format!("CALL {procedure}()"),
                false => "DO 0".to_owned(),
            });
            let insert = |row| format!("INSERT INTO copies VALUES ({row})");
            let steps = [insert(1), commits, insert(2), rolls_back, insert(3)];
            let (proxy, pause) = (Proxy::to(server()), Duration::from_micros(fastrand::u64(..20_000)));
            let manager = Manager::new(proxy.url().replace("/test", &format!("/{}", database.name)));
            let pool = Pool::builder()
                .max_size(1)
                .connection_customizer(Box::new(OwnHook { is_wrapped: fastrand::bool() }))
                .test_on_check_out(false)
                .build(manager)
                .unwrap();
            let session = id(&mut pool.get().unwrap());
            // Every call finds the same period, even at midnight.
            pool.get().unwrap().batch_execute("SET timestamp = 1900050000").unwrap();
            thread::scope(|scope| {
                // Closing the connection looks to the server like `kill -9` of the process.
                scope.spawn(|| {
                    thread::sleep(pause);
                    proxy.close();
                });
                let outcome = tick(&pool, |conn| steps.iter().try_for_each(|sql| conn.batch_execute(sql)).map(|()| 0));
                println!("{steps:?}, killed after {pause:?}: {outcome:?}");
            });
            wait_until("the lock to be free", || holder(lock.as_str()) != Some(session));
            let [rows, distinct] = ["*", "DISTINCT id"]
                .map(|rows| number(&mut conn, &format!("SELECT COUNT({rows}) AS number FROM copies")).unwrap());
            assert_eq!(rows, distinct, "a write was repeated");
            match job.status(&mut conn).unwrap() {
                Some(status) if matches!(status.state, JobState::Succeeded { .. }) => assert_eq!(rows, 3),
                status => {
                    assert!(rows == 0 || status.as_ref().is_some_and(|status| status.committed_early), "{status:?}")
                }
            }
        }
    }
}

#[test]
fn the_job_is_retried_on_the_same_pool_after_a_failed_query() {
    assert_no_hang(|| {
        let database = shop();
        let pool = Pool::new(Manager::new(&database.url)).unwrap();
        let failed = tick(&pool, |conn| failing_query(conn).map(|_| 0));
        assert!(failed.unwrap_err().to_string().contains("out of range"));
        assert_eq!(tick(&pool, |conn| succeeding_query(conn).map(|_| 1)).unwrap(), JobOutcome::Ran(1));
    });
}

#[test]
fn a_timer_thread_that_catches_a_panic_of_the_work_retries_the_job() {
    let database = shop();
    let pool = Pool::new(Manager::new(&database.url)).unwrap();
    let attempts: [fn(); 2] = [|| panic_on_purpose(), || ()];
    let timer = thread::spawn(move || {
        attempts.map(|after_insert| {
            let copy = |conn: &mut MysqlConnection| {
                sql_query("INSERT INTO copies SELECT * FROM orders").execute(conn).inspect(|_| after_insert())
            };
            catch_unwind(AssertUnwindSafe(|| tick(&pool, copy))).ok().map(Result::unwrap)
        })
    });
    assert_eq!(timer.join().unwrap(), [None, Some(JobOutcome::Ran(1))]);
    assert_eq!(number(&mut database.connect(), "SELECT COUNT(*) AS number FROM copies"), Some(1));
}

#[test]
fn the_job_can_run_a_query_that_has_failed_in_a_request_handler() {
    assert_no_hang(|| {
        for builder in [Pool::builder(), Pool::builder().connection_customizer(Box::new(OwnHook { is_wrapped: true }))]
        {
            let database = shop();
            let pool = builder.build(Manager::new(&database.url)).unwrap();
            let mut handlers = Vec::from_iter((0..pool.max_size()).map(|_| pool.get().unwrap()));
            handlers.iter_mut().for_each(|conn| assert!(failing_query(conn).is_err()));
            drop(handlers);
            assert_eq!(tick(&pool, |conn| succeeding_query(conn).map(|_| 1)).unwrap(), JobOutcome::Ran(1));
        }
    });
}

/// The limit is both how long the work may pause, and how long a frozen host keeps the lock.
#[test]
fn the_session_of_the_work_may_be_idle_for_an_hour() {
    let database = shop();
    let idle_limit = |conn: &mut _| Ok(number(conn, "SELECT @@wait_timeout AS number").unwrap() as usize);
    assert_eq!(tick(&database.pool_of_one(), idle_limit).unwrap(), JobOutcome::Ran(3600));
}

#[test]
fn the_service_migrates_and_runs_its_job_if_the_server_was_still_starting() {
    let (database, folder) = (database(), tempfile::tempdir().unwrap());
    let (url, real_socket) = database.url.split_once("unix_socket=").expect("a private server");
    let [socket, link] = ["socket", "link"].map(|name| folder.path().join(name));
    let starting_server = UnixListener::bind(&socket).unwrap();
    let url = format!("{url}unix_socket={}", socket.display());
    let service = thread::spawn(|| start(url));

    // Close the service's first connection, and send the later ones to the real server.
    drop(starting_server.accept().unwrap());
    symlink(real_socket, &link).and_then(|()| fs::rename(link, socket)).unwrap();
    drop(starting_server);
    service.join().unwrap().unwrap();
    assert_eq!(number(&mut database.connect(), "SELECT COUNT(*) AS number FROM clean_ups"), Some(1));
}

#[test]
fn the_service_needs_no_more_connections_than_its_pool_has() {
    let database = database();
    let (url, mut root) = (database.url_with_grants(&["ALL ON *"]), database.connect());
    let account = url::Url::parse(&url).unwrap().username().to_owned();
    root.batch_execute(&format!("ALTER USER {account}@localhost WITH MAX_USER_CONNECTIONS 10")).unwrap();
    start(url).unwrap();
    assert_eq!(number(&mut root, "SELECT COUNT(*) AS number FROM clean_ups"), Some(1));
}
