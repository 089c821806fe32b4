//! Runs migrations under the lock, and then restores or kills their session.

use std::time::Duration;

use diesel::migration::{MigrationSource, MigrationVersion};
use diesel_migrations::MigrationHarness;
use log::{info, warn};
use scopeguard::ScopeGuard;

use super::{
    IDLE_LIMIT, LOCK_PREFIX,
    attempt::read_history,
    database_lock,
    error::MigrationError,
    retrying::Retrying,
    sql::{applied_versions, can_read_versions, settings::Settings},
    versions,
};
use crate::{
    driver::{
        blocking::{Blocking, ready},
        cache,
        connection::AnyConnection,
        proxysql,
        transaction::commit_with_retry,
        transaction_manager::TransactionStatus,
    },
    error::NamedLockError,
    lock::{
        NamedLock,
        blocking::section::{self, ActiveSection, kill_silently},
    },
    migration_mark::History,
    name::LockName,
    section::{log_line::TARGET, refusal::check_without_lock},
    value_types::IdleLimit,
};

/// The upper bound of a migration's idle limit, so that a vanished host can't block the others for hours.
const LONGEST_IDLE_LIMIT: Duration = Duration::from_mins(5);

/// Reads Diesel's table without acquiring the lock. Returns `None` if the table does not exist, or if a query fails.
pub(super) fn history_without_lock<C: AnyConnection>(conn: &mut C) -> Result<Option<History>, MigrationError> {
    if Blocking::depth(conn) != Ok(0) {
        return Ok(None);
    }
    // A prepared `SET` may follow.
    proxysql::keep_batches_working(conn).map_err(NamedLockError::Database)?;
    let Ok(checked) = ready(check_without_lock::<Blocking, C>(conn, &LockName::from_static(LOCK_PREFIX))) else {
        return Ok(None);
    };
    checked?;
    // Check that the table exists without preparing a statement. If the database was dropped and created again,
    // ProxySQL may still have our prepared query in its cache, and disconnects when it can't prepare that query again.
    let rows = ready(can_read_versions::<Blocking, C>(conn)).then(|| ready(applied_versions::<Blocking, C>(conn)));
    // Without autocommit, the queries have begun a transaction, which could block a process that is migrating. So
    // commit the transaction.
    let committed = ready(commit_with_retry::<Blocking, C>(conn));
    let (Some(Ok(rows)), Ok(())) = (rows, committed) else { return Ok(None) };
    Ok(Some(History::new(rows)))
}

/// Returns whether every migration of `source` is known to be applied, and none is partly reverted. Returns `false` if
/// a query fails, so that the caller checks again under the lock.
pub(super) fn is_up_to_date<C: AnyConnection + MigrationHarness<C::Backend>>(
    conn: &mut C,
    source: &impl MigrationSource<C::Backend>,
) -> Result<bool, MigrationError> {
    let (Some(history), Ok(wanted)) = (history_without_lock(conn)?, source.migrations()) else { return Ok(false) };
    versions::check(&wanted, &history.applied)?;
    let is_applied = wanted.iter().all(|migration| history.applied.contains(&migration.name().version()));
    let is_up_to_date = is_applied && !history.is_unfinished_in(&wanted);
    if is_up_to_date && !history.leftovers.is_empty() {
        // Diesel's own tools can't revert while a leftover exists, so remove it. That is not worth a wait or a failure.
        let _ = locked(conn, Duration::ZERO, |harness| {
            read_history(harness).map(|_| []).map_err(MigrationError::unplanned)
        });
    }
    Ok(is_up_to_date)
}

/// Calls `work` under the database's migration lock. `work` returns the versions that it ran or reverted.
pub(super) fn locked<C, T>(
    conn: &mut C,
    timeout: Duration,
    work: impl FnOnce(&mut Retrying<'_, C>) -> Result<T, MigrationError>,
) -> Result<T, MigrationError>
where
    C: AnyConnection,
    T: AsRef<[MigrationVersion<'static>]> + Into<Vec<MigrationVersion<'static>>>,
{
    let lock = database_lock(conn)?;
    // Half of the timeout lets a process that waits with the same timeout outlast a vanished holder.
    let mut idle_limit = (timeout / 2).clamp(IDLE_LIMIT, LONGEST_IDLE_LIMIT);
    let raised_limit = IdleLimit::new(idle_limit).map_err(NamedLockError::from)?;
    // A migration that panics may leave any settings behind, so the session is killed in that case.
    let mut conn = scopeguard::guard_on_unwind(conn, kill_silently);
    let mut is_dirty = false;
    let migrate = |conn: &mut C| {
        let before = ready(Settings::read::<Blocking, C>(conn)).map_err(MigrationError::unplanned)?;
        // A cached statement that has failed may hang if it runs again, and Diesel caches the harness's statements. So
        // clear the cache after an error.
        let outcome = work(&mut Retrying { conn, is_galera: before.is_galera() }).inspect_err(|_| cache::clear(conn));
        is_dirty = match &outcome {
            Ok(done) => !done.as_ref().is_empty() && !restore(conn, &before),
            Err(error) => matches!(error, MigrationError::Failed { .. }),
        };
        outcome
    };
    let section = acquire(&mut **conn, &lock, timeout).map(|mut active| {
        // If the session ends in the middle of a migration, that migration may need a repair. A waiter has begun
        // nothing, so raise the limit only now that the lock is held.
        let raised = if idle_limit > IDLE_LIMIT { active.raise_idle_limit(raised_limit) } else { Ok(()) };
        // The session's own `wait_timeout` may be shorter.
        idle_limit = active.tracker().idle_limit.unwrap_or(idle_limit);
        active.run(|conn| raised.map_err(MigrationError::unplanned).and_then(|()| migrate(conn)))
    });
    // Disarm the guard, since nothing has panicked here. If this call runs in a destructor during another panic, an
    // armed guard would kill the session.
    let conn = ScopeGuard::into_inner(conn);
    if is_dirty {
        kill_silently(conn);
    }
    let section = section?;
    match (section.value, section.error) {
        (Ok(done), Some(source)) => Err(MigrationError::Lost { done: done.into(), source }),
        (Err(mut error), Some(NamedLockError::Lost { .. })) if section.held >= idle_limit => {
            error.mention_idle_limit(idle_limit);
            Err(error)
        }
        (value, _) => value,
    }
}

/// Acquires the lock. If the lock is busy, this logs a message before waiting, because the program would otherwise
/// appear to hang at startup.
fn acquire<'c, C: AnyConnection>(
    conn: &'c mut C,
    lock: &NamedLock,
    timeout: Duration,
) -> Result<ActiveSection<&'c mut C>, NamedLockError> {
    match section::begin(conn, lock.locks().clone(), lock.clone().no_wait().request()?) {
        Ok(active) => Ok(active),
        Err((conn, NamedLockError::Timeout { name, .. })) if !timeout.is_zero() => {
            info!(target: TARGET, "waiting up to {timeout:?} for the migrations of another process, which holds named lock `{name}`");
            section::enter(conn, &lock.clone().timeout(timeout))
        }
        Err((conn, error)) => Err(section::with_holder(error, conn)),
    }
}

/// Restores the session's settings, and returns whether that succeeded. A failure is only logged, because the
/// migrations themselves have succeeded.
fn restore<C: AnyConnection>(conn: &mut C, settings: &Settings) -> bool {
    let Err(error) = ready(settings.restore::<Blocking, C>(conn)) else { return true };
    warn!(target: TARGET, "the migrations have succeeded, but their session is killed, since its settings can't be restored: {error}");
    false
}
