//! The blocking implementations of an uncontended section that the benchmarks compare. Each has its own warm
//! connection.

use std::time::{Duration, Instant};

use diesel::{
    MysqlConnection, QueryableByName,
    prelude::*,
    select, sql_query,
    sql_types::{Integer, Nullable, Text},
};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};

use crate::c_client::{self, Parameter};

pub mod sql {
    use diesel::{declare_sql_function, sql_types::*};

    #[declare_sql_function]
    extern "SQL" {
        fn get_lock(name: Text, seconds: Integer) -> Nullable<Integer>;
        fn release_lock(name: Text) -> Nullable<Integer>;
    }
}

pub const NAME: &str = "bench:section";
pub const TIMEOUT: i32 = 10;
static SECONDS: u32 = TIMEOUT.unsigned_abs();

/// One implementation of a section, which becomes one row of a table.
pub struct Contender {
    pub title: &'static str,
    /// The number of sections in one measurement. A batch should take about a millisecond, so that other processes
    /// seldom interrupt it.
    pub batch: u64,
    /// Runs the given number of sections, and returns how long they took.
    pub sections: Box<dyn FnMut(u64) -> Duration>,
}

impl Contender {
    pub fn new(title: &'static str, mut section: impl FnMut() + 'static) -> Self {
        let sections = move |count| {
            let start = Instant::now();
            for _ in 0..count {
                section();
            }
            start.elapsed()
        };
        Self { title, batch: 25, sections: Box::new(sections) }
    }
}

/// Returns the contenders. The first one is the baseline for the ratios.
pub fn all(url: &str) -> [Contender; 5] {
    [typed(url), with_named_lock(url), reused_named_lock(url), c_client(url), by_hand(url)]
}

fn with_named_lock(url: &str) -> Contender {
    let mut conn = connect(url);
    Contender::new("with_named_lock", move || {
        conn.with_named_lock(NAME, seconds(TIMEOUT), |_| Ok::<_, NamedLockError>(())).unwrap();
    })
}

fn reused_named_lock(url: &str) -> Contender {
    let mut conn = connect(url);
    let lock = NamedLock::new(NAME).unwrap().timeout(seconds(TIMEOUT));
    Contender::new("NamedLock::run, reused", move || {
        lock.run(&mut conn, |_| Ok::<_, NamedLockError>(())).unwrap();
    })
}

#[derive(QueryableByName)]
struct Response {
    #[diesel(sql_type = Nullable<Integer>)]
    response: Option<i32>,
}

/// Uses `sql_query` as an application would, and checks the results of both the acquire and the release.
fn by_hand(url: &str) -> Contender {
    let mut conn = connect(url);
    Contender::new("sql_query by hand", move || {
        let acquired: Response = sql_query("SELECT GET_LOCK(?, ?) AS response")
            .bind::<Text, _>(NAME)
            .bind::<Integer, _>(TIMEOUT)
            .get_result(&mut conn)
            .unwrap();
        assert_eq!(acquired.response, Some(1));
        let released: Response =
            sql_query("SELECT RELEASE_LOCK(?) AS response").bind::<Text, _>(NAME).get_result(&mut conn).unwrap();
        assert_eq!(released.response, Some(1));
    })
}

/// Measures the lowest cost that any client can achieve. This contender omits all the checks that make a section safe.
fn c_client(url: &str) -> Contender {
    let conn = c_client::Connection::establish(url);
    let mut acquire = conn.prepare(c"SELECT GET_LOCK(?, ?)", &[Parameter::Text(NAME), Parameter::Seconds(&SECONDS)]);
    let mut release = conn.prepare(c"SELECT RELEASE_LOCK(?)", &[Parameter::Text(NAME)]);
    Contender::new("C client, bare", move || {
        assert_eq!(acquire.query(), [Some(1)]);
        assert_eq!(release.query(), [Some(1)]);
    })
}

/// Measures the lowest cost that is possible with Diesel. This contender uses typed queries, which Diesel caches, and
/// omits all the checks that make a section safe.
fn typed(url: &str) -> Contender {
    let mut conn = connect(url);
    Contender::new("Diesel's typed queries, bare", move || {
        assert_eq!(select(sql::get_lock(NAME, TIMEOUT)).get_result(&mut conn), Ok(Some(1)));
        assert_eq!(select(sql::release_lock(NAME)).get_result(&mut conn), Ok(Some(1)));
    })
}

fn connect(url: &str) -> MysqlConnection {
    MysqlConnection::establish(url).unwrap()
}

pub fn seconds(seconds: i32) -> Duration {
    Duration::from_secs(seconds.unsigned_abs().into())
}
