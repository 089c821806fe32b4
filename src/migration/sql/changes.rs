//! Finds the changes that migrations have made to their session, and that must not apply to the rows of a mark. As in
//! Diesel, they do apply to the later migrations of the same call.

use diesel::{connection::SimpleConnection, result::QueryResult};

use super::batch::{fail_if, holds, quote, read, send};
use crate::{migration_mark::TABLE, statement::transaction::COMMIT};

/// The variables that decide whether other servers receive the session's writes, each with the expression that reads
/// it. If only a mark's insertion reached those servers, they would keep that mark. If only its deletion did, their
/// replication would stop.
const SWITCHES: [(&str, &str); 2] = [("sql_log_bin", "@@sql_log_bin"), ("wsrep_on", "(0 /*M! + @@wsrep_on */)")];

#[derive(Default)]
pub(crate) struct Changes {
    has_baseline: bool,
    /// The database that a migration has selected with `USE`.
    pub(crate) database: Option<String>,
    /// The [`SWITCHES`] that differ from the baseline.
    pub(crate) switched: Vec<&'static str>,
}

impl Changes {
    /// Stores the session's state in user variables, unless an earlier call has done so.
    pub(crate) fn take_baseline(&mut self, conn: &mut dyn SimpleConnection) -> QueryResult<()> {
        if !self.has_baseline {
            let [log, galera] = SWITCHES.map(|(name, value)| format!("SET @diesel_named_lock_{name} = {value}"));
            send(conn, &[format!("{log}, @diesel_named_lock_database = DATABASE()")])?;
            // MariaDB lacks this variable if it was built without Galera.
            let _ = send(conn, &[galera]);
            self.has_baseline = true;
        }
        Ok(())
    }

    /// Compares the session with the baseline, and makes Diesel's table accessible again: unlocks tables, and returns
    /// to the original database.
    pub(crate) fn update(&mut self, conn: &mut dyn SimpleConnection) -> QueryResult<()> {
        let has_left = "NOT (CAST(DATABASE() AS BINARY) <=> CAST(@diesel_named_lock_database AS BINARY))";
        let differs = |(name, value): (&str, &str)| format!("{value} <> @diesel_named_lock_{name}");
        // After `LOCK TABLES`, the server refuses a table under an alias that was not locked.
        let fails_if_locked = format!("EXISTS (SELECT 1 FROM {TABLE} AS diesel_named_lock_alias WHERE FALSE)");
        (self.database, self.switched) = (None, Vec::new());
        if fail_if(conn, &format!("{fails_if_locked} OR {has_left} OR {}", SWITCHES.map(differs).join(" OR "))).is_ok()
        {
            return Ok(());
        }
        send(conn, &["UNLOCK TABLES"])?;
        self.switched.extend(SWITCHES.iter().filter(|&&switch| holds(conn, &differs(switch))).map(|(name, _)| name));
        let (selected, original) = (read(conn, "DATABASE()")?, read(conn, "@diesel_named_lock_database")?);
        send(conn, &[format!("USE {}", quote(&original))])?;
        self.database = Some(selected).filter(|name| !name.is_empty() && *name != original);
        fail_if(conn, has_left)
    }

    /// Surrounds `statements` with those that restore the switches and then change them again. A switch can't be set
    /// inside a transaction, so each of these steps begins with a commit.
    pub(super) fn around(&self, statements: Vec<String>) -> Vec<String> {
        let set = |operator| {
            let set = move |name| [COMMIT.into(), format!("SET {name} = (@diesel_named_lock_{name} {operator} 0)")];
            self.switched.iter().flat_map(set)
        };
        set("<>").chain(statements).chain(set("=")).collect()
    }
}
