//! Runs or reverts migrations under a [mark](super::mark), and decides whether a failed attempt keeps its mark.

use std::{
    error::Error,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

use diesel::{
    backend::Backend,
    connection::{BoxableConnection, SimpleConnection},
    migration::{Migration, Result},
    result::{DatabaseErrorKind::SerializationFailure, Error as DieselError, QueryResult},
};
use diesel_migrations::MigrationHarness;
use log::warn;

use super::{
    adapter::{ClosureMigration, with_connection},
    error::Aftermath,
    mark::{History, Mark},
    sql::{
        activity::Activity,
        marks::{self, Changes, Transaction},
        outline::{Kind, Outline},
    },
    step::Step,
    versions,
};
use crate::{driver::retry::has_state, section::log_line::TARGET};

/// Reads Diesel's table, after removing the marks that need no repair. The caller must hold the lock, because the rows
/// of a running attempt look like those of a failed one.
pub(super) fn read_history<DB: Backend>(harness: &mut impl MigrationHarness<DB>) -> Result<History> {
    let history = History::new(harness.applied_migrations()?);
    if history.leftovers.is_empty() && history.uncommitted.is_empty() {
        return Ok(history);
    }
    remove_leftovers(harness, &history.leftovers, &Changes::default());
    for mark in &history.uncommitted {
        with_connection(harness, |conn| {
            if marks::all_tables_roll_back(conn)? { marks::remove_if_uncommitted(conn, mark) } else { Ok(()) }
        })?;
    }
    Ok(History::new(harness.applied_migrations()?))
}

/// A failure is only logged, because this crate ignores leftovers.
fn remove_leftovers<DB: Backend>(harness: &mut impl MigrationHarness<DB>, rows: &[String], changes: &Changes) {
    if !rows.is_empty()
        && let Err(error) = with_connection(harness, |conn| marks::remove(conn, rows, changes))
    {
        warn!(target: TARGET, "the rows {rows:?} in `__diesel_schema_migrations` are obsolete, but can't be deleted: {error}");
    }
}

pub(super) struct Failure {
    pub(super) source: Box<dyn Error + Send + Sync>,
    pub(super) statement: Option<u32>,
    pub(super) aftermath: Aftermath,
}

/// The attempts of one call.
pub(super) struct Attempts {
    /// The rows to delete together with the next mark, which saves a commit for each migration.
    leftovers: Vec<String>,
    changes: Changes,
    /// The result of [`Outline::can_read`] for the source of the migrations.
    can_read_sql: bool,
}

impl Attempts {
    pub(super) fn new(history: &History, can_read_sql: bool) -> Self {
        Self { leftovers: history.leftovers.clone(), changes: Changes::default(), can_read_sql }
    }

    /// Runs or reverts a migration, and has the harness record the result.
    pub(super) fn take<DB: Backend>(
        &mut self,
        harness: &mut impl MigrationHarness<DB>,
        step: Step,
        migration: &dyn Migration<DB>,
    ) -> std::result::Result<(), Failure> {
        if versions::is_own(&migration.name().version()) {
            let failure = |source| Failure { source, statement: None, aftermath: Aftermath::Repeatable };
            return step.record(migration, harness).map_err(failure);
        }
        let mut attempt = Attempt {
            migration,
            mark: Mark::new(step, &migration.name().version()),
            outline: if self.can_read_sql { Outline::read(migration, step) } else { None },
            statement: None,
            aftermath: Aftermath::Unchanged,
        };
        let marked = ClosureMigration::new(migration.name(), migration.metadata(), |conn| attempt.run(conn, self));
        let mut recorded = step.record(&marked, harness);
        if recorded.is_ok() && !migration.metadata().run_in_transaction() {
            // Without autocommit, the record is not committed yet, so it could be lost while the mark is deleted.
            // Diesel begins this query with `CREATE TABLE IF NOT EXISTS`, which commits.
            recorded = harness.applied_migrations().map(drop);
        }
        recorded.map_err(|source| Failure { source, statement: attempt.statement, aftermath: attempt.aftermath })
    }

    /// Removes the last mark. Call this after all attempts have succeeded.
    pub(super) fn finish<DB: Backend>(self, harness: &mut impl MigrationHarness<DB>) {
        remove_leftovers(harness, &self.leftovers, &self.changes);
    }
}

struct Attempt<'m, DB> {
    migration: &'m dyn Migration<DB>,
    mark: Mark,
    /// The outline of the migration's SQL, if that is known.
    outline: Option<Outline>,
    statement: Option<u32>,
    /// What the user must be told if the attempt goes no further. Each step that changes the answer updates it first.
    aftermath: Aftermath,
}

