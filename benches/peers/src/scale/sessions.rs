//! Measures the server's cost per section while many sessions wait for one lock.

use std::{
    thread,
    time::{Duration, Instant},
};

use diesel::{MysqlConnection, dsl::sql, prelude::*, select, sql_types::BigInt};
use diesel_async::{AsyncConnection, AsyncMysqlConnection};
use diesel_named_lock::{NamedLockError, NamedLockExt, nonblocking};
use test_server::{Product, Server};
use tokio::{runtime, task::JoinSet};

use super::{ROUNDS, TABLE};
use crate::{cpu::cpu_micros_of, figure::Figure};

const SIZES: [u32; 2] = [10, 1000];
const NAME: &str = "bench:sessions";
const LOCK_TIMEOUT: Duration = Duration::from_mins(5);
/// The number of sections in one round, divided equally among the sessions.
const TOTAL_SECTIONS: u32 = 4000;

pub fn measure() -> Vec<Figure> {
    let many = ["--max-connections=2100", "--open-files-limit=8192"].map(String::from);
    let server = Server::start_with(Product::wanted(), &many)
        .expect("a private server; its connections need many open files: `ulimit -n 8192`");
    let figure = |size| {
        let rounds = [(); ROUNDS].map(|()| cpu_micros_per_section(&server, size));
        Figure::new(TABLE, &server, format!("section, {size} sessions waiting (server's CPU only)"), &rounds, "µs")
    };
    SIZES.map(figure).into()
}

/// Returns the server's CPU time per section with `size` competing sessions. The measurement starts once all sessions
/// are waiting. Each session then acquires the lock repeatedly until it has run its share of the sections.
fn cpu_micros_per_section(server: &Server, size: u32) -> f64 {
    let pid = server.pid().expect("a private server");
    let mut holder = MysqlConnection::establish(server.url()).expect("a connection");
    let socket = server.url().rsplit('=').next().expect("the socket's path");
    let url = format!("mysql://root@localhost?socket={socket}");
    let hold = |holder: &mut MysqlConnection| {
        let waiters = thread::spawn(move || run_waiters(&url, size));
        wait_until_all_wait(holder, size);
        Ok::<_, NamedLockError>((waiters, cpu_micros_of(pid)))
    };
    let (waiters, before) = holder.with_named_lock(NAME, LOCK_TIMEOUT, hold).expect("a section");
    waiters.join().expect("all to have their turns");
    (cpu_micros_of(pid) - before) / f64::from(TOTAL_SECTIONS)
}

fn run_waiters(url: &str, size: u32) {
    let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut waiters = JoinSet::new();
        for _ in 0..size {
            let mut conn = AsyncMysqlConnection::establish(url).await.expect("a connection");
            waiters.spawn(async move {
                for _ in 0..TOTAL_SECTIONS / size {
                    let work = async |_: &mut _| Ok::<_, NamedLockError>(());
                    let section = nonblocking::NamedLockExt::with_named_lock(&mut conn, NAME, LOCK_TIMEOUT, work);
                    section.await.expect("a section");
                }
                // Keep the connection open until all tasks have finished, because closing it would also use the
                // server's CPU time.
                conn
            });
        }
        let _connections = waiters.join_all().await;
    });
}

fn wait_until_all_wait(conn: &mut MysqlConnection, size: u32) {
    let waiting = "(SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE STATE = 'User lock')";
    let start = Instant::now();
    while select(sql::<BigInt>(waiting)).get_result(conn) != Ok(i64::from(size)) {
        assert!(start.elapsed() < LOCK_TIMEOUT, "{size} sessions don't all wait");
        thread::sleep(Duration::from_millis(20));
    }
}
