//! Queries that list all named locks of a server, with their holders and waiters.

use diesel::{
    QueryableByName,
    result::Error,
    sql_types::{BigInt, Bool, Nullable, Text, Unsigned},
};

use super::{Privilege, query_optional, query_privileged, query_rows, version};
use crate::{
    driver::{
        Driver,
        retry::{Failed, UNKNOWN_COLUMN},
    },
    operator::{error::OperatorError, sql},
    statement::holder::Process,
};

/// A session that holds a named lock or waits for one.
#[derive(QueryableByName)]
pub(crate) struct LockRow {
    /// The name of the lock. `None` for a waiting session if the server does not report which lock it is waiting for.
    #[diesel(sql_type = Nullable<Text>)]
    pub(crate) name: Option<String>,
    #[diesel(sql_type = Bool)]
    pub(crate) holds: bool,
    #[diesel(sql_type = Nullable<BigInt>)]
    pub(crate) held_ms: Option<i64>,
    #[diesel(sql_type = Unsigned<BigInt>)]
    pub(crate) connection_id: u64,
    #[diesel(embed)]
    pub(crate) process: Process,
}

/// Returns one row for each holder and each waiter of a named lock. The waiters of a lock are in order of arrival.
pub(crate) async fn lock_rows<D: Driver<C>, C>(conn: &mut C) -> Result<Vec<LockRow>, OperatorError> {
    let version = version::<D, C>(conn).await?;
    if version.is_mariadb() {
        return lock_rows_on_mariadb::<D, C>(conn).await;
    }
    check_instrumentation::<D, C>(conn).await?;
    // In MySQL 8.0, only `information_schema.PROCESSLIST` shows the text of a prepared statement, so try that table
    // first. Reading it fails while any session runs a statement with a character above U+FFFF. If the query fails,
    // fall back to the Performance Schema alone.
    if version.into_string().starts_with("8.0") {
        let join = "LEFT JOIN information_schema.PROCESSLIST p ON p.ID = t.PROCESSLIST_ID";
        if let Some(lock_rows) =
            query_optional::<D, C, _>(conn, &mysql_query("COALESCE(t.PROCESSLIST_INFO, p.INFO)", join)).await?
        {
            return Ok(lock_rows);
        }
    }
    query_privileged::<D, C, _>(conn, Privilege::PerformanceSchema, &mysql_query("t.PROCESSLIST_INFO", "")).await
}

/// Builds the query that lists locks on MySQL. `info` is the SQL expression for the text of a session's statement, and
/// `join` adds any table that the expression needs.
fn mysql_query(info: &str, join: &str) -> String {
    // Our statements wait for the lock only as their last step, so sorting by start time gives the order of the lock's
    // queue. Precise start times are recorded only if the consumer `events_statements_current` is on. Otherwise the
    // query falls back to `PROCESSLIST_TIME`, which has whole seconds.
    format!(
        "
        SELECT l.OBJECT_NAME AS name, l.LOCK_STATUS = 'GRANTED' AS holds, NULL AS held_ms,
               t.PROCESSLIST_ID AS connection_id, t.PROCESSLIST_USER AS user, t.PROCESSLIST_HOST AS host,
               t.PROCESSLIST_DB AS db, LEFT({info}, 1024) AS info, t.PROCESSLIST_TIME AS time
        FROM performance_schema.metadata_locks l
        JOIN performance_schema.threads t ON t.THREAD_ID = l.OWNER_THREAD_ID
        LEFT JOIN performance_schema.events_statements_current s
            ON s.THREAD_ID = t.THREAD_ID AND s.NESTING_EVENT_LEVEL = 0
        {join}
        WHERE l.OBJECT_TYPE = 'USER LEVEL LOCK'
        ORDER BY s.TIMER_START, t.PROCESSLIST_TIME DESC, t.PROCESSLIST_ID"
    )
}

