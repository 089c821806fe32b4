//! The operator's queries, and the privileges that they need.

pub(crate) mod facts;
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
        retry::{Failed, RetryOn, error_number, retry},
    },
    statement::backend::FromRow,
};

/// Sends a query, and retries it if `KILL QUERY` may have interrupted it.
///
/// An interrupted query must fail, or it would go unnoticed. So don't use `EXISTS (SELECT …)`: both servers treat an
/// interrupted subquery as empty, and return 0 without an error.
pub(crate) async fn query_rows<D, C, R>(conn: &mut C, query: &str) -> Result<Vec<R>, Failed>
where
    D: Driver<C>,
    R: FromRow<Untyped>,
{
    retry!(D, conn, RetryOn::UnknownError, D::rows(conn, sql_query(query)).await)
}

/// Sends a query that needs this privilege.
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
    /// MariaDB's.
    ReplicaStatus,
    Kill,
}

/// Returns whether a statement that needs this privilege failed for lack of it. Call it right after the failure.
pub(crate) async fn explain<D: Driver<C>, C>(conn: &mut C, privilege: Privilege, error: Error) -> OperatorError {
    let number = error_number::<D, C>(conn, &error).await;
    explain_failed::<D, C>(conn, privilege, Failed { number, error }).await
}

/// Explains the failure of a statement whose error number is known.
pub(crate) async fn explain_failed<D: Driver<C>, C>(
    conn: &mut C,
    privilege: Privilege,
    Failed { number, error }: Failed,
) -> OperatorError {
    // No SELECT on a table, not the owner of a thread, no access to what needs a privilege.
    let Some(1142 | 1095 | 1227) = number else { return error.into() };
    let response =
        query_rows::<D, C, Account>(conn, "SELECT VERSION() AS version, CURRENT_USER() AS account LIMIT 1").await;
    let Some(account) = response.ok().and_then(|mut rows| rows.pop()) else { return error.into() };
    let (what, privilege_sql) = privilege.action_and_grant(&account.version);
    OperatorError::Denied { what, grant: format!("GRANT {privilege_sql} TO {}", account.quoted()), source: error }
}

impl Privilege {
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

/// The server's version, and the account that this session has the privileges of.
#[derive(QueryableByName)]
struct Account {
    #[diesel(sql_type = Text)]
    version: String,
    #[diesel(sql_type = Text)]
    account: String,
}

impl Account {
    /// As a `GRANT` takes it.
    fn quoted(&self) -> String {
        // A user's name may have an `@` in it, a host's may not.
        let (user, host) = self.account.rsplit_once('@').unwrap_or((&self.account, "%"));
        let quoted = |text: &str| format!("'{}'", text.replace('\'', "''"));
        format!("{}@{}", quoted(user), quoted(host))
    }
}

/// The server's response to `VERSION()`.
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

    pub(crate) fn into_string(self) -> String {
        self.version
    }
}

/// To be called before queries whose results may have many rows.
///
/// # Errors
///
/// Returns an error, too, if the session's `sql_select_limit` could silently cut their results, also those of `SHOW`.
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
