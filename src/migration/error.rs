//! The error type for migrations.

use std::{
    error::Error,
    fmt,
    time::{Duration, SystemTime},
};

use diesel::{migration::MigrationVersion, result::Error::DatabaseError};

use super::versions;
use crate::{
    error::NamedLockError,
    migration_mark::{REPAIR_GUIDE, Step, describe},
};

/// An error from running or reverting migrations. The variants [`Failed`](Self::Failed) and [`Lost`](Self::Lost) list
/// the migrations that were completed. The `Debug` output contains the message.
///
/// ```no_run
/// # use std::time::Duration;
/// # use diesel::MysqlConnection;
/// # use diesel_migrations::{EmbeddedMigrations, embed_migrations};
/// # use diesel_named_lock::migration::{MigrationError, MigrationExt};
/// # const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
/// # fn start(conn: &mut MysqlConnection) {
/// match conn.run_pending_migrations_locked(MIGRATIONS, Duration::from_mins(10)) {
///     Ok(ran) => println!("{} migrations run", ran.len()),
///     Err(error @ MigrationError::Unfinished { .. }) => eprintln!("the database needs a repair: {error}"),
///     Err(error) => eprintln!("{error}"),
/// }
/// # }
/// ```
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum MigrationError {
    /// The lock was not acquired. No migration has run, and nothing is held. If you call the free functions inside your
    /// own section, this error can also mean that the lock was lost, so check the variant of the [`NamedLockError`].
    #[error("{}", explain(.0))]
    Lock(NamedLockError),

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

    /// Diesel's table can't record a migration's version, or can't tell it from another version. Nothing has run.
    #[error("no migration was run or reverted, because of migration {name}: {reason}")]
    #[non_exhaustive]
    InvalidVersion {
        /// The full name of the migration.
        name: String,
        /// What is wrong with its version, and what to do.
        reason: String,
    },

    /// A redo was refused, because a migration with a higher version is pending, as it is after that migration has
    /// failed. The redo would have reverted the migration before it. Nothing has run.
    #[error(
        "the redo was refused, because it would revert {name}, while the newer migration {pending} is pending; to \
         apply {pending}, run the pending migrations"
    )]
    #[non_exhaustive]
    NewerPending {
        /// The full name of the applied migration with the highest version.
        name: String,
        /// The full name of the pending migration.
        pending: String,
    },

    /// A revert was refused, because another process changed which migration is the last one while this call waited
    /// for the lock. For example, several processes have asked for the same revert. Nothing has run.
    #[error(
        "no migration was reverted, because another process has meanwhile changed the last applied migration from \
         {before} to {name}; repeat the call only if you want to revert {name}, and it is still the last one"
    )]
    #[non_exhaustive]
    LastChanged {
        /// The full name of the migration that was the last one when the call began.
        before: String,
        /// The full name of the migration that the call would have reverted.
        name: String,
    },

    /// An earlier attempt to run or revert a migration did not finish, and may have partly taken effect. This call has
    /// run and reverted nothing. The error is not transient: it lasts until you have [repaired the
    /// database](crate::docs::migrations#repairing-a-failed-migration) and cleared the attempt's mark.
    #[error(
        "no migration was run or reverted, because {}",
        describe(*.step, &match name {
            Some(name) => format!("migration {name} (version {version})"),
            None => format!("another build's migration (version {version})"),
        }, *.began, .clear).join("; ")
    )]
    #[non_exhaustive]
    Unfinished {
        /// Whether the migration was being run or reverted.
        step: Step,
        /// The version of the migration. If `name` is `None`, a hash replaces a version that is long or not
        /// alphanumeric.
        version: MigrationVersion<'static>,
        /// The full name of the migration, or `None` if this call's source does not contain the migration.
        name: Option<String>,
        /// When the attempt began, in whole seconds and by the clock of the host that made it.
        began: SystemTime,
        /// The statement that clears the mark, as the last step of the repair. It matches only this attempt's mark.
        /// A program [may execute it](crate::docs::migrations#clearing-a-mark-in-code) only if `name` is `None`,
        /// because the next call would otherwise repeat the migration.
        clear: String,
    },

    /// A migration failed, or its session ended in the middle of it. MySQL commits each `CREATE`, `ALTER` and `DROP` by
    /// itself, so a part of the migration may be in place. In that case, later calls return
    /// [`Unfinished`](Self::Unfinished) instead of repeating it.
    ///
    /// If you called a method of [`MigrationExt`](super::MigrationExt), it has killed the session, because the
    /// session's state is unknown. Use a new connection.
    #[error(
        "migration {name} failed to {step} (version {version}; {} before it: {}){}: {source}{}; {}",
        // A redo has reverted the migration that it then fails to run.
        if *step == Step::Revert || done.contains(version) { "reverted" } else { "completed" },
        listed(.done),
        .statement.map_or_else(String::new, |number| format!(" at statement {number}")),
        source.source().map_or_else(String::new, |cause| format!(": {cause}")),
        advice(*.step, .version, *.aftermath)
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
        /// The number of the statement that failed, counted from 1 within its file. This is `None` if the number is
        /// unknown, as it is after a lost connection, and for a source other than `embed_migrations!()` or
        /// `FileBasedMigrations`.
        statement: Option<u32>,
        /// What the migration has left in the database.
        aftermath: Aftermath,
        /// The error from the server or the harness.
        r#source: Box<dyn Error + Send + Sync>,
    },

    /// Everything succeeded, but at the end the server did not confirm that this session still held the lock. The
    /// call's work needs no repair. If the call was a revert, don't repeat it, because that would revert another
    /// migration.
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
    /// Returns whether the call has run nothing, and may succeed if you repeat it unchanged. That is the case if
    /// acquiring the lock failed with a [transient](NamedLockError::is_transient) error, such as a timeout.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Lock(error) if error.is_transient())
    }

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

