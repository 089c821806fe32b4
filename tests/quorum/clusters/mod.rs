//! Tests quorums on real clusters: Galera on MariaDB, Group Replication on MySQL, and a primary with replicas on both.

mod galera;
mod group;
mod replicas;
mod special_servers;
mod switchover;

use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
    thread,
};

use diesel::{connection::SimpleConnection, prelude::*, r2d2::PooledConnection};
use diesel_named_lock::quorum::QuorumError;
use test_server::{Product, Server};
use testkit::{
    clusters::assert_both_grant,
    common::{Manager, number, unique_name, wait_until},
};

use crate::fixture::*;

const FENCES: &str = include_str!("../../../migrations/00000000000001-namedlock_create_named_lock_fences/up.sql");

type Conn = PooledConnection<Manager>;
type Outcome<T = ()> = Result<T, QuorumError>;

/// A cluster that several tests use, one at a time. Each test must leave the cluster as it found it. If a test panics,
/// the cluster is dropped, and the next test starts a new one.
struct SharedCluster<T> {
    cluster: Mutex<Option<T>>,
    start: fn() -> T,
}

impl<T> SharedCluster<T> {
    const fn new(start: fn() -> T) -> Self {
        Self { cluster: Mutex::new(None), start }
    }

    fn with(&self, test: impl FnOnce(&mut T)) {
        let mut shared = self.cluster.lock().unwrap_or_else(PoisonError::into_inner);
        let mut cluster = shared.take().unwrap_or_else(self.start);
        test(&mut cluster);
        *shared = Some(cluster);
    }
}

/// Builds a quorum that has its own pools and prefers to run closures on `node`.
fn quorum_with_home(servers: &[Server; 3], node: &str) -> TestQuorum {
    builder_for_urls(urls(servers)).answer_within(ANSWER_WITHIN).home(node).build().unwrap()
}

/// Creates a table on `writable`, waits until all servers have the table, and returns its name.
fn create_replicated_table(servers: &[Server; 3], writable: &Server) -> String {
    let table = unique_name("written");
    connect_to(writable).batch_execute(&format!("CREATE TABLE test.{table} (n INT PRIMARY KEY)")).unwrap();
    wait_for_table(servers, &table);
    table
}

fn wait_for_table(servers: &[Server; 3], table: &str) {
    for server in servers {
        let count_tables =
            format!("SELECT COUNT(*) AS number FROM information_schema.TABLES WHERE TABLE_NAME = '{table}'");
        let mut conn = connect_to(server);
        wait_until("the table to arrive", || number(&mut conn, &count_tables) == Some(1));
    }
}

fn write(conn: &mut Conn, table: &str, n: u32) -> QueryResult<()> {
    conn.batch_execute(&format!("INSERT INTO test.{table} VALUES ({n})"))
}

#[track_caller]
fn wait_for_rows(server: &Server, table: &str, rows: i64) {
    let (count, mut conn) = (format!("SELECT COUNT(*) AS number FROM test.{table}"), connect_to(server));
    wait_until(&format!("{rows} rows to arrive"), || number(&mut conn, &count) == Some(rows));
}

/// Asserts that two servers of the cluster grant the same named lock at once, but that two quorums exclude each other.
#[track_caller]
fn assert_only_quorum_lock_is_exclusive(servers: &[Server; 3]) {
    assert_both_grant(&mut connect_to(&servers[0]), &mut connect_to(&servers[1]));
    let (one, other, name) = (quorum_with_home(servers, "a"), quorum_with_home(servers, "b"), unique_name("excluded"));
    let section = one.run(&lock(&name), |_| other.try_run(&lock(&name), |_| Outcome::Ok(())));
    assert_eq!(section.unwrap(), None);
    assert_free(servers, &name);
    assert_eq!(other.try_run(&lock(&name), |_| Outcome::Ok(())).unwrap(), Some(()));
}

/// Increments a counter in a table from several threads, with one quorum for each entry of `homes`. Asserts that no
/// sections overlap and that no increment is lost. Each section runs `setup_sql` before it reads the counter.
#[track_caller]
fn assert_never_overlap(servers: &[Server; 3], homes: [&str; 3], setup_sql: &str) {
    const THREADS: u32 = 2;
    const ROUNDS: u32 = 5;

    let (name, table, inside) =
        (unique_name("contended"), create_replicated_table(servers, &servers[0]), AtomicU32::new(0));
    connect_to(&servers[0]).batch_execute(&format!("INSERT INTO test.{table} VALUES (0)")).unwrap();
    let add_one = |conn: &mut Conn| {
        assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two at once");
        conn.batch_execute(setup_sql)?;
        let read = number(conn, &format!("SELECT n AS number FROM test.{table}")).unwrap();
        conn.batch_execute(&format!("UPDATE test.{table} SET n = {}", read + 1))?;
        inside.fetch_sub(1, Ordering::SeqCst);
        Outcome::Ok(())
    };
    thread::scope(|scope| {
        for quorum in homes.map(|home| quorum_with_home(servers, home)) {
            for _ in 0..THREADS {
                let (quorum, name, add_one) = (quorum.clone(), &name, &add_one);
                scope.spawn(move || (0..ROUNDS).for_each(|_| quorum.run(&lock(name), add_one).expect("a section")));
            }
        }
    });
    let sum = i64::from(homes.len() as u32 * THREADS * ROUNDS);
    for server in servers {
        let (read, mut conn) = (format!("SELECT n AS number FROM test.{table}"), connect_to(server));
        wait_until("all that was written to arrive", || number(&mut conn, &read) == Some(sum));
    }
    assert_free(servers, &name);
}