/// Lists the locks on MariaDB, from the Performance Schema if possible, and otherwise from the `metadata_lock_info`
/// plugin.
///
/// The Performance Schema is switched off by default. When it is on, it has everything that we need except the text of
/// a prepared statement. We take that text from the process list. The plugin lists only holders, so with the plugin we
/// take the waiters from the process list. That list doesn't say which lock a session is waiting for.
async fn lock_rows_on_mariadb<D: Driver<C>, C>(conn: &mut C) -> Result<Vec<LockRow>, OperatorError> {
    const FROM_PERFORMANCE_SCHEMA: &str = "
        SELECT l.OBJECT_NAME AS name, l.LOCK_STATUS = 'GRANTED' AS holds, NULL AS held_ms, p.ID AS connection_id,
               p.USER AS user, p.HOST AS host, p.DB AS db, LEFT(p.INFO, 1024) AS info, p.TIME AS time
        FROM performance_schema.metadata_locks l
        JOIN performance_schema.threads t ON t.THREAD_ID = l.OWNER_THREAD_ID
        JOIN information_schema.PROCESSLIST p ON p.ID = t.PROCESSLIST_ID
        WHERE l.OBJECT_TYPE = 'USER LEVEL LOCK'
        ORDER BY p.TIME_MS DESC";

    // Without the `PROCESS` privilege, the process list silently omits the sessions of other accounts. So first test
    // for the privilege by querying `INNODB_TRX`, which returns an error if the privilege is missing.
    query_privileged::<D, C, Count>(
        conn,
        Privilege::Process,
        "SELECT COUNT(*) AS count FROM information_schema.INNODB_TRX",
    )
    .await?;
    match check_instrumentation::<D, C>(conn).await {
        Ok(()) => {
            return query_privileged::<D, C, _>(conn, Privilege::PerformanceSchema, FROM_PERFORMANCE_SCHEMA).await;
        }
        Err(error @ OperatorError::Database(_)) => return Err(error),
        Err(_) => {}
    }
    lock_rows_from_plugin::<D, C>(conn).await
}

async fn lock_rows_from_plugin<D: Driver<C>, C>(conn: &mut C) -> Result<Vec<LockRow>, OperatorError> {
    const UNKNOWN_TABLE: i32 = 1109;

    // Only some versions of the plugin have the column `LOCK_TIME_MS`, and the manual doesn't mention that column. If
    // the column is missing, repeat the query without it.
    let with_time = query_rows::<D, C, _>(conn, &plugin_query("CAST(l.LOCK_TIME_MS AS SIGNED)")).await;
    let response = match with_time {
        Err(Failed { number: Some(UNKNOWN_COLUMN), .. }) => query_rows::<D, C, _>(conn, &plugin_query("NULL")).await,
        response => response,
    };
    match response {
        Ok(lock_rows) => Ok(lock_rows),
        Err(Failed { number: Some(UNKNOWN_TABLE), .. }) => Err(OperatorError::ListUnavailable {
            reason: "its plugin `metadata_lock_info` is not installed",
            remedy: "INSTALL SONAME 'metadata_lock_info'",
        }),
        Err(failed) => Err(sql::explain_failed::<D, C>(conn, Privilege::Process, failed).await),
    }
}

/// Builds the query that lists locks with MariaDB's `metadata_lock_info` plugin. `held_ms` is the SQL expression for
/// the time that a lock has been held.
fn plugin_query(held_ms: &str) -> String {
    format!(
        "SELECT l.TABLE_SCHEMA AS name, TRUE AS holds, {held_ms} AS held_ms, l.THREAD_ID AS connection_id,
                p.USER AS user, p.HOST AS host, p.DB AS db, LEFT(p.INFO, 1024) AS info, p.TIME AS time, 0 AS waited
         FROM information_schema.METADATA_LOCK_INFO l LEFT JOIN information_schema.PROCESSLIST p ON p.ID = l.THREAD_ID
         WHERE l.LOCK_TYPE = 'User lock'
         UNION ALL
         SELECT NULL, FALSE, NULL, ID, USER, HOST, DB, LEFT(INFO, 1024), TIME, TIME_MS
         FROM information_schema.PROCESSLIST WHERE STATE = 'User lock'
         ORDER BY waited DESC"
    )
}

