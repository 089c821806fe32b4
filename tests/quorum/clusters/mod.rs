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
    time::Duration,
};

use diesel::{
    connection::SimpleConnection,
    prelude::*,
    r2d2::{self, Builder, CustomizeConnection, PooledConnection},
};
use diesel_named_lock::quorum::QuorumError;
use test_server::{Product, Server};
use testkit::{
    backend::DbConnection,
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

/// Increments a column with a plain `SELECT` and `UPDATE`, which lose an update if the read is stale.
fn add_one(conn: &mut Conn, table: &str, column: &str) -> Outcome {
    let read = number(conn, &format!("SELECT {column} AS number FROM test.{table}")).unwrap();
    Ok(conn.batch_execute(&format!("UPDATE test.{table} SET {column} = {}", read + 1))?)
}

/// Keeps the first node from applying a commit, and asserts that no closure runs there until the node has caught up.
fn assert_no_closure_runs_on_a_lagging_node(servers: &[Server; 3]) {
    connect_to(&servers[1]).batch_execute("CREATE USER app; GRANT SELECT ON test.* TO app").unwrap();
    let table = create_replicated_table(servers, &servers[1]);
    let read = |conn: &mut Conn| Outcome::Ok(number(conn, &format!("SELECT COUNT(*) AS number FROM test.{table}")));
    let on_first = |pool: fn() -> Builder<Manager>| {
        let pools = urls(servers).map(|url| pool().build_unchecked(Manager::new(url.replacen("root", "app", 1))));
        builder_for_pools(&pools).answer_within(ANSWER_WITHIN).required_home("a").build().unwrap()
    };
    let (short, name) = (Duration::from_millis(200), unique_name("lagging"));
    let mut guard = on_first(pool_builder).acquire(&unheld_lock().timeout(short)).unwrap();
    let mut blocker = connect_to(&servers[0]);
    blocker.batch_execute("FLUSH TABLES WITH READ LOCK").unwrap();
    quorum_with_home(servers, "b").run(&lock(&name), |conn| Outcome::Ok(write(conn, &table, 1)?)).unwrap();
    assert_free(servers, &name);

    thread::scope(|scope| {
        let pools: [fn() -> Builder<Manager>; 5] = [
            pool_builder,
            || pool_builder().max_size(1),
            || with_setup("SET autocommit = 0"),
            || with_setup("SET completion_type = CHAIN; COMMIT"),
            || {
                with_setup(
                    "SET /*M! wsrep_dirty_reads = ON, */ /*!80014 group_replication_consistency = 'BEFORE', */ @a = 1",
                )
            },
        ];
        let patient = pools.map(|pool| scope.spawn(move || on_first(pool).run(&unheld_lock(), read)));
        let refused = [
            scope.spawn(|| on_first(pool_builder).run(&lock(&name).timeout(short), read).unwrap_err()),
            scope.spawn(|| guard.with_conn(read).unwrap_err()),
        ];
        let elsewhere = quorum_of(servers).run(&unheld_lock().timeout(short), read);
        assert_eq!(elsewhere.expect("another node is the home"), Some(1));
        for refused in refused {
            assert_no_home(&refused.join().unwrap(), "has not caught up");
        }
        assert_free(servers, &name);

        drop(blocker);
        for section in patient {
            assert_eq!(section.join().unwrap().unwrap(), Some(1));
        }
    });
    assert_eq!(guard.with_conn(read).unwrap().unwrap(), Some(1));
    guard.release().unwrap();
}

/// Returns the builder of a pool whose sessions begin with `sql`.
fn with_setup(sql: &'static str) -> Builder<Manager> {
    #[derive(Debug)]
    struct Setup(&'static str);

    impl CustomizeConnection<DbConnection, r2d2::Error> for Setup {
        fn on_acquire(&self, conn: &mut DbConnection) -> Result<(), r2d2::Error> {
            conn.batch_execute(self.0).map_err(r2d2::Error::QueryError)
        }
    }
    pool_builder().connection_customizer(Box::new(Setup(sql)))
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
/// sections overlap and that no increment is lost.
#[track_caller]
fn assert_never_overlap(servers: &[Server; 3], homes: [&str; 3]) {
    const THREADS: u32 = 2;
    const ROUNDS: u32 = 5;

    let (name, table, inside) =
        (unique_name("contended"), create_replicated_table(servers, &servers[0]), AtomicU32::new(0));
    connect_to(&servers[0]).batch_execute(&format!("INSERT INTO test.{table} VALUES (0)")).unwrap();
    let add_one_alone = |conn: &mut Conn| {
        assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two at once");
        add_one(conn, &table, "n")?;
        inside.fetch_sub(1, Ordering::SeqCst);
        Outcome::Ok(())
    };
    thread::scope(|scope| {
        for quorum in homes.map(|home| quorum_with_home(servers, home)) {
            for _ in 0..THREADS {
                let (quorum, name, add_one) = (quorum.clone(), &name, &add_one_alone);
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
