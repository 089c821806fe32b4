//! Measures whether the monitor and the listing of one job depend on the size of the ledger.

use std::time::{Duration, Instant};

use diesel::{Connection, MysqlConnection, connection::SimpleConnection};
use diesel_named_lock::{
    job::{JobError, LedgerCursor, SingletonJob, read_ledger_page},
    migration::{MIGRATIONS, MigrationExt},
};
use test_server::{Product, Server};

use crate::{
    figure::{Figure, compare},
    threads::LOCK_TIMEOUT,
};

const ROUNDS: usize = 21;

/// The title of each row, its number of keys as a power of ten, and whether its ledger has the index.
const ROWS: [(&str, u32, bool); 4] = [
    ("10 keys that succeeded", 1, true),
    ("100,000 keys", 5, true),
    ("1,000,000 keys", 6, true),
    ("1,000,000 keys, without the index", 6, false),
];

type Read = fn(&mut MysqlConnection);

const TABLES: [(&str, Read); 2] = [
    ("Monitoring a job with many keys", |conn| {
        assert_eq!(job("large").alarms(conn, Duration::from_hours(1)).expect("alarms").len(), 1);
    }),
    ("Listing a job beside one with many keys", |conn| {
        assert_eq!(read_ledger_page(conn, &mut LedgerCursor::one_job("small")).expect("a page").len(), 3);
    }),
];

pub fn measure() -> Vec<Figure> {
    let server = Server::start(Product::wanted()).expect("a server");
    let mut ledgers = ROWS.map(|(_, power, has_index)| ledger(&server, power, has_index));
    let measure_table = |(title, read): (&'static str, Read)| {
        let milliseconds = |conn: &mut MysqlConnection| {
            // The scan of the previous row has emptied the processor's caches, so time only a second call.
            read(conn);
            let start = Instant::now();
            read(conn);
            start.elapsed().as_secs_f64() * 1e3
        };
        let rounds: Vec<_> = (0..ROUNDS).map(|_| ledgers.iter_mut().map(milliseconds).collect()).collect();
        compare(title, &server, ROWS.iter().map(|(row, ..)| *row).zip(0..), &rounds, "ms")
    };
    TABLES.into_iter().flat_map(measure_table).collect()
}

fn job(name: &str) -> SingletonJob {
    SingletonJob::new(name).expect("a name")
}

/// Connects to a new database in which the jobs `small` and `large` each have one key that succeeded and one that was
/// given up. `large` has 10^`power` more keys that succeeded.
fn ledger(server: &Server, power: u32, has_index: bool) -> MysqlConnection {
    let mut conn = MysqlConnection::establish(server.url()).expect("a connection");
    let database = format!("ledger_{power}_{has_index}");
    conn.batch_execute(&format!("CREATE DATABASE {database}; USE {database}")).expect("a database");
    conn.run_pending_migrations_locked(MIGRATIONS, LOCK_TIMEOUT).expect("the tables");
    if !has_index {
        conn.batch_execute("ALTER TABLE named_lock_ledger DROP INDEX unsuccessful_runs").expect("no index");
    }
    for job in ["small", "large"].map(job) {
        let failure = JobError::from(diesel::result::Error::NotFound);
        job.clone()
            .once_for("failed")
            .max_attempts(1)
            .run(&mut conn, |_| Err::<(), _>(failure))
            .expect_err("a failure");
        let _ = job.once_for("first").run(&mut conn, |_| Ok::<_, JobError>(())).expect("a run");
    }
    let digits: Vec<_> = (0..power).map(|place| format!("d{place}.digit")).collect();
    let tables: String = (0..power).map(|place| format!(", digits AS d{place}")).collect();
    let columns = "runs, started_at, counts_from, ended_at, host, process_id, connection_id";
    conn.batch_execute(&format!(
        "CREATE TABLE digits (digit INT); INSERT INTO digits VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9);
         INSERT INTO named_lock_ledger (job, job_key, {columns}) SELECT job, CONCAT({}), {columns}
         FROM named_lock_ledger{tables} WHERE job = 'large' AND job_key = 'first' ORDER BY 2",
        digits.join(", ")
    ))
    .expect("the keys");
    conn
}