impl<DB: Backend> Attempt<'_, DB> {
    fn run(&mut self, conn: &mut dyn BoxableConnection<DB>, call: &mut Attempts) -> Result<()> {
        self.write_mark(conn, call)?;
        call.leftovers = self.mark.rows().into();
        self.aftermath = Aftermath::Marked;
        // If the examination fails, as it does on a lost connection, the mark stays.
        match catch_unwind(AssertUnwindSafe(|| self.mark.step.apply(self.migration, conn))) {
            Ok(Ok(())) => {
                call.changes = marks::return_to_table(conn)?;
                Ok(())
            }
            Ok(Err(error)) => {
                let _ = self.examine(conn, Some(&*error));
                Err(error)
            }
            Err(panic) => {
                let _ = self.examine(conn, None);
                resume_unwind(panic)
            }
        }
    }

    fn write_mark(&mut self, conn: &mut dyn SimpleConnection, call: &Attempts) -> Result<()> {
        let transaction =
            match (self.migration.metadata().run_in_transaction(), self.outline.is_some_and(|sql| sql.may_roll_back)) {
                (false, _) => Transaction::None,
                (true, true) => Transaction::WithoutWitness,
                (true, false) => Transaction::WithWitness,
            };
        let Err(error) = marks::begin(conn, &self.mark, &call.leftovers, transaction, &call.changes) else {
            return Ok(());
        };
        if let Some(grant) = marks::missing_grant(conn, &self.mark) {
            return Err(format!("the account could not delete the migration's mark, so it needs: {grant}").into());
        }
        // The mark may be committed. On a read-only server, it is not, and deleting it would fail.
        let removed = marks::roll_back(conn).and_then(|()| match marks::has_row(conn, &self.mark.row())? {
            true => marks::remove(conn, &self.mark.rows(), &call.changes),
            false => Ok(()),
        });
        if removed.is_err() {
            self.aftermath = Aftermath::UnchangedButMarked;
        }
        Err(error.into())
    }

    /// Rolls back what the failed migration has not committed, and removes the mark if nothing else is left. `error` is
    /// `None` after a panic.
    fn examine(
        &mut self,
        conn: &mut dyn SimpleConnection,
        error: Option<&(dyn Error + Send + Sync + 'static)>,
    ) -> QueryResult<()> {
        let activity = Activity::read(conn).ok();
        // Diesel's error type for files of SQL is private, so only the message shows that the migration is such a file.
        let prefix = format!("Failed to run {} with: ", self.migration.name());
        if self.outline.is_none() && error.is_some_and(|error| error.to_string().starts_with(&prefix)) {
            self.outline = Outline::read(self.migration, self.mark.step);
        }
        self.statement = self.outline.and(activity.as_ref()).and_then(Activity::failed_in_batch);
        let is_undone = marks::roll_back_migration(conn)?;
        let is_in_own_transaction =
            self.begins_with(Kind::BeginsTransaction) && marks::is_in_explicit_transaction(conn);
        marks::roll_back(conn)?;
        let changes = marks::return_to_table(conn)?;

        let is_unchanged = match (is_undone, activity) {
            (Some(true), _) => true,
            (_, None) => false,
            // Inside a transaction, only a temporary table can be created. The server warns about those too.
            (Some(false), Some(activity)) => activity.has_created_table && marks::all_tables_roll_back(conn)?,
            (None, Some(activity)) if activity.is_empty() => true,
            (None, Some(activity)) => {
                let error = error.and_then(|error| error.downcast_ref());
                let is_one_transaction = is_in_own_transaction && activity.begins == 1;
                (is_one_transaction || self.failed_at_once(&activity) || self.was_aborted(conn, error)?)
                    && self.has_only_atomic_statements(&activity, error)
                    && (!activity.has_writes || marks::all_tables_roll_back(conn)?)
            }
        };
        if is_unchanged {
            self.aftermath = Aftermath::UnchangedButMarked;
            marks::remove(conn, &self.mark.rows(), &changes)?;
            self.aftermath = Aftermath::Unchanged;
        } else if marks::is_repeatable(conn)? {
            marks::remove(conn, &self.mark.rows(), &changes)?;
            self.aftermath = Aftermath::Repeatable;
        } else {
            marks::keep(conn, &self.mark, &changes)?;
        }
        Ok(())
    }

    fn begins_with(&self, kind: Kind) -> bool {
        self.outline.is_some_and(|sql| sql.first == kind)
    }

    /// Returns whether the migration has failed at the first statement that could have changed anything.
    fn failed_at_once(&self, activity: &Activity) -> bool {
        match self.outline {
            Some(sql) => self.statement.is_some_and(|number| number <= sql.leading_sets + 1),
            None => activity.is_one_failed_statement(),
        }
    }

    /// Returns whether the server itself has rolled back the whole transaction, as it does after a deadlock.
    fn was_aborted(&self, conn: &mut dyn SimpleConnection, error: Option<&DieselError>) -> QueryResult<bool> {
        // A file ends at its first error. Code in Rust could have ignored an earlier deadlock, and gone on.
        let has_stopped =
            self.outline.is_some() || matches!(error, Some(DieselError::DatabaseError(SerializationFailure, _)));
        Ok(has_stopped && marks::has_row(conn, &self.mark.witness_row())?)
    }

    /// Returns whether the migration has sent nothing that ends a transaction, or that can leave a change behind when
    /// it fails.
    fn has_only_atomic_statements(&self, activity: &Activity, error: Option<&DieselError>) -> bool {
        const TABLE_EXISTS: &str = "42S01";
        let keeps_old_table =
            self.begins_with(Kind::CreatesTable) || error.is_some_and(|error| has_state(error, TABLE_EXISTS));
        !activity.has_ended_transaction
            && (!activity.has_compound || self.begins_with(Kind::DropsOneObject))
            && (!activity.has_created_table || keeps_old_table)
    }
}
