//! Runs or reverts migrations under a [mark](crate::migration_mark), and decides whether a failed attempt keeps its
//! mark.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use diesel::{
    backend::Backend,
    connection::{BoxableConnection, SimpleConnection},
    migration::{Migration, MigrationVersion, Result},
    result::{Error as DieselError, QueryResult},
};
use diesel_migrations::MigrationHarness;
use log::warn;

use super::{
    adapter::{ClosureMigration, with_connection},
    error::{Aftermath, MigrationError},
    sql::{
        activity::Activity,
        changes::Changes,
        marks,
        outline::{Kind, Outline},
    },
    versions,
};
use crate::{
    driver::retry::has_state,
    migration_mark::{History, Mark, Step},
    section::log_line::TARGET,
};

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
            if marks::all_tables_roll_back(conn) { marks::remove_if_uncommitted(conn, mark) } else { Ok(()) }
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

/// Runs or reverts each migration, and returns their versions. `can_read_sql` is the result of [`Outline::can_read`]
/// for their source. The caller must have checked that each step with an unfinished attempt is safe to repeat.
pub(super) fn take_steps<'m, DB: Backend + 'm>(
    harness: &mut impl MigrationHarness<DB>,
    history: &History,
    can_read_sql: bool,
    steps: impl IntoIterator<Item = (Step, &'m Box<dyn Migration<DB>>)>,
) -> std::result::Result<Vec<MigrationVersion<'static>>, MigrationError> {
    let (mut call, mut done) = (Call { leftovers: history.leftovers.clone(), ..Call::default() }, Vec::new());
    for (step, migration) in steps {
        let version = migration.name().version().as_owned();
        let (recorded, statement, aftermath) = if versions::is_own(&version) {
            (step.record(harness, migration), None, Aftermath::Repeatable)
        } else {
            let earlier = history.attempts(step, &version);
            // A witness would wrongly show that nothing has been committed since its mark was written.
            call.leftovers.extend(earlier.iter().map(Mark::witness_row));
            let mut attempt = Attempt {
                migration,
                mark: Mark::new(step, &version).distinct_from(&earlier),
                earlier,
                outline: if can_read_sql { Outline::read(migration, step) } else { None },
                call: &mut call,
                statement: None,
                aftermath: Aftermath::Unchanged,
            };
            let marked = ClosureMigration::new(migration.name(), migration.metadata(), |conn| attempt.run(conn));
            (step.record(harness, &marked), attempt.statement, attempt.aftermath)
        };
        if let Err(source) = recorded {
            let name = migration.name().to_string();
            return Err(MigrationError::Failed { step, version, name, done, statement, aftermath, source });
        }
        done.push(version);
    }
    remove_leftovers(harness, &call.leftovers, &call.changes);
    Ok(done)
}

impl Step {
    /// Executes the migration's SQL or code, and records nothing.
    pub(super) fn apply<DB: Backend>(
        self,
        migration: &dyn Migration<DB>,
        conn: &mut dyn BoxableConnection<DB>,
    ) -> Result<()> {
        if self == Self::Run { migration.run(conn) } else { migration.revert(conn) }
    }

    /// Has the harness execute the migration and record the result, and commits that record.
    fn record<DB: Backend>(self, harness: &mut impl MigrationHarness<DB>, migration: &dyn Migration<DB>) -> Result<()> {
        let version = match self {
            Self::Run => harness.run_migration(migration)?,
            Self::Revert => harness.revert_migration(migration)?,
        };
        // This crate's migrations have no mark whose removal would end a transaction that Diesel's commit has chained.
        if migration.metadata().run_in_transaction() && !versions::is_own(&version) {
            return Ok(());
        }
        // Without a transaction, Diesel does not commit, so a session without autocommit could lose the record.
        let Err(first) = with_connection(harness, |conn| marks::commit(conn)) else { return Ok(()) };
        // On MariaDB, killing a commit that waits for a backup rolls the transaction back, so a retry succeeds with
        // nothing to commit. Only Diesel's table shows whether the record has survived.
        with_connection(harness, |conn| marks::send_and_commit(conn, Vec::new()))?;
        if harness.applied_migrations()?.contains(&version) == (self == Self::Run) { Ok(()) } else { Err(first) }
    }
}

/// The state that the attempts of one call pass on to each other.
#[derive(Default)]
struct Call {
    /// The rows to delete together with the next mark, which saves a commit for each migration.
    leftovers: Vec<String>,
    changes: Changes,
    /// The result of [`marks::is_witness_harmless`], until a migration may have changed it.
    is_witness_harmless: Option<bool>,
}

struct Attempt<'a, DB> {
    migration: &'a dyn Migration<DB>,
    mark: Mark,
    /// The marks of the unfinished attempts that this one repeats. They stay until it has succeeded, because another
    /// build may still have a file that is not safe to repeat.
    earlier: Vec<Mark>,
    /// The outline of the migration's SQL, if that is known.
    outline: Option<Outline>,
    call: &'a mut Call,
    statement: Option<u32>,
    /// What the user must be told if the attempt goes no further. Each step that changes the answer updates it first.
    aftermath: Aftermath,
}

