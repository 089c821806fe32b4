//! The queries of the `operator` module, and the privileges that they need.
//!
//! `named_locks` lists the server's locks, and `facts` collects the input for the server report. Both modules use the
//! helpers in this file, which send a query and turn a "permission denied" error into an [`OperatorError::Denied`] with
//! the missing `GRANT`.

pub(crate) mod facts;
mod marks;
pub(crate) mod named_locks;

use diesel::{
    deserialize::QueryableByName,
    result::{Error, QueryResult},
    sql_query,
    sql_types::{BigInt, Text, Unsigned, Untyped},
};

use super::error::OperatorError;
use crate::{
    driver::{
        Driver,
        abort::is_abort,
        retry::{Failed, RetryOn, error_number, retry},
    },
    statement::backend::FromRow,
};

/// Sends a query, and retries it if `KILL QUERY` may have interrupted it.
///
/// The retry relies on an interrupted query returning an error. So don't use `EXISTS (SELECT …)` in `query`: both MySQL
/// and MariaDB treat an interrupted subquery as empty, and return 0 without an error.
pub(crate) async fn query_rows<D, C, R>(conn: &mut C, query: &str) -> Result<Vec<R>, Failed>
where
    D: Driver<C>,
    R: FromRow<Untyped>,
{
    retry!(D, conn, RetryOn::UnknownError, D::rows(conn, sql_query(query)).await)
}

/// Sends a query that the caller can do without. Returns `None` if the query fails, unless the server has aborted
/// Diesel's transaction.
pub(crate) async fn query_optional<D, C, R>(conn: &mut C, query: &str) -> QueryResult<Option<Vec<R>>>
where
    D: Driver<C>,
    R: FromRow<Untyped>,
{
    match query_rows::<D, C, R>(conn, query).await {
        Err(Failed { error, .. }) if is_abort::<D, C>(conn, &error) => Err(error),
        rows => Ok(rows.ok()),
    }
}

/// Sends a query that needs `privilege`. Returns [`OperatorError::Denied`] if the account lacks the privilege.
pub(crate) async fn query_privileged<D, C, R>(
    conn: &mut C,
    privilege: Privilege,
    query: &str,
) -> Result<Vec<R>, OperatorError>
where
    D: Driver<C>,
    R: FromRow<Untyped>,
{
    match query_rows::<D, C, R>(conn, query).await {
        Ok(rows) => Ok(rows),
        Err(failed) => Err(explain_failed::<D, C>(conn, privilege, failed).await),
    }
}

/// A privilege that an operator needs.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Privilege {
    PerformanceSchema,
    Process,
    /// The privilege to see the replication status on MariaDB.
    ReplicaStatus,
    Kill,
}

/// Converts the error of a failed statement into an [`OperatorError`]. `privilege` is the privilege that the statement
/// needs. If the account lacks that privilege, the result is `Denied`. Call this function right after the failure,
/// because it reads the session's last error number.
pub(crate) async fn explain<D: Driver<C>, C>(conn: &mut C, privilege: Privilege, mut error: Error) -> OperatorError {
    let number = error_number::<D, C>(conn, &mut error).await;
    let failed = Failed::new::<D, C>(conn, number, error);
    explain_failed::<D, C>(conn, privilege, failed).await
}

/// Converts the error of a failed statement into an [`OperatorError`]. Unlike [`explain`], this function takes an error
/// number that the caller has already read.
pub(crate) async fn explain_failed<D: Driver<C>, C>(
    conn: &mut C,
    privilege: Privilege,
    Failed { number, error }: Failed,
) -> OperatorError {
    // These errors mean that a privilege is missing: access to a table was denied (1142), the session to kill belongs
    // to another account (1095), or the statement needs a specific privilege (1227).
    let Some(1142 | 1095 | 1227) = number else { return error.into() };
    let query = "SELECT VERSION() AS version, CURRENT_USER() AS account LIMIT 1";
    let account = match query_optional::<D, C, Account>(conn, query).await {
        Ok(rows) => rows.and_then(|mut rows| rows.pop()),
        Err(abort) => return abort.into(),
    };
    let Some(account) = account else { return error.into() };
    let (what, privilege_sql) = privilege.action_and_grant(&account.version);
    OperatorError::Denied { what, grant: format!("GRANT {privilege_sql} TO {}", account.quoted()), source: error }
}

