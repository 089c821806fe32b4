//! Tests that the future of every public async method can be spawned, on a plain connection and with each pool.
//!
//! The compiler may fail to prove that a future is `Send` only for some connection types, such as bb8's, which has a
//! lifetime parameter (rust-lang/rust#100013). A generic function would hide that, so macros repeat the tests for each
//! type.

use std::{assert_matches, time::Duration};

use diesel::QueryResult;
use diesel_async::{
    AsyncConnection,
    pooled_connection::{bb8, deadpool, mobc},
};
use diesel_named_lock::{
    LockName,
    migration::{MIGRATIONS, MigrationExt},
    nonblocking::{
        NamedLock, NamedLockExt, fence,
        job::{JobOutcome, SingletonJob, read_ledger, server_time},
        leadership::LeaderElection,
        operator,
        pool::{ConnectionPool, NamedLockPool},
    },
};
use testkit::nonblocking::polling::async_driver_url;
use testkit::{
    backend::{AsyncDbConnection, Db},
    common::{AMPLE_TIME, NEVER, assert_free, assert_free_soon, holder, kill, unique_name},
    database::{Database, database},
    nonblocking::{Manager, connect},
};

const DONE: QueryResult<()> = Ok(());

fn database_with_tables() -> Database {
    let database = database();
    database.connect().run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    database
}

fn bb8_at(url: String) -> bb8::Pool<AsyncDbConnection> {
    bb8::Pool::builder().build_unchecked(Manager::new(url))
}

fn deadpool_at(url: String) -> deadpool::Pool<AsyncDbConnection> {
    deadpool::Pool::builder(Manager::new(url)).build().unwrap()
}

fn mobc_at(url: String) -> mobc::Pool<AsyncDbConnection> {
    mobc::Pool::new(Manager::new(url))
}

/// Defines a test that runs `$body` in a spawned task. The body gets the URL of a database with the crate's tables, and
/// a lock name.
macro_rules! spawned_test {
    ($test:ident, |$url:ident, $name:ident| $body:block) => {
        #[tokio::test]
        async fn $test() {
            let database = database_with_tables();
            let ($url, $name) = (async_driver_url(&database.tcp_url()), LockName::new(&database.name).unwrap());
            tokio::spawn(async move { $body }).await.unwrap();
            assert_free_soon(&database.name);
        }
    };
}

/// Tests the methods that borrow a connection. `$open` turns a URL into a source of connections, and `$get` gets a
/// connection from that source.
macro_rules! borrowing_methods {
    ($open:expr, |$source:ident| $get:expr) => {
        spawned_test!(sections, |url, name| {
            let ($source, lock) = ($open(url), NamedLock::new(&name).unwrap());
            let conn = &mut $get.await.unwrap();
            conn.with_named_lock(&name, AMPLE_TIME, async |_| DONE).await.unwrap();
            conn.try_with_named_lock(&name, async |_| DONE).await.unwrap().unwrap();
            conn.with_named_lock_transaction(&name, AMPLE_TIME, async |_| DONE).await.unwrap();
            assert!(!conn.keep_alive_while(NEVER, async |watch| watch.is_lost()).await);
            assert!(!conn.still_holds(&name).await.unwrap());
            lock.run(conn, async |_| DONE).await.unwrap();
            lock.run_within(conn, |conn| conn, async |_| DONE).await.unwrap();
            lock.try_run(conn, async |_| DONE).await.unwrap().unwrap();
            lock.run_transaction(conn, async |_| DONE).await.unwrap();
            assert!(lock.section(conn, async |_| ()).await.unwrap().error.is_none());
        });

        spawned_test!(jobs_and_fencing, |url, name| {
            let ($source, job) = ($open(url), SingletonJob::new(&name).unwrap());
            let (conn, key) = (&mut $get.await.unwrap(), |key| job.clone().once_for(key));
            assert_eq!(key(1).run(conn, async |_| DONE).await, Ok(JobOutcome::Ran(())));
            assert_eq!(key(2).run_with(conn, async |_, _| DONE).await, Ok(JobOutcome::Ran(())));
            assert_eq!(key(3).run_within(conn, |conn| conn, async |_| DONE).await, Ok(JobOutcome::Ran(())));
            assert_eq!(key(4).run_kept_alive(conn, async |_, _| DONE).await, Ok(JobOutcome::Ran(())));
            assert_eq!(job.status(conn).await.unwrap().unwrap().runs, 4);
            assert_eq!(read_ledger(conn).await.unwrap().len(), 5);
            assert!(job.given_up_keys(conn).await.unwrap().is_empty());
            assert_eq!(job.lock_name_on(conn).await.unwrap(), name);
            assert_eq!(job.remove_keys_older_than(conn, NEVER).await.unwrap(), 0);
            key(1).allow_repeat(conn).await.unwrap();
            key(5).make_due(conn).await.unwrap();
            server_time(conn).await.unwrap();

            let next_token = async |conn: &mut _| fence::next_token(conn, &name).await;
            let token = conn.with_named_lock(&name, AMPLE_TIME, next_token).await.unwrap();
            let check = async |conn: &mut _| fence::check(conn, &name, token).await;
            conn.with_named_lock_transaction(&name, AMPLE_TIME, check).await.unwrap();
        });

        spawned_test!(operator_functions, |url, name| {
            let ($source, lock) = ($open(url), NamedLock::new(&name).unwrap());
            let conn = &mut $get.await.unwrap();
            assert!(operator::is_free(conn, &name).await.unwrap());
            assert_eq!(operator::holder(conn, &name).await, Ok(None));
            assert_eq!(operator::holders(conn, &lock).await, Ok(Vec::new()));
            assert_eq!(operator::break_lock(conn, &name).await.unwrap(), None);
            assert!(!operator::kill_holder(conn, &name, 0.into()).await.unwrap());
            operator::server_report(conn).await.unwrap();
            // MariaDB can't list its locks without a plugin.
            let listed = operator::named_locks(conn).await;
            assert_matches!(listed, Ok(_) | Err(operator::OperatorError::ListUnavailable { .. }));
        });
    };
}

