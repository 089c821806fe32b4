//! Queries the settings and state of a server that are relevant to named locks.

use std::collections::HashMap;

use diesel::{
    QueryableByName,
    result::{Error, QueryResult},
    sql_types::{BigInt, Bool, Nullable, Text, Unsigned},
};

use super::{Privilege, Version, marks, query_optional, query_privileged, query_rows, version};
use crate::{
    driver::{Driver, abort::is_abort},
    migration_mark::Mark,
    operator::error::OperatorError,
};

/// The values of server variables, keyed by their names in upper case. A variable that the server doesn't have is
/// absent.
pub(crate) type Variables = HashMap<String, String>;

/// The raw information about a server from which `diagnosis` derives the report.
pub(crate) struct Facts {
    pub(crate) version: String,
    /// The values of the system variables in this session.
    pub(crate) variables: Variables,
    /// The global values of system variables, which new sessions start with.
    pub(crate) global_variables: Variables,
    /// Galera's status variables. The map is empty if the server doesn't support Galera.
    pub(crate) status: Variables,
    /// The hosts that this server replicates from.
    pub(crate) replication_sources: Result<Vec<String>, OperatorError>,
    /// The members of the server's Group Replication group. The list is empty if no group is configured.
    pub(crate) members: Result<Vec<GroupMember>, OperatorError>,
    /// The results of querying `CONNECTION_ID()` several times. If they differ, a proxy is switching between sessions.
    pub(crate) connection_ids: Vec<u64>,
    /// The identity (`host:port:server_id`) of the server that responded to each of three statements: a `SHOW`, a
    /// plain `SELECT`, and a `SELECT` with a lock function. If the identities differ, a proxy is routing
    /// statements to different servers.
    pub(crate) servers: Vec<String>,
    /// Whether the session has the connection attribute `_client_ip`, in which MySQL Router passes on its client's
    /// address.
    pub(crate) via_router: bool,
    /// The crate's tables in the current database that are not known to have the current format.
    pub(crate) outdated_tables: Vec<OutdatedTable>,
    /// The marks of the migrations in the current database that have stopped without a result.
    pub(crate) unfinished_migrations: Vec<Mark>,
}

#[derive(QueryableByName)]
pub(crate) struct OutdatedTable {
    #[diesel(sql_type = Text)]
    pub(crate) name: String,
    /// How many of the table's columns this account may see. If the count is 0, the table's format is unknown.
    #[diesel(sql_type = BigInt)]
    pub(crate) visible_columns: i64,
}

/// A member of a Group Replication group, as the queried server sees it.
#[derive(QueryableByName)]
pub(crate) struct GroupMember {
    #[diesel(sql_type = Text)]
    pub(crate) role: String,
    #[diesel(sql_type = Text)]
    pub(crate) state: String,
    /// Whether this member is the queried server itself.
    #[diesel(sql_type = Bool)]
    pub(crate) is_own: bool,
}

/// Queries all facts about the server. If the replication sources or the group members can't be queried, the error is
/// stored in the corresponding field of [`Facts`], and the function still succeeds. An abort of Diesel's transaction is
/// always returned.
pub(crate) async fn gather<D: Driver<C>, C>(conn: &mut C) -> QueryResult<Facts> {
    let version = version::<D, C>(conn).await?;
    let variables = variables::<D, C>(conn, VARIABLES).await?;
    let global_variables = self::variables::<D, C>(conn, GLOBAL_VARIABLES).await?;
    let status = match variables.contains_key("WSREP_ON") {
        true => self::variables::<D, C>(conn, STATUS).await?,
        false => Variables::new(),
    };
    let replication_sources = replication_sources::<D, C>(conn, &version, &variables).await;
    let replication_sources = unless_aborted::<D, C, _>(conn, replication_sources)?;
    let members = match variables.get("GROUP_REPLICATION_GROUP_NAME") {
        Some(group) if !group.is_empty() => members::<D, C>(conn, &version, &variables).await,
        _ => Ok(Vec::new()),
    };
    let members = unless_aborted::<D, C, _>(conn, members)?;
    let connection_ids = connection_ids::<D, C>(conn).await?;
    let servers = servers::<D, C>(conn, &variables).await?;
    let via_router = via_router::<D, C>(conn).await?;
    let outdated_tables = outdated_tables::<D, C>(conn).await?;
    let unfinished_migrations = marks::unfinished::<D, C>(conn, &variables).await?;
    let version = version.into_string();
    Ok(Facts {
        version,
        variables,
        global_variables,
        status,
        replication_sources,
        members,
        connection_ids,
        servers,
        via_router,
        outdated_tables,
        unfinished_migrations,
    })
}

