//! Restores the session settings that migrations have changed, so that the next user of the connection does not inherit
//! them.

use std::collections::BTreeMap;

use diesel::{
    dsl::sql,
    result::{Error, QueryResult},
    sql_types::{Binary, Nullable},
};

use super::{batch::quote, current_database};
use crate::driver::{
    Driver,
    retry::{Failed, RetryOn, batch_with_retry, retry},
};

/// Variables that change as a side effect of ordinary statements. They are not restored, because setting them would be
/// wrong or would need a privilege.
const NOT_SETTINGS: [&str; 8] = [
    "character_set_database",
    "collation_database",
    "identity",
    "insert_id",
    "last_insert_id",
    "rand_seed1",
    "rand_seed2",
    "statement_id",
];

/// The error numbers for setting a global or read-only variable. `SHOW SESSION VARIABLES` also lists such variables, so
/// these errors are ignored.
const NOT_SETTABLE: [i32; 3] = [1229, 1238, 1621];

/// The current database and the system variables of a session.
pub(crate) struct Settings {
    database: Option<String>,
    /// The variables are restored in alphabetical order. Setting a character set resets the matching collation, and
    /// this order restores the collation afterwards.
    variables: BTreeMap<String, String>,
}

impl Settings {
    pub(crate) async fn read<D: Driver<C>, C>(conn: &mut C) -> QueryResult<Self> {
        let database = current_database::<D, C>(conn).await.map_err(|failed| failed.error)?;
        let query = || sql::<(Binary, Nullable<Binary>)>("SHOW SESSION VARIABLES");
        let rows: Vec<(_, Option<_>)> =
            retry!(D, conn, RetryOn::UnknownError, D::rows(conn, query()).await).map_err(|failed| failed.error)?;
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        let variables = rows.into_iter().map(|(name, value)| (text(name), text(value.unwrap_or_default()))).collect();
        Ok(Self { database, variables })
    }

    pub(crate) fn is_galera(&self) -> bool {
        self.variables.get("wsrep_on").is_some_and(|value| value == "ON")
    }

    /// Unlocks tables and restores the current database. Also restores each variable that has changed since `self` was
    /// read.
    pub(crate) async fn restore<D: Driver<C>, C>(&self, conn: &mut C) -> QueryResult<()> {
        batch_with_retry::<D, C>(conn, "UNLOCK TABLES").await?;
        // Restore these variables first, because they also limit `SHOW SESSION VARIABLES`.
        let limit = |name| format!("{name} = {}", self.variables.get(name).map_or("DEFAULT", String::as_str));
        let limits = ["max_join_size", "sql_select_limit"].map(limit).join(", ");
        batch_with_retry::<D, C>(conn, &format!("SET {limits}")).await?;
        let now = Self::read::<D, C>(conn).await?;
        for (name, value) in &self.variables {
            if now.variables.get(name) != Some(value) && !NOT_SETTINGS.contains(&name.as_str()) {
                set::<D, C>(conn, name, value).await?;
            }
        }
        match &self.database {
            Some(name) if self.database != now.database => {
                batch_with_retry::<D, C>(conn, &format!("USE {}", quote(name))).await
            }
            _ => Ok(()),
        }
    }
}

async fn set<D: Driver<C>, C>(conn: &mut C, name: &str, shown: &str) -> QueryResult<()> {
    let value = match (name, shown) {
        // Setting `timestamp` to a number would freeze the session's clock.
        ("timestamp", _) | (_, "DEFAULT") => "DEFAULT".into(),
        // For these variables, `SHOW SESSION VARIABLES` displays NULL as an empty string.
        (
            "character_set_results"
            | "default_tmp_storage_engine"
            | "enforce_storage_engine"
            | "innodb_tmpdir"
            | "innodb_ft_user_stopword_table",
            "",
        ) => "NULL".into(),
        _ if shown.parse::<f64>().is_ok() => shown.into(),
        _ => format!("'{}'", shown.replace('\'', "''")),
    };
    let statement = format!("SET SESSION {name} = {value}");
    match retry!(D, conn, RetryOn::UnknownError, D::batch(conn, &statement).await) {
        Err(Failed { number, error }) if !number.is_some_and(|number| NOT_SETTABLE.contains(&number)) => {
            Err(Error::QueryBuilderError(format!("`{statement}` failed: {error}").into()))
        }
        _ => Ok(()),
    }
}
