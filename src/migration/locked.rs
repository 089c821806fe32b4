//! Runs migrations under the lock, and keeps a session that they may have changed out of its pool.

use std::{any::TypeId, time::Duration};

use diesel::{
    connection::AnsiTransactionManager,
    migration::{MigrationSource, MigrationVersion},
};

use super::{
    committing::Committing,
    database_lock,
    error::MigrationError,
    sql::{applied_versions, is_migrated, set_migrated},
    versions,
};
use crate::driver::{
    blocking::{Blocking, ready},
    cache,
    status::{self, AnyConnection},
    transaction::commit_with_retry,
};

/// Returns whether every migration of `source` is known to be applied. In any doubt, the caller finds out under the lock.
pub(super) fn is_up_to_date<C: AnyConnection>(conn: &mut C, source: &impl MigrationSource<C::Backend>) -> bool {
    if status::depth(conn) != Ok(0) && !is_marked_by_migrations(conn) {
        return false;
    }
    let (Ok(wanted), Ok(applied)) = (source.migrations(), ready(applied_versions::<Blocking, C>(conn))) else {
        return false;
    };
    // Without autocommit, the query has begun a transaction, which could block the process that migrates.
    ready(commit_with_retry::<Blocking, C>(conn)).is_ok()
        && wanted.iter().all(|migration| applied.contains(&migration.name().version().to_string().into_bytes()))
}

pub(super) fn locked<C, T>(
    conn: &mut C,
    timeout: Duration,
    work: impl FnOnce(&mut Committing<'_, C>) -> Result<T, MigrationError>,
) -> Result<T, MigrationError>
where
    C: AnyConnection + 'static,
    T: AsRef<[MigrationVersion<'static>]> + Into<Vec<MigrationVersion<'static>>>,
{
    let lock = database_lock(conn)?.timeout(timeout);
    // A migration may panic, too.
    let mut conn = scopeguard::guard_on_unwind(conn, status::mark_broken);
    let was_marked = lift_mark(*conn);
    // Diesel caches the harness's statements, too.
    let work = |conn: &mut C| work(&mut Committing(conn)).inspect_err(|_| cache::clear(conn));
    let section = lock.section(*conn, work);
    match section.as_ref().map(|section| &section.value) {
        Ok(Err(MigrationError::Failed { .. })) => status::mark_broken(*conn),
        // The migrations of this crate change no setting of the session.
        Ok(Ok(done)) if is_pooled::<C>() && !done.as_ref().iter().all(versions::is_own) => mark_migrated(*conn),
        _ if was_marked => mark_migrated(*conn),
        _ => {}
    }
    let section = section?;
    match (section.value, section.error) {
        (Ok(done), Some(source)) => Err(MigrationError::Lost { done: done.into(), source }),
        (value, _) => value,
    }
}

/// Makes the pool close the connection at check-in, but lets more migrations run until then.
///
/// Diesel's mark does not say why it was set, so the reason is kept in the session.
fn mark_migrated<C: AnyConnection>(conn: &mut C) {
    if status::depth(conn) == Ok(0) && !status::is_in_test_transaction(conn) {
        // If this fails, the mark is simply permanent.
        let _ = ready(set_migrated::<Blocking, C>(conn, true));
    }
    status::mark_broken(conn);
}

fn is_marked_by_migrations<C: AnyConnection>(conn: &mut C) -> bool {
    status::depth(conn).is_err() && ready(is_migrated::<Blocking, C>(conn))
}

/// Undoes [`mark_migrated`], and returns whether there was such a mark.
fn lift_mark<C: AnyConnection>(conn: &mut C) -> bool {
    let is_lifted = is_marked_by_migrations(conn) && ready(set_migrated::<Blocking, C>(conn, false)).is_ok();
    if is_lifted {
        status::set_no_transaction(conn);
    }
    is_lifted
}

/// Whether the connection may return to a pool. Diesel's plain connection has this transaction manager. Connections of r2d2, and any other
/// that wraps one, have another.
fn is_pooled<C: AnyConnection + 'static>() -> bool {
    TypeId::of::<C::TransactionManager>() != TypeId::of::<AnsiTransactionManager>()
}
