//! The error type for migrations.

use std::{error::Error, fmt, time::Duration};

use diesel::{migration::MigrationVersion, result::Error::DatabaseError};

use super::versions;
use crate::error::NamedLockError;

/// An error from running or reverting migrations. The variants [`Failed`](Self::Failed) and [`Lost`](Self::Lost) list
/// the migrations that were completed.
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
///     Err(error @ MigrationError::Failed { .. }) => eprintln!("the database may need a repair: {error}"),
///     Err(error) => eprintln!("{error}"),
/// }
/// # }
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MigrationError {
    /// The lock was not acquired. No migration has run, and nothing is held. If you call the free functions inside your
    /// own section, this error can also mean that the lock was lost, so check the variant of the [`NamedLockError`].
    #[error(transparent)]
    Lock(#[from] NamedLockError),

    /// No database is selected on this connection, so there is nothing to migrate. Nothing has run.
    #[error("no database is selected on this connection: name the database to migrate in its URL")]
    NoDatabase,

    /// The pending or applied migrations could not be determined, for example because `KILL QUERY` interrupted a query
    /// of the harness. Nothing has run.
    #[error(
        "no migration was run or reverted, because the pending and applied migrations could not be determined: {source}"
    )]
    #[non_exhaustive]
    Unplanned {
        /// The error from the server, the migration source or the harness.
        r#source: Box<dyn Error + Send + Sync>,
    },

    /// A migration failed, or its session was killed in the middle of it. **A part of it may be in place**: MySQL
    /// commits each `CREATE`, `ALTER` and `DROP` by itself.
    ///
    /// **Don't retry before you have [repaired the database](crate::docs::migrations#repairing-a-failed-migration).**
    /// The next run starts this migration from its beginning, which can change the data twice. Another revert or redo
    /// may revert the previous migration. The error's message warns against a retry, but its `Debug` output does not.
    ///
    /// If you called a method of [`MigrationExt`](super::MigrationExt), it has killed the session, because the
    /// session's state is unknown. Use a new connection.
    #[error(
        "migration {name} failed to {step} (version {version}; {} before it: {}): {source}; {}",
        // A redo has reverted the migration that it then fails to run.
        if *step == Step::Revert || done.contains(version) { "reverted" } else { "completed" },
        listed(.done),
        advice(*.step, .version)
    )]
    #[non_exhaustive]
    Failed {
        /// Whether the migration was being run or reverted.
        step: Step,
        /// The version of the migration that failed.
        version: MigrationVersion<'static>,
        /// The full name of the migration.
        name: String,
        /// The versions of the migrations that this call ran or reverted before the failure, in the order of
        /// execution.
        done: Vec<MigrationVersion<'static>>,
        /// The error from the server or the harness.
        r#source: Box<dyn Error + Send + Sync>,
    },

    /// Everything succeeded, but at the end the server did not confirm that this session still held the lock.
    #[error("the migrations have finished ({}), but another process may have migrated meanwhile: {source}", listed(.done))]
    #[non_exhaustive]
    Lost {
        /// The versions of the migrations that this call ran or reverted, in the order of execution.
        done: Vec<MigrationVersion<'static>>,
        /// The error from the release of the lock.
        r#source: NamedLockError,
    },
}

impl MigrationError {
    pub(super) fn unplanned(source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Unplanned { source: source.into() }
    }

    /// Extends the message of the source error with the likely reason why the connection was lost. The source error
    /// keeps its type, because programs may downcast it.
    pub(super) fn mention_idle_limit(&mut self, limit: Duration) {
        if let Self::Failed { source, .. } = self
            && let Some(DatabaseError(_, cause)) = source.downcast_mut()
        {
            *cause = Box::new(format!(
                "{} (the server closes a connection that a migration leaves idle for {limit:?}; if this one computes for longer, \
                 begin it with `SET SESSION wait_timeout = 600`)",
                cause.message()
            ));
        }
    }
}

/// Whether a migration was being run or reverted when it [failed](MigrationError::Failed).
///
/// ```
/// use diesel_named_lock::migration::Step;
///
/// assert_eq!(Step::Revert.to_string(), "revert");
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The migration was being run (its `up.sql`).
    Run,
    /// The migration was being reverted (its `down.sql`).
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

/// Returns the advice that ends the message of a failed migration.
///
/// The failed step may be half of a redo. Once `version` is no longer recorded, repeating that call would revert the
/// previous migration, so the advice is never just to try again.
fn advice(step: Step, version: &MigrationVersion<'_>) -> &'static str {
    if step == Step::Run && versions::is_own(version) {
        "keep the tables of diesel-named-lock, which hold its tokens and runs; its current migrations are safe to \
         repeat, so remove the cause (such as a long transaction, a copy of its old SQL, or an upgrade without \
         `GRANT CREATE, ALTER, SELECT` on these tables) and run the pending migrations on a new connection, never a \
         redo"
    } else {
        "this or an earlier attempt may have partly taken effect, so a retry can damage data; stop all migrating \
         processes, and change nothing until you have read docs/migrations.md#repairing-a-failed-migration in \
         diesel-named-lock"
    }
}

fn listed(done: &[MigrationVersion<'_>]) -> String {
    match done {
        [] => "none".into(),
        versions => versions.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
    }
}
