//! The one query for which the library has no function.

use std::time::Duration;

use diesel::{
    QueryResult,
    dsl::sql,
    sql_types::{BigInt, Unsigned},
};
use diesel_async::{AsyncMysqlConnection, RunQueryDsl};

/// Returns the session's idle limit. The server's setting may be shorter than `--idle-limit`.
pub async fn wait_timeout(conn: &mut AsyncMysqlConnection) -> QueryResult<Duration> {
    sql::<Unsigned<BigInt>>("SELECT @@SESSION.wait_timeout LIMIT 1").get_result(conn).await.map(Duration::from_secs)
}
