//! The queries that this crate sends before and after it runs migrations.

pub(super) mod activity;
mod batch;
pub(super) mod changes;
pub(super) mod marks;
pub(super) mod outline;
pub(super) mod settings;

use diesel::{
    dsl::sql,
    migration::MigrationVersion,
    result::QueryResult,
    sql_types::{Binary, Nullable},
};

use crate::driver::{
    Driver,
    retry::{Failed, RetryOn, retry},
};

/// Returns the name of the current database, if there is one.
///
/// The query reads the name as UTF-8 bytes. The server would convert text to the session's character set, and replace
/// any character that this set lacks with `?`. The `LIMIT` overrides `sql_select_limit`, which may be 0.
pub(crate) async fn current_database<D: Driver<C>, C>(conn: &mut C) -> Result<Option<String>, Failed> {
    let query = || sql::<Nullable<Binary>>("SELECT CAST(DATABASE() AS BINARY) LIMIT 1");
    let names: Vec<Option<Vec<u8>>> = retry!(D, conn, RetryOn::UnknownError, D::rows(conn, query()).await)?;
    Ok(names.into_iter().flatten().next().map(|name| String::from_utf8_lossy(&name).into_owned()))
}

/// Returns whether Diesel's table of migrations exists and is readable. The query is sent as text.
pub(crate) async fn can_read_versions<D: Driver<C>, C>(conn: &mut C) -> bool {
    D::batch(conn, "SELECT 1 FROM __diesel_schema_migrations LIMIT 0").await.is_ok()
}

/// Returns the rows of Diesel's table, highest version first. Unlike Diesel's harness, this function creates no table,
/// so it needs no lock. The `LIMIT` overrides `sql_select_limit`.
pub(crate) async fn applied_versions<D: Driver<C>, C>(conn: &mut C) -> QueryResult<Vec<MigrationVersion<'static>>> {
    let query = "SELECT CAST(version AS BINARY) FROM __diesel_schema_migrations ORDER BY version DESC LIMIT 4294967295";
    let versions: Vec<Vec<u8>> = D::rows(conn, sql::<Binary>(query)).await?;
    Ok(versions.iter().map(|version| String::from_utf8_lossy(version).into_owned().into()).collect())
}