#[derive(QueryableByName)]
struct Count {
    #[diesel(sql_type = BigInt)]
    #[diesel(column_name = count)]
    _count: i64,
}

#[derive(QueryableByName)]
struct Setting {
    #[diesel(sql_type = Text)]
    name: String,
    #[diesel(sql_type = Bool)]
    is_on: bool,
}

/// Checks that the Performance Schema is set up to list named locks. Returns [`OperatorError::ListUnavailable`] with a
/// remedy if a required setting is off.
async fn check_instrumentation<D: Driver<C>, C>(conn: &mut C) -> Result<(), OperatorError> {
    const QUERY: &str = "
        SELECT 'performance_schema' AS name, @@performance_schema = 1 AS is_on
        UNION ALL
        SELECT NAME, ENABLED = 'YES' FROM performance_schema.setup_consumers WHERE NAME = 'global_instrumentation'
        UNION ALL
        SELECT NAME, ENABLED = 'YES' FROM performance_schema.setup_instruments WHERE NAME = 'wait/lock/metadata/sql/mdl'";

    let settings = query_privileged::<D, C, Setting>(conn, Privilege::PerformanceSchema, QUERY).await?;
    // If the Performance Schema is off, its setup tables are empty and their settings can't be found. So the
    // `performance_schema` setting must be checked first.
    let off = |name: &str| {
        let setting = settings.iter().find(|setting| setting.name == name);
        setting.map(|setting| !setting.is_on).ok_or(Error::NotFound)
    };
    let (reason, remedy) = if off("performance_schema")? {
        ("its Performance Schema is off", "put `performance_schema = ON` into its configuration and start it again")
    } else if off("global_instrumentation")? {
        (
            "the consumer `global_instrumentation` is off (once it is on, the list may still miss the locks that are \
             already held)",
            "UPDATE performance_schema.setup_consumers SET ENABLED = 'YES' WHERE NAME = 'global_instrumentation'",
        )
    } else if off("wait/lock/metadata/sql/mdl")? {
        (
            "the instrument `wait/lock/metadata/sql/mdl` is off (once it is on, the list still misses the locks that \
             are already held)",
            "UPDATE performance_schema.setup_instruments SET ENABLED = 'YES' WHERE NAME = 'wait/lock/metadata/sql/mdl'",
        )
    } else {
        return check_sizes::<D, C>(conn).await;
    };
    Err(OperatorError::ListUnavailable { reason, remedy })
}

/// Checks that the Performance Schema has room for locks and for their sessions. If one of these sizes is 0, the list
/// of locks is always empty.
///
/// This is a separate query, because a server without the instrument for locks does not have all of these variables.
async fn check_sizes<D: Driver<C>, C>(conn: &mut C) -> Result<(), OperatorError> {
    const QUERY: &str = "
        SELECT 'locks' AS name, @@performance_schema_max_metadata_locks <> 0 AS is_on
        UNION ALL SELECT 'threads', @@performance_schema_max_thread_instances <> 0
        UNION ALL SELECT 'thread classes', @@performance_schema_max_thread_classes <> 0";

    let sizes = query_privileged::<D, C, Setting>(conn, Privilege::PerformanceSchema, QUERY).await?;
    let (reason, remedy) = match sizes.iter().find(|size| !size.is_on).map(|size| size.name.as_str()) {
        None => return Ok(()),
        Some("locks") => (
            "its Performance Schema has no room for locks",
            "remove `performance_schema_max_metadata_locks = 0` from its configuration and start it again",
        ),
        Some("threads") => (
            "its Performance Schema has no room for threads",
            "remove `performance_schema_max_thread_instances = 0` from its configuration and start it again",
        ),
        Some(_) => (
            "its Performance Schema has no room for thread classes",
            "remove `performance_schema_max_thread_classes = 0` from its configuration and start it again",
        ),
    };
    Err(OperatorError::ListUnavailable { reason, remedy })
}
