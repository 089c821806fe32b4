//! The async implementations of an uncontended section. Each has its own warm diesel-async connection and a
//! single-threaded runtime.

use std::time::{Duration, Instant};

use diesel::{
    QueryableByName, select, sql_query,
    sql_types::{Integer, Nullable, Text},
};
use diesel_async::{AsyncConnection, AsyncMysqlConnection, RunQueryDsl};
use diesel_named_lock::{NamedLockError, nonblocking::NamedLockExt};
use tokio::runtime::{self, Runtime};

use crate::contenders::{
    Contender,
    sql::{get_lock, release_lock},
};

const NAME: &str = "bench:nonblocking";
const TIMEOUT: i32 = 10;

pub fn all(socket: &str) -> [Contender; 3] {
    [with_named_lock(socket), typed(socket), by_hand(socket)]
}

fn contender(
    title: &'static str,
    socket: &str,
    section: impl AsyncFn(&mut AsyncMysqlConnection) + 'static,
) -> Contender {
    let (runtime, mut conn) = connect(socket);
    let sections = move |count| {
        runtime.block_on(async {
            let start = Instant::now();
            for _ in 0..count {
                section(&mut conn).await;
            }
            start.elapsed()
        })
    };
    Contender { title, batch: 25, sections: Box::new(sections) }
}

fn connect(socket: &str) -> (Runtime, AsyncMysqlConnection) {
    let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let url = format!("mysql://root@localhost?socket={socket}");
    let conn = runtime.block_on(AsyncMysqlConnection::establish(&url)).expect("a connection");
    (runtime, conn)
}

fn with_named_lock(socket: &str) -> Contender {
    contender("async: with_named_lock", socket, async |conn| {
        let timeout = Duration::from_secs(10);
        conn.with_named_lock(NAME, timeout, async |_| Ok::<_, NamedLockError>(())).await.expect("a section");
    })
}

fn typed(socket: &str) -> Contender {
    contender("async: Diesel's typed queries, bare", socket, async |conn| {
        assert_eq!(select(get_lock(NAME, TIMEOUT)).get_result(conn).await, Ok(Some(1)));
        assert_eq!(select(release_lock(NAME)).get_result(conn).await, Ok(Some(1)));
    })
}

#[derive(QueryableByName)]
struct Response {
    #[diesel(sql_type = Nullable<Integer>)]
    response: Option<i32>,
}

fn by_hand(socket: &str) -> Contender {
    contender("async: sql_query by hand", socket, async |conn| {
        let acquire = sql_query("SELECT GET_LOCK(?, ?) AS response").bind::<Text, _>(NAME).bind::<Integer, _>(TIMEOUT);
        assert_eq!(acquire.get_result::<Response>(conn).await.expect("a response").response, Some(1));
        let release = sql_query("SELECT RELEASE_LOCK(?) AS response").bind::<Text, _>(NAME);
        assert_eq!(release.get_result::<Response>(conn).await.expect("a response").response, Some(1));
    })
}