impl<DB: Backend> Attempt<'_, DB> {
    fn run(&mut self, conn: &mut dyn BoxableConnection<DB>) -> Result<()> {
        self.write_mark(conn)?;
        let is_repeatable = self.outline.is_some_and(|sql| sql.is_repeatable);
        self.aftermath = if is_repeatable { Aftermath::Repeatable } else { Aftermath::Marked };
        let outcome = catch_unwind(AssertUnwindSafe(|| self.mark.step.apply(self.migration, conn)));
        if let Ok(Ok(())) = outcome {
            self.call.leftovers = self.earlier.iter().chain([&self.mark]).map(Mark::row).collect();
            self.call.is_witness_harmless.take_if(|_| self.outline.is_none_or(|sql| sql.may_change_engines));
            return Ok(self.return_to_table(conn)?);
        }
        // If the examination fails, as it does on a lost connection, the mark stays.
        let _ = self.examine(conn, outcome.as_ref().ok().and_then(|result| result.as_ref().err()?.downcast_ref()));
        outcome.unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn may_change_session(&self) -> bool {
        self.outline.is_none_or(|sql| sql.may_change_session)
    }

    fn return_to_table(&mut self, conn: &mut dyn SimpleConnection) -> QueryResult<()> {
        let may_be_away = self.may_change_session() || self.call.changes.database.is_some();
        if may_be_away { self.call.changes.update(conn) } else { Ok(()) }
    }

    fn write_mark(&mut self, conn: &mut dyn SimpleConnection) -> Result<()> {
        if self.may_change_session() {
            self.call.changes.take_baseline(conn)?;
        }
        let (in_transaction, call) = (self.migration.metadata().run_in_transaction(), &mut *self.call);
        // The uncommitted deletion of a witness holds Diesel's table, for which code in Rust might wait on another
        // connection. After a switch, other servers would also receive the witness without its deletion.
        let has_witness = in_transaction
            && self.outline.is_some_and(|sql| sql.needs_witness)
            && call.changes.switched.is_empty()
            && *call.is_witness_harmless.get_or_insert_with(|| marks::is_witness_harmless(conn));
        let Call { leftovers, changes, .. } = call;
        let Err(error) = marks::begin(conn, &self.mark, leftovers, changes, in_transaction, has_witness) else {
            return Ok(());
        };
        if let Some(grant) = marks::missing_grant(conn, &self.mark) {
            return Err(format!("the account could not delete the migration's mark, so it needs: {grant}").into());
        }
        // The mark may be committed. On a read-only server, it is not, and deleting it would fail.
        let is_absent = marks::roll_back(conn).is_ok() && marks::has_row(conn, &self.mark.row(), 0);
        if !is_absent && marks::remove(conn, &self.mark.rows(), changes).is_err() {
            self.aftermath = Aftermath::UnchangedButMarked;
        }
        Err(error.into())
    }

    /// Rolls back what the failed migration has not committed, and removes the mark if the server confirms that nothing
    /// else is left. `error` is the migration's error, if it has Diesel's type.
    fn examine(&mut self, conn: &mut dyn SimpleConnection, error: Option<&DieselError>) -> QueryResult<()> {
        let activity = Activity::read(conn).ok();
        self.statement = self.outline.and(activity.as_ref()).and_then(Activity::failed_in_batch);
        let is_undone = marks::roll_back_migration(conn);
        let is_in_own_transaction =
            self.begins_with(Kind::BeginsTransaction) && marks::is_in_explicit_transaction(conn);
        marks::roll_back(conn)?;
        self.return_to_table(conn)?;

        let is_unchanged = match (is_undone, activity) {
            (Some(true), _) => true,
            (_, None) => false,
            // Inside a transaction, only a temporary table can be created. The server warns about those too.
            (Some(false), Some(activity)) => activity.has_created_table && marks::all_tables_roll_back(conn),
            (None, Some(activity)) if activity.is_empty() => true,
            (None, Some(activity)) => {
                let is_one_transaction = is_in_own_transaction && activity.begins == 1;
                // The witness is back if the server has rolled back the whole transaction, as after a deadlock.
                let was_aborted = marks::has_row(conn, &self.mark.witness_row(), 1);
                (is_one_transaction || was_aborted || self.failed_at_once(&activity))
                    && self.has_only_atomic_statements(&activity, error)
                    && (!activity.has_writes || marks::all_tables_roll_back(conn))
            }
        };
        // The rollback may have restored the witness and the leftovers.
        let (rows, changes) = ([&self.call.leftovers[..], &self.mark.rows()].concat(), &self.call.changes);
        if is_unchanged {
            self.aftermath = Aftermath::UnchangedButMarked;
            marks::remove(conn, &rows, changes)?;
            self.aftermath = Aftermath::Unchanged;
        } else if marks::is_repeatable(conn) {
            marks::remove(conn, &rows, changes)?;
            self.aftermath = Aftermath::Repeatable;
        } else {
            marks::keep(conn, &self.mark, &rows, changes)?;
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
