//! Tests that a section replaces a dead pooled connection without returning an error to its caller.

use std::{assert_matches, thread, time::Instant};

use diesel::{
    RunQueryDsl,
    connection::SimpleConnection,
    r2d2::{CustomizeConnection, Pool},
    sql_query,
};
use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};
use log::Level;

use testkit::{backend::DbConnection, common::*, logged::logged};

use crate::fixture::*;

const SIZE: u32 = 4;

/// Returns a pool and the ids of its connections. All connections are idle, and the pool doesn't ping them at checkout.
fn pool_of_idle_connections() -> (Locks, Vec<u64>) {
    let builder = Pool::builder().max_size(SIZE).test_on_check_out(false).connection_timeout(AMPLE_TIME);
    let pool = builder.build(Manager::new(server().url())).unwrap();
    let mut conns: Vec<_> = (0..SIZE).map(|_| pool.get().unwrap()).collect();
    let ids = conns.iter_mut().map(id).collect();
    drop(conns);
    (NamedLockPool::new(pool), ids)
}

#[test]
fn connections_whose_sessions_were_killed_are_replaced() {
    let (locks, ids) = pool_of_idle_connections();
    let name = lock_name("stale");
    ids.iter().for_each(|&id| kill(id));
    wait_until("the killed sessions to be gone", || ids.iter().all(|&id| !is_alive(id)));
    for _ in 0..SIZE {
        let session = locks.with_named_lock(&name, AMPLE_TIME, |conn| Outcome::Ok(id(conn))).unwrap();
        assert!(!ids.contains(&session));
    }
    assert_free(name.as_str());
}

#[test]
fn connections_that_were_idle_for_too_long_are_replaced() {
    let (locks, _) = pool_of_idle_connections();
    let name = lock_name("idle");
    let mut conns: Vec<_> = (0..SIZE).map(|_| locks.pool().get().unwrap()).collect();
    let ids: Vec<_> = conns
        .iter_mut()
        .map(|conn| {
            // Read the id before shortening `wait_timeout`. On a busy machine, the session could time out before a
            // later query.
            let own = id(conn);
            sql_query("SET SESSION wait_timeout = 1").execute(conn).unwrap();
            own
        })
        .collect();
    drop(conns);
    wait_until("the server to end the idle sessions", || ids.iter().all(|&id| !is_alive(id)));
    assert_eq!(locks.try_with_named_lock(&name, |_| Outcome::Ok("in")).unwrap(), Some("in"));
}

#[test]
fn if_no_connection_can_be_opened_the_section_fails_at_its_own_timeout() {
    let server = test_server::Server::start(server().product()).unwrap();
    let builder = Pool::builder().max_size(2).test_on_check_out(false).connection_timeout(AMPLE_TIME);
    let locks = NamedLockPool::new(builder.build(Manager::new(server.url())).unwrap());
    let name = lock_name("down");
    locks.with_named_lock(&name, AMPLE_TIME, |_| Outcome::Ok(())).unwrap();
    drop(server);
    // The timeout is long enough to try each dead connection first, even on a busy machine.
    let (start, timeout) = (Instant::now(), AMPLE_TIME / 2);
    let outcome: Outcome<()> = locks.with_named_lock(&name, timeout, |_| unreachable!("no server"));
    match outcome {
        Err(NamedLockError::NoConnection { waited, in_queue, .. }) => assert!(waited > in_queue, "{waited:?}"),
        other => panic!("{other:?}"),
    }
    let waited = start.elapsed();
    assert!(waited >= timeout && waited < AMPLE_TIME, "{waited:?}, and the pool's own timeout is {AMPLE_TIME:?}");
}

#[derive(Debug)]
struct KillsEachSession;

impl CustomizeConnection<DbConnection, diesel::r2d2::Error> for KillsEachSession {
    fn on_acquire(&self, conn: &mut DbConnection) -> Result<(), diesel::r2d2::Error> {
        let own = id(conn);
        kill(own);
        wait_until("the killed session to be gone", || !is_alive(own));
        Ok(())
    }
}

#[test]
fn if_every_connection_is_dead_a_section_tries_the_pool_size_plus_one_and_logs_each() {
    let builder =
        Pool::builder().max_size(2).test_on_check_out(false).connection_customizer(Box::new(KillsEachSession));
    let locks = NamedLockPool::new(builder.connection_timeout(PATIENCE).build_unchecked(Manager::new(server().url())));
    let entries = logged(|| {
        let outcome = locks.with_named_lock(lock_name("all_dead"), PATIENCE, |_| Outcome::Ok(()));
        assert_matches!(outcome, Err(NamedLockError::Broken { .. }));
    });
    assert_eq!(entries.iter().filter(|entry| entry.level == Level::Warn).count(), 3);
}

/// One thread waits on the server, and two others are queued behind it. The test kills the first thread's session. That
/// thread must wait again on a new session, and all three threads must get the lock.
#[test]
fn a_session_that_is_killed_while_it_waits_is_replaced() {
    // The pool uses its own database, so that the process list can distinguish its sessions from those of other tests.
    let (name, database) = (lock_name("waiter_killed"), unique_name("waiter_killed"));
    connect().batch_execute(&format!("CREATE DATABASE {database}")).unwrap();
    let customizer = Box::new(UsesDatabase(database.clone()));
    let builder = Pool::builder().max_size(2).connection_customizer(customizer).connection_timeout(AMPLE_TIME);
    let locks = NamedLockPool::new(builder.build(Manager::new(server().url())).unwrap());
    let lock = NamedLock::new(&name).unwrap().timeout(PATIENCE);
    let elsewhere = hold_elsewhere(name.as_str());
    let waiting_session = || {
        let condition = format!("STATE = 'User lock' AND DB = '{database}'");
        let query = format!("SELECT CAST(MAX(ID) AS SIGNED) AS number FROM {} WHERE {condition}", process_list());
        number(&mut connect(), &query)
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..3).map(|_| scope.spawn(|| locks.section(&lock, |_| ()))).collect();
        wait_until_queued(&locks, &name, 2);
        let queued_at = Instant::now();
        let waiting = wait_for_some("the session to wait", waiting_session);
        kill(waiting as u64);
        wait_until("another session to wait in its place", || waiting_session().is_some_and(|id| id != waiting));
        let min_wait = queued_at.elapsed();
        drop(elsewhere);
        for thread in threads {
            let section = thread.join().unwrap().unwrap();
            assert!(section.error.is_none(), "{:?}", section.error);
            assert!(section.waited >= min_wait, "{:?} of {min_wait:?}", section.waited);
        }
    });
    assert_free(name.as_str());
    connect().batch_execute(&format!("DROP DATABASE {database}")).unwrap();
}

#[derive(Debug)]
struct UsesDatabase(String);

impl CustomizeConnection<DbConnection, diesel::r2d2::Error> for UsesDatabase {
    fn on_acquire(&self, conn: &mut DbConnection) -> Result<(), diesel::r2d2::Error> {
        conn.batch_execute(&format!("USE {}", self.0)).map_err(diesel::r2d2::Error::QueryError)
    }
}
