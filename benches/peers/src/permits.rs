//! Measures `Permits` and `SharedLock` under contention, and compares `Permits` with two semaphores that are built on
//! tables. This case is not pinned to a CPU.

use std::{
    ops::Range,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use diesel::{
    Connection, MysqlConnection, RunQueryDsl, connection::SimpleConnection, dsl::sql, prelude::*, select, sql_query,
    sql_types::Integer,
};
use diesel_named_lock::{
    NamedLockError,
    permits::{Permits, SharedLock},
};
use test_server::{Product, Server};

use crate::figure::Figure;

const SESSIONS: usize = 100;
const PERMITS: u32 = 3;
const WORK: Duration = Duration::from_millis(5);
const TIME: Duration = Duration::from_secs(3);
const LOCK_TIMEOUT: Duration = Duration::from_mins(1);
/// How long the table-based semaphores sleep between attempts. They must poll, because nothing notifies them of a free
/// permit.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

type Section = fn(&mut MysqlConnection);

pub fn measure() -> Vec<Figure> {
    let server = Server::start(Product::wanted()).expect("a private server");
    prepare(&server);
    let permits = [
        ("`Permits`", permit as Section),
        ("a counter, `FOR UPDATE`", counter_semaphore),
        ("rows, `SKIP LOCKED`", row_semaphore),
    ];
    let runs = |sections: &[Section]| [(); 3].map(|()| Run::of(&server, sections));
    let rows = |table, title: &str, runs: &[Run; 3], sessions: Range<usize>| {
        let throughput = runs.each_ref().map(|run| run.per_second(sessions.clone()));
        let wait = runs.each_ref().map(|run| run.p99_millis(sessions.clone()));
        [
            Figure::new(table, &server, title, &throughput, "/s"),
            Figure::new(table, &server, format!("{title}: p99 wait"), &wait, "ms"),
        ]
    };
    let permits = permits.map(|(title, section)| {
        rows("100 sessions, 3 permits, 5 ms of work", title, &runs(&[section; SESSIONS]), 0..SESSIONS)
    });
    let mixed = runs(&[&[shared as Section; 16][..], &[exclusive as Section; 2]].concat());
    let kinds = [("16 readers", 0..16), ("2 writers", 16..18)].map(|(title, sessions)| {
        rows("Readers and writers on one `SharedLock`, 5 ms of work", title, &mixed, sessions)
    });
    permits.into_iter().chain(kinds).flatten().collect()
}

fn prepare(server: &Server) {
    let mut conn = MysqlConnection::establish(server.url()).expect("a connection");
    let rows: Vec<_> = (1..=PERMITS).map(|number| format!("({number})")).collect();
    let tables = [
        "CREATE TABLE permits_held (held INT NOT NULL) ENGINE = InnoDB".to_owned(),
        "INSERT INTO permits_held VALUES (0)".to_owned(),
        "CREATE TABLE permit_rows (id INT PRIMARY KEY) ENGINE = InnoDB".to_owned(),
        format!("INSERT INTO permit_rows VALUES {}", rows.join(", ")),
    ];
    for table in tables {
        sql_query(table).execute(&mut conn).expect("a table");
    }
}

fn permit(conn: &mut MysqlConnection) {
    static PERMITS_OF_BENCH: Permits = Permits::from_static("bench", PERMITS);
    locked(conn, PERMITS_OF_BENCH.permit());
}

fn shared(conn: &mut MysqlConnection) {
    locked(conn, SharedLock::from_static("bench").shared());
}

fn exclusive(conn: &mut MysqlConnection) {
    locked(conn, SharedLock::from_static("bench").exclusive());
}

fn locked(conn: &mut MysqlConnection, lock: diesel_named_lock::NamedLock) {
    let section = lock.timeout(LOCK_TIMEOUT).run(conn, |_| {
        work();
        Ok::<_, NamedLockError>(())
    });
    section.expect("a section");
}

thread_local! {
    static WORK_STARTED_AT: std::cell::Cell<Option<Instant>> = const { std::cell::Cell::new(None) };
}

fn work() {
    WORK_STARTED_AT.set(Some(Instant::now()));
    thread::sleep(WORK);
}

fn counter_semaphore(conn: &mut MysqlConnection) {
    let acquire = |conn: &mut MysqlConnection| {
        conn.transaction(|conn| {
            let held: i32 = select(sql::<Integer>("(SELECT held FROM permits_held FOR UPDATE)")).get_result(conn)?;
            if held < PERMITS as i32 {
                sql_query("UPDATE permits_held SET held = held + 1").execute(conn)?;
            }
            QueryResult::Ok(held < PERMITS as i32)
        })
    };
    while !acquire(conn).expect("a response") {
        thread::sleep(POLL_INTERVAL);
    }
    work();
    sql_query("UPDATE permits_held SET held = held - 1").execute(conn).expect("a release");
}

/// Uses one table row per permit. A transaction holds a permit by locking a row until it commits.
fn row_semaphore(conn: &mut MysqlConnection) {
    loop {
        conn.batch_execute("BEGIN").expect("a transaction");
        let locked =
            sql_query("SELECT id FROM permit_rows LIMIT 1 FOR UPDATE SKIP LOCKED").execute(conn).expect("rows");
        if locked > 0 {
            work();
        }
        conn.batch_execute("COMMIT").expect("a commit");
        if locked > 0 {
            return;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// The measurements from one period in which all sessions ran concurrently.
struct Run {
    /// One list per session, with the waiting time of each of that session's sections.
    waits: Vec<Vec<Duration>>,
    took: Duration,
}

impl Run {
    fn of(server: &Server, sections: &[Section]) -> Self {
        let is_over = AtomicBool::new(false);
        let mut conns: Vec<_> =
            sections.iter().map(|_| MysqlConnection::establish(server.url()).expect("a connection")).collect();
        let start = Instant::now();
        let session = |section: Section, conn: &mut MysqlConnection| {
            let mut waits = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                let requested_at = Instant::now();
                section(conn);
                waits.push(WORK_STARTED_AT.take().expect("the work") - requested_at);
            }
            waits
        };
        let session = &session;
        let waits = thread::scope(|scope| {
            let threads: Vec<_> = sections
                .iter()
                .zip(&mut conns)
                .map(|(&section, conn)| scope.spawn(move || session(section, conn)))
                .collect();
            thread::sleep(TIME);
            is_over.store(true, Ordering::Relaxed);
            threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
        });
        Self { waits, took: start.elapsed() }
    }

    fn per_second(&self, sessions: Range<usize>) -> f64 {
        self.waits[sessions].iter().map(Vec::len).sum::<usize>() as f64 / self.took.as_secs_f64()
    }

    fn p99_millis(&self, sessions: Range<usize>) -> f64 {
        let mut waits = self.waits[sessions].concat();
        waits.sort_unstable();
        waits[(waits.len() - 1) * 99 / 100].as_secs_f64() * 1e3
    }
}
