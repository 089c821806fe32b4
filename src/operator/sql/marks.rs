//! Finds the [marks](crate::migration_mark) of unfinished migrations in the current database.

use diesel::{QueryableByName, result::QueryResult, sql_types::Binary};

use super::{facts::Variables, query_optional};
use crate::{
    driver::Driver,
    migration_mark::{History, Mark, TABLE},
    name::LockName,
    section::queries::who_holds,
};

/// Returns no marks if the account can't read Diesel's table, or while a session holds the migration lock, because a
/// running migration also has a mark.
pub(super) async fn unfinished<D: Driver<C>, C>(conn: &mut C, variables: &Variables) -> QueryResult<Vec<Mark>> {
    // Without autocommit, the query would leave a transaction open, and a later section would read from its snapshot.
    if variables.get("AUTOCOMMIT").is_none_or(|value| value != "ON") {
        return Ok(Vec::new());
    }
    let with_table = format!("information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = '{TABLE}'");
    let Some(database) = texts::<D, C>(conn, "DATABASE()", &with_table).await?.pop() else { return Ok(Vec::new()) };
    let lock = LockName::for_migrations(&database);
    // A migration may begin right after the lock was found free. So a mark counts only if it appears in two readings,
    // between which the lock was free.
    let mut readings = [Vec::new(), Vec::new()];
    for marks in &mut readings {
        if who_holds::<D, C>(conn, &lock).await?.holder.is_some() {
            break;
        }
        let rows = texts::<D, C>(conn, "version", TABLE).await?;
        *marks = History::new(rows.into_iter().map(Into::into).collect()).unfinished;
    }
    let [first, second] = readings;
    Ok(first.into_iter().filter(|mark| second.contains(mark)).collect())
}

#[derive(QueryableByName)]
struct Bytes {
    #[diesel(sql_type = Binary)]
    bytes: Vec<u8>,
}

/// Reads a column as UTF-8, whatever the session's character set. Returns no rows if the query fails.
async fn texts<D: Driver<C>, C>(conn: &mut C, column: &str, from: &str) -> QueryResult<Vec<String>> {
    let query = format!("SELECT CAST({column} AS BINARY) AS bytes FROM {from} LIMIT 4294967295");
    let rows = query_optional::<D, C, Bytes>(conn, &query).await?.unwrap_or_default();
    Ok(rows.iter().map(|row| String::from_utf8_lossy(&row.bytes).into_owned()).collect())
}
