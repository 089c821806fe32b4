//! Counts the round trips of blocking calls on a warm connection. The numbers come from the server's counters of
//! executed and prepared statements.

use std::{assert_matches, fs, time::Duration};

use diesel::{MysqlConnection, QueryableByName, connection::SimpleConnection, prelude::*, sql_query, sql_types::Text};
use diesel_named_lock::{
    NamedLockError, NamedLockExt,
    fence::{self, FenceError, FencingToken},
    job::{JobError, JobOutcome, SingletonJob},
};
use test_server::{Product, Server};

use crate::{
    async_round_trips,
    figure::Figure,
    several::{all_of, run_empty_section},
    transaction,
};

pub const COUNTERS: &str = "SHOW SESSION STATUS WHERE Variable_name IN ('Questions', 'Com_stmt_prepare')";
pub const NAME: &str = "bench:round-trips";
const TIMEOUT: Duration = Duration::from_secs(10);
const HOUR: Duration = Duration::from_hours(1);

pub fn measure() -> Vec<Figure> {
    let server = Server::start(Product::wanted()).expect("a private server");
    let mut conn = MysqlConnection::establish(server.url()).expect("a connection");
    create_tables(&mut conn);
    run_often(&mut conn);

    let mut figures = Vec::new();
    let mut count = |title: &str, work: &dyn Fn(&mut MysqlConnection)| {
        let value = count_round_trips(&mut conn, work);
        figures.push(Figure::new("Round trips, blocking", &server, title, &[value], ""));
    };
    count("a section", &section);
    count("a section that returns `Err`", &|conn| not_found(conn));
    for (title, run) in transaction::VARIANTS {
        count(title, &|conn| run(conn, |_| Ok(())).expect("a transaction"));
    }
    count("a section that draws a fencing token", &|conn| _ = fenced(conn));
    run_job(&mut MysqlConnection::establish(server.url()).expect("a connection"), "warm");
    count("a job with a ledger that runs", &|conn| run_often(conn));
    count("the same with `run_transaction`", &|conn| {
        assert_eq!(often().run_transaction(conn, |_| QueryResult::Ok(())), Ok(JobOutcome::Ran(())));
    });
    count("a job's status", &|conn| assert!(job("warm").status(conn).expect("a status").is_some()));
    for number in [10, 100] {
        count(&format!("`all_of`, {number} names"), &|conn| run_empty_section(conn, &all_of(number)));
    }
    // Most hosts only poll a job, so measure that on a connection that has never acquired a lock.
    let polling = &mut MysqlConnection::establish(server.url()).expect("a connection");
    let not_due = count_round_trips(polling, &|conn| assert!(!run_job(conn, "warm")));
    figures.push(Figure::new("Round trips, blocking", &server, "a job that is not due", &[not_due], ""));
    let token = fenced(&mut conn);
    let check = |conn: &mut _| {
        QueryResult::Ok(count_round_trips(conn, &|conn| fence::check(conn, NAME, token).expect("a check")))
    };
    let check = conn.transaction(check).expect("a transaction");
    figures.push(Figure::new("Round trips, blocking", &server, "`fence::check`", &[check], ""));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    figures.extend(runtime.block_on(async_round_trips::measure(&server)));
    figures
}

fn create_tables(conn: &mut MysqlConnection) {
    let folders = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../migrations")).expect("the migrations");
    let mut files: Vec<_> = folders.map(|folder| folder.expect("a migration").path().join("up.sql")).collect();
    files.sort();
    for file in files {
        conn.batch_execute(&fs::read_to_string(file).expect("its SQL")).expect("a table");
    }
}

fn section(conn: &mut MysqlConnection) {
    conn.with_named_lock(NAME, TIMEOUT, |_| Ok::<_, NamedLockError>(())).expect("a section");
}

fn not_found(conn: &mut MysqlConnection) {
    assert_eq!(
        conn.with_named_lock(NAME, TIMEOUT, |_| QueryResult::<()>::Err(diesel::NotFound)),
        Err(diesel::NotFound)
    );
}

fn fenced(conn: &mut MysqlConnection) -> FencingToken {
    let draw = |conn: &mut _| fence::next_token(conn, NAME);
    conn.with_named_lock::<_, FenceError, _>(NAME, TIMEOUT, draw).expect("a token")
}

pub fn job(name: &str) -> SingletonJob {
    SingletonJob::new(format!("bench:job-{name}")).expect("a job").at_most_every(HOUR)
}

/// Runs the job if it is due, and returns whether it ran.
fn run_job(conn: &mut MysqlConnection, name: &str) -> bool {
    let outcome = job(name).run(conn, |_| Ok::<_, JobError>(())).expect("an outcome");
    matches!(outcome, JobOutcome::Ran(()))
}

fn often() -> SingletonJob {
    job("often").at_most_every(Duration::from_micros(1))
}

fn run_often(conn: &mut MysqlConnection) {
    let outcome = often().run(conn, |_| Ok::<_, JobError>(()));
    assert_matches!(outcome, Ok(JobOutcome::Ran(())));
}

/// Returns the fewest round trips that `work` needed in five calls. The minimum is used because the first call also
/// prepares statements. In addition, a call on a busy machine may need a separate statement to wait for the remainder
/// of a timeout.
fn count_round_trips(conn: &mut MysqlConnection, work: &dyn Fn(&mut MysqlConnection)) -> f64 {
    let count = |_| {
        let first = statement_counts(conn);
        let second = statement_counts(conn);
        work(conn);
        let counting = second - first;
        statement_counts(conn) - second - counting
    };
    (0..5).map(count).min().map_or(0.0, f64::from)
}

#[derive(QueryableByName)]
pub struct Counter {
    #[diesel(sql_type = Text, column_name = Value)]
    value: String,
}

fn statement_counts(conn: &mut MysqlConnection) -> u32 {
    sum(sql_query(COUNTERS).load(conn).expect("counters"))
}

pub fn sum(rows: Vec<Counter>) -> u32 {
    rows.iter().map(|row| row.value.parse::<u32>().expect("a number")).sum()
}