/// Calls the methods of the guard that `$acquire` returns, which holds the lock `$name`.
macro_rules! use_guard {
    ($acquire:expr, $name:ident) => {
        let mut guard = $acquire.await.unwrap();
        guard.transaction(async |_| DONE).await.unwrap();
        assert!(guard.still_holds().await.unwrap());
        let watched = guard.keep_alive(Duration::from_millis(100)).await.unwrap();
        kill(holder($name.as_str()).unwrap());
        watched.lost().await;
        assert!(watched.into_guard().await.release().await.is_err());
    };
}

/// Tests the methods that own a connection. The arguments are those of `borrowing_methods`.
macro_rules! owning_methods {
    ($open:expr, |$source:ident| $get:expr) => {
        spawned_test!(guards, |url, name| {
            let ($source, lock) = ($open(url), NamedLock::new(&name).unwrap());
            use_guard!(lock.acquire($get.await.unwrap()), name);
        });

        spawned_test!(elections, |url, name| {
            let $source = $open(url);
            let connect = move || {
                let $source = $source.clone();
                async move { $get.await }
            };
            let election = LeaderElection::new(&name, connect).unwrap();
            let leadership = election.campaign(AMPLE_TIME).await.unwrap();
            assert_eq!(election.leader().await.unwrap().unwrap().connection_id, leadership.connection_id());
            leadership.step_down_handle().request();
            leadership.stepped_down().await;
            leadership.resign().await.unwrap();
            assert!(election.lead(AMPLE_TIME, async |leadership| leadership.is_leader()).await.unwrap().value);
        });
    };
}

/// Tests the methods of a `NamedLockPool` around the pool that `$open` creates.
macro_rules! pool_methods {
    ($open:expr) => {
        spawned_test!(named_lock_pool, |url, name| {
            let (locks, lock) = (NamedLockPool::<_, Db>::new($open(url)), NamedLock::new(&name).unwrap());
            drop(ConnectionPool::<Db>::get(locks.pool()).await.unwrap());
            locks.with_named_lock(&name, AMPLE_TIME, async |_| DONE).await.unwrap();
            locks.try_with_named_lock(&name, async |_| DONE).await.unwrap().unwrap();
            locks.with_named_lock_transaction(&name, AMPLE_TIME, async |_| DONE).await.unwrap();
            locks.run(&lock, async |_| DONE).await.unwrap();
            locks.try_run(&lock, async |_| DONE).await.unwrap().unwrap();
            locks.run_transaction(&lock, async |_| DONE).await.unwrap();
            assert!(locks.section(&lock, async |_| ()).await.unwrap().error.is_none());
            use_guard!(locks.acquire(&lock), name);
        });
    };
}

mod on_a_plain_connection {
    use super::*;

    borrowing_methods!(String::from, |url| AsyncDbConnection::establish(&url));
    owning_methods!(String::from, |url| AsyncDbConnection::establish(&url));
}

mod on_bb8 {
    use super::*;

    borrowing_methods!(bb8_at, |pool| pool.get());
    owning_methods!(bb8_at, |pool| pool.get_owned());
    pool_methods!(bb8_at);
}

mod on_deadpool {
    use super::*;

    borrowing_methods!(deadpool_at, |pool| pool.get());
    owning_methods!(deadpool_at, |pool| pool.get());
    pool_methods!(deadpool_at);
}

mod on_mobc {
    use super::*;

    borrowing_methods!(mobc_at, |pool| pool.get());
}

#[tokio::test]
async fn the_futures_of_an_election_and_of_keep_alive_do_nothing_until_they_are_polled() {
    let name = unique_name("lazy");
    let connect_never = || -> std::future::Ready<QueryResult<AsyncDbConnection>> { panic!("the election connected") };
    let election = LeaderElection::new(&name, connect_never).unwrap();
    drop(election.campaign(AMPLE_TIME));
    drop(election.lead(AMPLE_TIME, async |_| ()));
    assert_free(&name);

    let guard = NamedLock::new(&name).unwrap().acquire(connect().await).await.unwrap();
    // Starting the pings would panic on this thread, which has no runtime.
    let keep_alive = std::thread::spawn(|| guard.keep_alive(AMPLE_TIME)).join().unwrap();
    keep_alive.await.unwrap().into_guard().await.release().await.unwrap();
}