impl Privilege {
    /// Returns two strings. The first describes the action that needs this privilege. The second is the text to put
    /// between `GRANT` and `TO` on a server of the given version.
    fn action_and_grant(self, version: &str) -> (&'static str, &'static str) {
        match self {
            Self::PerformanceSchema => ("see the server's Performance Schema", "SELECT ON performance_schema.*"),
            Self::Process => ("see the sessions of others, which wait for named locks", "PROCESS ON *.*"),
            Self::ReplicaStatus => ("see what this server replicates from", "SLAVE MONITOR ON *.*"),
            Self::Kill if version.contains("MariaDB") => {
                ("end a session of another account", "CONNECTION ADMIN ON *.*")
            }
            Self::Kill if version.starts_with("5.") => ("end a session of another account", "SUPER ON *.*"),
            Self::Kill => (
                "end a session of another account (of one that has SYSTEM_USER: only with both CONNECTION_ADMIN and SYSTEM_USER)",
                "CONNECTION_ADMIN ON *.*",
            ),
        }
    }
}

/// The server's version, and the account whose privileges this session has.
#[derive(QueryableByName)]
struct Account {
    #[diesel(sql_type = Text)]
    version: String,
    #[diesel(sql_type = Text)]
    account: String,
}

impl Account {
    /// Formats the account as `'user'@'host'`, for use in a `GRANT` statement.
    fn quoted(&self) -> String {
        // Split at the last `@`, because a user name may contain an `@` but a host name may not.
        let (user, host) = self.account.rsplit_once('@').unwrap_or((&self.account, "%"));
        // Between single quotes, the meaning of a backslash depends on the administrator's `sql_mode`. Between
        // backticks it doesn't, but a shell would execute them in `mysql -e "…"`, so use backticks only if we must.
        let quoted = |text: &str| match text.contains('\\') {
            true => format!("`{}`", text.replace('`', "``")),
            false => format!("'{}'", text.replace('\'', "''")),
        };
        format!("{}@{}", quoted(user), quoted(host))
    }
}

/// The server's response to `VERSION()`, and the session's `sql_select_limit`.
#[derive(QueryableByName)]
pub(crate) struct Version {
    #[diesel(sql_type = Text)]
    version: String,
    #[diesel(sql_type = Unsigned<BigInt>)]
    select_limit: u64,
}

impl Version {
    pub(crate) fn is_mariadb(&self) -> bool {
        self.version.contains("MariaDB")
    }

    pub(crate) fn is_mysql_5_7(&self) -> bool {
        self.version.starts_with("5.7.")
    }

    pub(crate) fn into_string(self) -> String {
        self.version
    }
}

/// Queries the server's version, and checks that the session doesn't limit the number of rows in a result. Call this
/// function before any query that may return many rows.
///
/// # Errors
///
/// Returns an error if the query fails, or if the session has a `sql_select_limit`. That limit could silently truncate
/// the results of later queries, including `SHOW` statements.
pub(crate) async fn version<D: Driver<C>, C>(conn: &mut C) -> QueryResult<Version> {
    const QUERY: &str = "SELECT VERSION() AS version, @@sql_select_limit AS select_limit LIMIT 1";

    let response = query_rows::<D, C, Version>(conn, QUERY).await;
    let version = response.map_err(|failed| failed.error)?.pop().ok_or(Error::NotFound)?;
    if version.select_limit < u64::MAX {
        let text = format!(
            "this session's `sql_select_limit` of {} would hide rows; run `SET SESSION sql_select_limit = {}` before",
            version.select_limit,
            u64::MAX
        );
        return Err(Error::QueryBuilderError(text.into()));
    }
    Ok(version)
}
