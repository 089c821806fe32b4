//! The queries around locked migrations.

use diesel::{
    dsl::sql,
    result::QueryResult,
    sql_types::{Binary, Bool, Nullable},
};

use crate::driver::{
    Driver,
    retry::{Failed, RetryOn, batch_with_retry, retry},
};

/// The name of the current database, if there is one.
///
/// As bytes, which are UTF-8: a text, the server converts to the session's character set, and if that lacks a character,
/// to `?`. With a limit, for `sql_select_limit` may be 0.
pub(crate) async fn current_database<D: Driver<C>, C>(conn: &mut C) -> Result<Option<String>, Failed> {
    let question = || sql::<Nullable<Binary>>("SELECT CAST(DATABASE() AS BINARY) LIMIT 1");
    let names: Vec<Option<Vec<u8>>> = retry!(D, conn, RetryOn::UnknownError, D::rows(conn, question()).await)?;
    Ok(names.into_iter().flatten().next().map(|name| String::from_utf8_lossy(&name).into_owned()))
}

/// Returns the versions that Diesel has recorded. Unlike Diesel's harness, it creates no table, so it needs no lock.
pub(crate) async fn applied_versions<D: Driver<C>, C>(conn: &mut C) -> QueryResult<Vec<Vec<u8>>> {
    D::rows(conn, sql::<Binary>("SELECT CAST(version AS BINARY) FROM __diesel_schema_migrations")).await
}

/// Notes in the session whether successful migrations are the only reason why its connection is marked broken.
pub(crate) async fn set_migrated<D: Driver<C>, C>(conn: &mut C, is_migrated: bool) -> QueryResult<()> {
    batch_with_retry::<D, C>(conn, &format!("SET @diesel_named_lock_migrated = {is_migrated}")).await
}

/// Returns what [`set_migrated`] has noted.
pub(crate) async fn is_migrated<D: Driver<C>, C>(conn: &mut C) -> bool {
    let query = || sql::<Bool>("SELECT @diesel_named_lock_migrated <=> TRUE LIMIT 1");
    retry!(D, conn, RetryOn::UnknownError, D::rows::<_, bool>(conn, query()).await).is_ok_and(|rows| rows == [true])
}
