//! Counts a session's round trips, using the server's own status counters.

use diesel::{connection::LoadConnection, prelude::*, sql_query, sql_types::Text};

use crate::{backend::Db, common::*};

#[derive(QueryableByName)]
struct Counter {
    #[diesel(sql_type = Text, column_name = Value)]
    value: String,
}

/// Returns how many statements the session has executed, and how many it has prepared. Each execution and each
/// preparation is one round trip.
pub fn statement_counts<C: LoadConnection<Backend = Db>>(conn: &mut C) -> (i64, i64) {
    (session_status(conn, "Questions"), session_status(conn, "Com_stmt_prepare"))
}

pub fn session_status<C: LoadConnection<Backend = Db>>(conn: &mut C, name: &str) -> i64 {
    let row: Counter = sql_query(format!("SHOW SESSION STATUS LIKE '{name}'")).get_result(conn).expect("a counter");
    row.value.parse().expect("a number")
}

/// Returns how many prepared statements the session has open. The server also counts it as a preparation if it prepares
/// an open statement again by itself.
pub fn open_statements<C: LoadConnection<Backend = Db>>(conn: &mut C) -> i64 {
    let [prepared, repeated, closed] =
        ["Com_stmt_prepare", "Com_stmt_reprepare", "Com_stmt_close"].map(|name| session_status(conn, name));
    prepared - repeated - closed
}

/// Calls `work` until all of its statements are in the statement cache. That takes two calls, because a connection's
/// first section clears the cache after it has acquired its lock.
pub fn warm_up<T>(mut work: impl FnMut() -> T) {
    work();
    work();
}

/// Returns how many statements `work` executes, and how many it prepares.
pub fn round_trips_of<C: LoadConnection<Backend = Db>>(conn: &mut C, work: impl FnOnce(&mut C)) -> (i64, i64) {
    let first = statement_counts(conn);
    let second = statement_counts(conn);
    work(conn);
    let third = statement_counts(conn);
    // Reading the counters also runs statements. Subtract that overhead, which is the difference between the first two
    // readings.
    (third.0 - second.0 - (second.0 - first.0), third.1 - second.1 - (second.1 - first.1))
}

/// Like [`round_trips_of`], for work that prepares statements. MySQL may prepare a statement again at its first
/// execution. That takes no round trip, so this function does not count it.
pub fn cold_round_trips_of<C: LoadConnection<Backend = Db>>(conn: &mut C, work: impl FnOnce(&mut C)) -> (i64, i64) {
    let before = session_status(conn, "Com_stmt_reprepare");
    let (executed, prepared) = round_trips_of(conn, work);
    (executed, prepared - (session_status(conn, "Com_stmt_reprepare") - before))
}

/// Returns a number that increases whenever `session` runs a statement. The query runs on another connection, so it
/// doesn't affect the number.
pub fn statement_counter(session: u64) -> i64 {
    let query = if is_mysql() {
        format!(
            "SELECT CAST(VARIABLE_VALUE AS SIGNED) AS number FROM performance_schema.status_by_thread \
             JOIN performance_schema.threads USING (THREAD_ID) \
             WHERE PROCESSLIST_ID = {session} AND VARIABLE_NAME = 'Questions'"
        )
    } else {
        format!("SELECT QUERY_ID AS number FROM information_schema.PROCESSLIST WHERE ID = {session}")
    };
    number(&mut connect(), &query).expect("a session")
}