impl From<NamedLockError> for MigrationError {
    fn from(error: NamedLockError) -> Self {
        Self::Lock(error)
    }
}

/// Returns the message of `error`, with advice that suits the methods of `MigrationExt`, which take no options.
fn explain(error: &NamedLockError) -> String {
    let NamedLockError::ReadOnly { name, .. } = error else { return error.to_string() };
    format!(
        "named lock `{}` was refused because the server is read-only: migrate on a new connection to the primary; to \
         migrate here with a privileged account, call a function such as `migration::run_pending` under \
         `migration::database_lock(conn)?.allow_read_only()`",
        name.escaped()
    )
}

/// Shows the message, because `unwrap` and `?` in `main` print nothing else.
impl fmt::Debug for MigrationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let variant = match self {
            Self::Lock(_) => "Lock",
            Self::NoDatabase => "NoDatabase",
            Self::Unplanned { .. } => "Unplanned",
            Self::InvalidVersion { .. } => "InvalidVersion",
            Self::NewerPending { .. } => "NewerPending",
            Self::LastChanged { .. } => "LastChanged",
            Self::Unfinished { .. } => "Unfinished",
            Self::Failed { .. } => "Failed",
            Self::Lost { .. } => "Lost",
        };
        write!(f, "{variant}: {self}")
    }
}

/// What a [failed](MigrationError::Failed) migration has left in the database. The error's message gives the matching
/// advice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Aftermath {
    /// The migration has changed nothing, or was rolled back completely. It needs no repair.
    Unchanged,
    /// The migration has changed nothing, but its mark could not be removed, for example because the connection was
    /// lost.
    UnchangedButMarked,
    /// The migration may have partly taken effect, so its mark stays until the
    /// [repair](crate::docs::migrations#repairing-a-failed-migration). If the connection was lost, the next call may
    /// still find that no repair is needed.
    Marked,
    /// The migration may have partly taken effect, but is [safe to
    /// repeat](crate::docs::migrations#a-migration-that-is-safe-to-repeat), as this crate's own migrations are.
    Repeatable,
}

/// Returns the advice that ends the message of a failed migration.
fn advice(step: Step, version: &MigrationVersion<'_>, aftermath: Aftermath) -> String {
    let retry = match step {
        // A failed run may be the second half of a redo, which can't be repeated.
        Step::Run => "and run the pending migrations",
        // The revert may have been recorded before the connection broke, or someone else may have repeated it since.
        // The same call would then revert the migration before this one.
        Step::Revert => "and, if it is still the last applied migration, repeat the call",
    };
    match aftermath {
        Aftermath::Unchanged => format!("it has changed nothing, so remove the cause {retry} on a new connection"),
        // The refusal may be about a later attempt that has changed data, so its `DELETE` alone is not safe.
        Aftermath::UnchangedButMarked => format!(
            "it has changed nothing, so remove the cause {retry} on a new connection; if that is refused, follow the \
             repair that the refusal names"
        ),
        Aftermath::Marked => {
            format!("it may have partly taken effect, and in that case is not repeated; follow {REPAIR_GUIDE}")
        }
        Aftermath::Repeatable if versions::is_own(version) => format!(
            "keep the tables of diesel-named-lock, which hold its tokens and runs; its current migrations are safe to \
             repeat, so remove the cause (such as a long transaction, a copy of its old SQL, or an upgrade without \
             `GRANT CREATE, ALTER, SELECT` on these tables) {retry} on a new connection"
        ),
        Aftermath::Repeatable => {
            format!("it declares that it is safe to repeat, so remove the cause {retry} on a new connection")
        }
    }
}

fn listed(done: &[MigrationVersion<'_>]) -> String {
    match done {
        [] => "none".into(),
        versions => versions.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
    }
}
