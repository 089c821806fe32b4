//! Counts the round trips of async calls, in the same way as [`round_trips`](crate::round_trips) does for blocking
//! calls.

use std::time::Duration;

use diesel::{QueryResult, sql_query};
use diesel_async::{AnsiTransactionManager, AsyncConnection, AsyncMysqlConnection, RunQueryDsl, TransactionManager};
use diesel_named_lock::nonblocking::{NamedLock, fence, job::SingletonJob};
use test_server::Server;

use crate::{
    figure::Figure,
    round_trips::{COUNTERS, NAME, job, sum},
};

static LOCK: NamedLock = NamedLock::from_static(NAME);

pub async fn measure(server: &Server) -> Vec<Figure> {
    let conn = &mut AsyncMysqlConnection::establish(&format!("{}?prefer_socket=false", server.tcp_url()))
        .await
        .expect("a connection");
    let draw = async |conn: &mut AsyncMysqlConnection| {
        LOCK.run(conn, async |conn| Ok(fence::next_token(conn, NAME).await?)).await
    };
    let token = draw(conn).await.expect("a token");
    AnsiTransactionManager::begin_transaction(conn).await.expect("BEGIN");
    let check = count_round_trips(conn, async |conn| Ok(fence::check(conn, NAME, token).await?)).await;
    AnsiTransactionManager::commit_transaction(conn).await.expect("COMMIT");
    let [often, warm] = [job("often").at_most_every(Duration::from_micros(1)), job("warm")].map(SingletonJob::from);
    let counts = [
        ("a section", count_round_trips(conn, async |conn| LOCK.run(conn, async |_| Ok(())).await).await),
        (
            "a locked transaction",
            count_round_trips(conn, async |conn| LOCK.run_transaction(conn, async |_| Ok(())).await).await,
        ),
        ("a section that draws a fencing token", count_round_trips(conn, draw).await),
        ("`fence::check`", check),
        (
            "a job with a ledger that runs",
            count_round_trips(conn, async |conn| often.run(conn, async |_| Ok(())).await).await,
        ),
        (
            "the same with `run_transaction`",
            count_round_trips(conn, async |conn| often.run_transaction(conn, async |_| Ok(())).await).await,
        ),
        ("a job that is not due", count_round_trips(conn, async |conn| warm.run(conn, async |_| Ok(())).await).await),
    ];
    counts.map(|(title, count)| Figure::new("Round trips, async", server, title, &[count.into()], "")).into()
}

async fn count_round_trips<T>(
    conn: &mut AsyncMysqlConnection,
    work: impl AsyncFn(&mut AsyncMysqlConnection) -> QueryResult<T>,
) -> u32 {
    let mut least = u32::MAX;
    for _ in 0..5 {
        let (first, second) = (statement_counts(conn).await, statement_counts(conn).await);
        work(conn).await.expect("a call");
        least = least.min(statement_counts(conn).await - second - (second - first));
    }
    least
}

async fn statement_counts(conn: &mut AsyncMysqlConnection) -> u32 {
    sum(sql_query(COUNTERS).load(conn).await.expect("counters"))
}