/// Returns the outer error if `fact` has failed because the server aborted Diesel's transaction.
fn unless_aborted<D: Driver<C>, C, T>(
    conn: &mut C,
    fact: Result<T, OperatorError>,
) -> QueryResult<Result<T, OperatorError>> {
    match fact {
        Err(OperatorError::Database(error)) if is_abort::<D, C>(conn, &error) => Err(error),
        fact => Ok(fact),
    }
}

const VARIABLES: &str = "
    SHOW VARIABLES WHERE Variable_name IN (
        'version_comment', 'read_only', 'super_read_only', 'innodb_read_only', 'wsrep_on', 'wsrep_cluster_name',
        'group_replication_group_name', 'group_replication_single_primary_mode', 'aurora_version', 'autocommit',
        'wait_timeout', 'idle_transaction_timeout', 'idle_readonly_transaction_timeout', 'idle_write_transaction_timeout',
        'max_execution_time', 'max_statement_time', 'thread_handling', 'thread_pool_max_threads',
        'thread_pool_max_transactions_limit', 'max_connections', 'performance_schema', 'hostname', 'port', 'server_id')";
const GLOBAL_VARIABLES: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name = 'autocommit'";
const STATUS: &str = "SHOW STATUS WHERE Variable_name = 'wsrep_cluster_status'";

#[derive(QueryableByName)]
struct Variable {
    #[diesel(sql_type = Text)]
    #[diesel(column_name = Variable_name)]
    name: String,
    #[diesel(sql_type = Text)]
    #[diesel(column_name = Value)]
    value: String,
}

async fn variables<D: Driver<C>, C>(conn: &mut C, query: &str) -> QueryResult<Variables> {
    let found = query_rows::<D, C, Variable>(conn, query).await.map_err(|failed| failed.error)?;
    Ok(found.into_iter().map(|variable| (variable.name.to_uppercase(), variable.value)).collect())
}

#[derive(QueryableByName)]
struct ReplicationSource {
    #[diesel(sql_type = Nullable<Text>)]
    #[diesel(column_name = Master_Host)]
    host: Option<String>,
}

/// Checks that the server fills the replication tables of the Performance Schema. MySQL 5.7 leaves them empty if the
/// Performance Schema is off, so a replica would look like a standalone server. Later versions always fill them.
fn check_replication_tables(version: &Version, variables: &Variables) -> QueryResult<()> {
    const ADVICE: &str = "MySQL 5.7 shows its replication state in the Performance Schema, which is off; put \
                          `performance_schema = ON` into its configuration and start it again";
    match version.is_mysql_5_7() && variables.get("PERFORMANCE_SCHEMA").is_some_and(|value| value == "OFF") {
        true => Err(Error::QueryBuilderError(ADVICE.into())),
        false => Ok(()),
    }
}

async fn replication_sources<D: Driver<C>, C>(
    conn: &mut C,
    version: &Version,
    variables: &Variables,
) -> Result<Vec<String>, OperatorError> {
    // This table has the same hosts as `SHOW REPLICA STATUS`, which can't be sent as a prepared statement. The query
    // excludes the channels of Group Replication, which a group member uses to catch up with its group.
    const ON_MYSQL: &str = "
        SELECT HOST AS Master_Host FROM performance_schema.replication_connection_configuration
        WHERE LEFT(CHANNEL_NAME, 18) <> 'group_replication_'";

    check_replication_tables(version, variables)?;
    let (query, privilege) = match version.is_mariadb() {
        true => ("SHOW ALL SLAVES STATUS", Privilege::ReplicaStatus),
        false => (ON_MYSQL, Privilege::PerformanceSchema),
    };
    let replication_sources = query_privileged::<D, C, ReplicationSource>(conn, privilege, query).await?;
    Ok(replication_sources.into_iter().filter_map(|source| source.host).collect())
}

