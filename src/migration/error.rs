//! The error of migrations, with how far they came.

use std::{error::Error, fmt};

use diesel::{migration::MigrationVersion, result::Error::DatabaseError};

use super::{IDLE_LIMIT, versions};
use crate::error::NamedLockError;

/// The error of migrations under a lock, with what was done before.
///
/// ```no_run
/// # use std::time::Duration;
/// # use diesel::MysqlConnection;
/// # use diesel_migrations::{EmbeddedMigrations, embed_migrations};
/// # use diesel_named_lock::migration::{MigrationError, MigrationExt};
/// # const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
/// # fn start(conn: &mut MysqlConnection) {
/// match conn.run_pending_migrations_locked(MIGRATIONS, Duration::from_secs(600)) {
///     Ok(ran) => println!("{} migrations run", ran.len()),
///     Err(MigrationError::Failed { version, .. }) => eprintln!("the schema may be half-way in {version}"),
///     Err(error) => eprintln!("{error}"),
/// }
/// # }
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MigrationError {
    /// The lock was not acquired. No migration has run, and nothing is held. In a section of your own, it may also be
    /// that the lock was lost: see the [variant](NamedLockError).
    #[error(transparent)]
    Lock(#[from] NamedLockError),

    /// No database is selected on this connection, so there is nothing to migrate. Nothing has run.
    #[error("no database is selected on this connection: name the database to migrate in its URL")]
    NoDatabase,

    /// It could not be found out which migrations are pending, for example because `KILL QUERY` interrupted a query of
    /// the harness. Nothing has run.
    #[error(
        "no migration was run or reverted, because the pending and applied migrations could not be determined: {source}"
    )]
    #[non_exhaustive]
    Unplanned {
        /// The error of the server, of the source of the migrations, or of the harness.
        r#source: Box<dyn Error + Send + Sync>,
    },

    /// A migration failed, or its session was killed in the middle of it. **A part of it may be in place**: MySQL
    /// commits each `CREATE`, `ALTER` and `DROP` by itself.
    ///
    /// As long as a part is in place, every later run fails at this version. [`MigrationExt`](super::MigrationExt) has
    /// killed the session, whose state is unknown. Use a new connection.
    #[error(
        "migration {name} failed to {step} (version {version}; completed before it: {}), and may be partly applied: \
         {} on a new connection; the cause: {source}",
        listed(.done),
        advice(.version, .source.as_ref())
    )]
    #[non_exhaustive]
    Failed {
        /// Whether it was to be run or reverted.
        step: Step,
        /// The version that failed.
        version: MigrationVersion<'static>,
        /// The full name of the migration.
        name: String,
        /// What this call had run or reverted before, in this order.
        done: Vec<MigrationVersion<'static>>,
        /// The error of the server or of the harness.
        r#source: Box<dyn Error + Send + Sync>,
    },

    /// Everything succeeded, but at the end the server did not confirm that this session still held the lock.
    #[error("the migrations have finished ({}), but another process may have migrated meanwhile: {source}", listed(.done))]
    #[non_exhaustive]
    Lost {
        /// What this call ran or reverted, in this order.
        done: Vec<MigrationVersion<'static>>,
        /// The error of the lock.
        r#source: NamedLockError,
    },
}

impl MigrationError {
    pub(super) fn unplanned(source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Unplanned { source: source.into() }
    }

    /// Adds the likely reason for a lost connection to the message of the cause. The cause keeps its type, because
    /// programs may downcast it.
    pub(super) fn mention_idle_limit(&mut self) {
        if let Self::Failed { source, .. } = self
            && let Some(DatabaseError(_, cause)) = source.downcast_mut()
        {
            *cause = Box::new(format!(
                "{} (the server closes a connection that a migration leaves idle for {IDLE_LIMIT:?}; if this one computes for longer, \
                 begin it with `SET SESSION wait_timeout = 600`)",
                cause.message()
            ));
        }
    }
}

/// What was to be done with a migration. A part of [`MigrationError::Failed`].
///
/// ```
/// use diesel_named_lock::migration::Step;
///
/// assert_eq!(Step::Revert.to_string(), "revert");
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Its `up.sql`.
    Run,
    /// Its `down.sql`.
    Revert,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Run => "run",
            Self::Revert => "revert",
        })
    }
}

/// Undoing a migration of this crate would reset the fencing tokens. A copy of one may have any version, but its error
/// names the table.
fn advice(version: &MigrationVersion<'_>, cause: &dyn Error) -> &'static str {
    if versions::is_own(version) || cause.to_string().contains("named_lock_") {
        "keep the tables of diesel-named-lock, which hold its tokens and runs; its current migrations are safe to repeat, so remove \
         the cause (such as a long transaction, a copy of its old SQL, or an upgrade without `GRANT CREATE, ALTER, SELECT` on \
         these tables) and try again"
    } else {
        "compare the schema with its SQL, undo or finish that part by hand, then try again"
    }
}

fn listed(done: &[MigrationVersion<'_>]) -> String {
    match done {
        [] => "none".into(),
        versions => versions.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
    }
}
