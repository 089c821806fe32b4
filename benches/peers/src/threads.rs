//! Measures the throughput of many threads that compete for one lock, with a pooled connection per thread and with
//! `NamedLockPool`. This case is not pinned to a CPU.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::{Duration, Instant},
};

use diesel::{
    IntoSql, MysqlConnection, RunQueryDsl,
    r2d2::{ConnectionManager, Pool, PooledConnection},
    select,
    sql_types::Integer,
};
use diesel_named_lock::{NamedLockError, NamedLockExt, pool::NamedLockPool};
use test_server::{Product, Server};

use crate::{
    cpu::cpu_micros_of,
    figure::{Figure, compare},
    slow_network,
};

pub type Manager = ConnectionManager<MysqlConnection>;

const NAME: &str = "bench:threads";
pub const LOCK_TIMEOUT: Duration = Duration::from_mins(1);
const THREADS: u32 = 16;
pub const ROUNDS: usize = 15;
pub const ROUND: Duration = Duration::from_millis(250);

/// The row titles, in the order in which [`measure_rounds`] returns the values.
const VARIANTS: [&str; 3] =
    ["a pooled connection per thread", "`NamedLockPool`", "`NamedLockPool` with `group_confirmation`"];

pub fn measure() -> Vec<Figure> {
    let server = Server::start(Product::wanted()).expect("a private server");
    let tables = [
        ("16 threads, one lock, one `SELECT`", server.url().to_owned()),
        ("The same, 1 ms a round trip", slow_network::start_proxy(&server)),
    ];
    let rows = || VARIANTS.into_iter().zip(0..);
    tables
        .iter()
        .flat_map(|(table, url)| compare(table, &server, rows(), &measure_rounds(&server, url), "/s"))
        .collect()
}

fn measure_rounds(server: &Server, url: &str) -> Vec<Vec<f64>> {
    let plain_pool = pool(url, THREADS);
    let locks = NamedLockPool::new(pool(url, THREADS));
    let grouped = NamedLockPool::builder(pool(url, THREADS)).group_confirmation().build();
    let plain =
        || plain_pool.get().expect("a connection").with_named_lock(NAME, LOCK_TIMEOUT, work).expect("a section");
    let pooled = || locks.with_named_lock(NAME, LOCK_TIMEOUT, work).expect("a section");
    let group_confirmed = || grouped.with_named_lock(NAME, LOCK_TIMEOUT, work).expect("a section");
    assert_one_connection_for_all(&locks, server);

    let round = |_| {
        vec![
            run_threads(THREADS, ROUND, server, plain).per_second,
            run_threads(THREADS, ROUND, server, pooled).per_second,
            run_threads(THREADS, ROUND, server, group_confirmed).per_second,
        ]
    };
    (0..ROUNDS).map(round).collect()
}

pub fn pool(url: &str, size: u32) -> Pool<Manager> {
    Pool::builder().max_size(size).build(Manager::new(url)).expect("a pool")
}

pub fn work(conn: &mut PooledConnection<Manager>) -> Result<(), NamedLockError> {
    select(1.into_sql::<Integer>()).get_result::<i32>(conn)?;
    Ok(())
}

/// The combined result of all threads in [`run_threads`].
pub struct Throughput {
    pub per_second: f64,
    /// The CPU time of the client and the server per section, in microseconds.
    pub cpu_micros: f64,
}

pub fn run_threads(threads: u32, time: Duration, server: &Server, section: impl Fn() + Sync) -> Throughput {
    let used = || cpu_micros_of(std::process::id()) + cpu_micros_of(server.pid().expect("a private server"));
    let before = used();
    let start = Instant::now();
    let run = || {
        let mut sections = 0_u32;
        while start.elapsed() < time {
            section();
            sections += 1;
        }
        sections
    };
    let sections: u32 = thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(run)).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).sum()
    });
    let sections = f64::from(sections);
    Throughput { per_second: sections / start.elapsed().as_secs_f64(), cpu_micros: (used() - before) / sections }
}

/// Asserts that the threads use at most two connections at a time: one for the running section, and one for all the
/// waiters.
fn assert_one_connection_for_all(locks: &NamedLockPool<Manager>, server: &Server) {
    let most = AtomicU32::new(0);
    run_threads(THREADS, ROUND, server, || {
        let record_usage = |conn: &mut _| {
            let state = locks.pool().state();
            most.fetch_max(state.connections - state.idle_connections, Ordering::Relaxed);
            work(conn)
        };
        locks.with_named_lock(NAME, LOCK_TIMEOUT, record_usage).expect("a section");
    });
    let most = most.into_inner();
    assert!(most <= 2, "{most} connections in use for one lock");
}