async fn members<D: Driver<C>, C>(
    conn: &mut C,
    version: &Version,
    variables: &Variables,
) -> Result<Vec<GroupMember>, OperatorError> {
    check_replication_tables(version, variables)?;
    // MySQL 5.7 has no column `MEMBER_ROLE`, and names the primary in a status variable instead.
    let (role, join) = match version.is_mysql_5_7() {
        true => (
            "IF(MEMBER_ID = VARIABLE_VALUE, 'PRIMARY', 'SECONDARY')",
            "LEFT JOIN performance_schema.global_status ON VARIABLE_NAME = 'group_replication_primary_member'",
        ),
        false => ("MEMBER_ROLE", ""),
    };
    // If the server has not joined its group since it started, the table has a single row with an empty `MEMBER_ID`.
    // That row describes the server itself.
    let query = format!(
        "SELECT {role} AS role, MEMBER_STATE AS state, MEMBER_ID IN (@@server_uuid, '') AS is_own
         FROM performance_schema.replication_group_members {join}"
    );
    query_privileged::<D, C, _>(conn, Privilege::PerformanceSchema, &query).await
}

#[derive(QueryableByName)]
struct Session {
    #[diesel(sql_type = Unsigned<BigInt>)]
    id: u64,
}

async fn connection_ids<D: Driver<C>, C>(conn: &mut C) -> QueryResult<Vec<u64>> {
    const TIMES: usize = 5;
    // Don't cache this query as a prepared statement. A prepared statement may make a proxy pin the connection to one
    // session, which would hide the switching of sessions that we want to detect.
    const QUERY: &str = "SELECT CONNECTION_ID() AS id LIMIT 1";

    let mut ids = Vec::new();
    for _ in 0..TIMES {
        let response = query_rows::<D, C, Session>(conn, QUERY).await.map_err(|failed| failed.error)?.pop();
        ids.push(response.ok_or(Error::NotFound)?.id);
    }
    Ok(ids)
}

/// Returns the identity of the server that responds to each of three kinds of statement. `from_show` holds the result
/// of the first kind, `SHOW VARIABLES`. A query that fails is skipped, because a product that only resembles MySQL may
/// not support it.
async fn servers<D: Driver<C>, C>(conn: &mut C, from_show: &Variables) -> QueryResult<Vec<String>> {
    let from_show: Option<Vec<_>> =
        ["HOSTNAME", "PORT", "SERVER_ID"].iter().map(|name| from_show.get(*name).cloned()).collect();
    let mut servers = Vec::from_iter(from_show.map(|parts| parts.join(":")));
    // A proxy routes a statement by its text, so it is enough that `GET_LOCK` appears in the query. The function is
    // never executed.
    for lock_function in ["0", "IF(FALSE, GET_LOCK('diesel-named-lock', 0), 0)"] {
        let query = format!(
            "SELECT {lock_function}, 'server' AS Variable_name, CONCAT_WS(':', @@hostname, @@port, @@server_id) AS Value"
        );
        let found = query_optional::<D, C, Variable>(conn, &query).await?.unwrap_or_default();
        servers.extend(found.into_iter().map(|server| server.value));
    }
    Ok(servers)
}

#[derive(QueryableByName)]
struct Count {
    #[diesel(sql_type = BigInt)]
    count: i64,
}

/// Returns whether the session was opened by MySQL Router, according to its connection attributes. Returns `false` if
/// the server doesn't record the attributes, or if the account may not read them.
async fn via_router<D: Driver<C>, C>(conn: &mut C) -> QueryResult<bool> {
    const QUERY: &str = "
        SELECT COUNT(*) AS count FROM performance_schema.session_account_connect_attrs
        WHERE PROCESSLIST_ID = CONNECTION_ID() AND ATTR_NAME = '_client_ip'";
    Ok(query_optional::<D, C, Count>(conn, QUERY).await?.iter().flatten().any(|found| found.count > 0))
}

/// Returns this crate's tables whose format is old or unknown. The format is tested in the same way as in the
/// migrations. Omits a table if it doesn't exist, or if the account has no privilege on it.
async fn outdated_tables<D: Driver<C>, C>(conn: &mut C) -> QueryResult<Vec<OutdatedTable>> {
    let mut outdated = Vec::new();
    for (table, column) in [("named_lock_fences", "checks"), ("named_lock_ledger", "tracked_run")] {
        let is_table = format!("TABLE_SCHEMA = DATABASE() AND TABLE_NAME = '{table}'");
        let count = format!("SELECT COUNT(*) FROM information_schema.COLUMNS WHERE {is_table}");
        let query = format!(
            "SELECT '{table}' AS name, ({count}) AS visible_columns FROM information_schema.TABLES
             WHERE {is_table} AND IF(({count}) > 0, ({count} AND COLUMN_NAME = '{column}') = 0, TABLE_COMMENT NOT LIKE '%with {column}%')
             LIMIT 1"
        );
        outdated.extend(query_optional::<D, C, OutdatedTable>(conn, &query).await?.unwrap_or_default());
    }
    Ok(outdated)
}
