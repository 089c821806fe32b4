//! The locks of the whole server, their holders and waiters.

use diesel::{
    QueryableByName,
    result::Error,
    sql_types::{BigInt, Bool, Nullable, Text, Unsigned},
};

use super::{Privilege, query_privileged, query_rows, version};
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
    /// `None` if the server does not say for which lock it waits.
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

/// Returns holders and waiters, the waiters of each lock in their order.
pub(crate) async fn lock_rows<D: Driver<C>, C>(conn: &mut C) -> Result<Vec<LockRow>, OperatorError> {
    let version = version::<D, C>(conn).await?;
    if version.is_mariadb() {
        return lock_rows_on_mariadb::<D, C>(conn).await;
    }
    check_instrumentation::<D, C>(conn).await?;
    // In MySQL 8.0, only the old process list has the text of a prepared statement. But that list fails on some texts.
    if version.into_string().starts_with("8.0") {
        let join = "LEFT JOIN information_schema.PROCESSLIST p ON p.ID = t.PROCESSLIST_ID";
        if let Ok(lock_rows) =
            query_rows::<D, C, _>(conn, &mysql_query("COALESCE(t.PROCESSLIST_INFO, p.INFO)", join)).await
        {
            return Ok(lock_rows);
        }
    }
    query_privileged::<D, C, _>(conn, Privilege::PerformanceSchema, &mysql_query("t.PROCESSLIST_INFO", "")).await
}

/// `info` is the expression for the text of a session's statement, and `join` adds the table that it needs.
fn mysql_query(info: &str, join: &str) -> String {
    // A statement waits only in its last step, so the order of the statements' starts is the order of the queue. If the
    // starts are not recorded (consumer `events_statements_current`), there are only whole seconds.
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

/// The Performance Schema, which is switched off by default, has everything except the text of a prepared statement.
/// The plugin has the holders only. The process list then has the waiters, but not the locks that they wait for.
async fn lock_rows_on_mariadb<D: Driver<C>, C>(conn: &mut C) -> Result<Vec<LockRow>, OperatorError> {
    const FROM_PERFORMANCE_SCHEMA: &str = "
        SELECT l.OBJECT_NAME AS name, l.LOCK_STATUS = 'GRANTED' AS holds, NULL AS held_ms, p.ID AS connection_id,
               p.USER AS user, p.HOST AS host, p.DB AS db, LEFT(p.INFO, 1024) AS info, p.TIME AS time
        FROM performance_schema.metadata_locks l
        JOIN performance_schema.threads t ON t.THREAD_ID = l.OWNER_THREAD_ID
        JOIN information_schema.PROCESSLIST p ON p.ID = t.PROCESSLIST_ID
        WHERE l.OBJECT_TYPE = 'USER LEVEL LOCK'
        ORDER BY p.TIME_MS DESC";

    // Without the privilege, the process list returns no error, but only this account's own sessions. This query
    // returns an error.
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

    // Only some versions have the time. (The manual mentions it for none.)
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

/// `held_ms` is the expression for the time that a lock has been held.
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

/// Whether the Performance Schema lists named locks.
async fn check_instrumentation<D: Driver<C>, C>(conn: &mut C) -> Result<(), OperatorError> {
    const QUERY: &str = "
        SELECT 'performance_schema' AS name, @@performance_schema = 1 AS is_on
        UNION ALL
        SELECT NAME, ENABLED = 'YES' FROM performance_schema.setup_consumers WHERE NAME = 'global_instrumentation'
        UNION ALL
        SELECT NAME, ENABLED = 'YES' FROM performance_schema.setup_instruments WHERE NAME = 'wait/lock/metadata/sql/mdl'";

    let settings = query_privileged::<D, C, Setting>(conn, Privilege::PerformanceSchema, QUERY).await?;
    // Without the Performance Schema, its tables are empty.
    let off = |name: &str| {
        let setting = settings.iter().find(|setting| setting.name == name);
        setting.map(|setting| !setting.is_on).ok_or(Error::NotFound)
    };
    let (reason, remedy) = if off("performance_schema")? {
        ("its Performance Schema is off", "put `performance_schema = ON` into its configuration and start it again")
    } else if off("global_instrumentation")? {
        (
            "the consumer `global_instrumentation` is off",
            "UPDATE performance_schema.setup_consumers SET ENABLED = 'YES' WHERE NAME = 'global_instrumentation'",
        )
    } else if off("wait/lock/metadata/sql/mdl")? {
        (
            "the instrument `wait/lock/metadata/sql/mdl` is off",
            "UPDATE performance_schema.setup_instruments SET ENABLED = 'YES' WHERE NAME = 'wait/lock/metadata/sql/mdl'",
        )
    } else {
        return Ok(());
    };
    Err(OperatorError::ListUnavailable { reason, remedy })
}
