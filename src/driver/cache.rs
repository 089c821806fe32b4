//! Empties Diesel's statement cache, and keeps the application's setting of it.
//!
//! When a cached statement that has failed is executed again, libmariadb may hang for ever, and libmysqlclient may
//! repeat the old error. Diesel can only drop it by switching the whole cache off, and does not tell whether the cache
//! was on.

use diesel::{
    connection::CacheSize,
    query_builder::{AstPass, QueryFragment, QueryId},
    result::QueryResult,
};
use scopeguard::ScopeGuard;

use super::{connection::AnyConnection, hook, kind::wraps_async};
use crate::statement::backend::NamedLockBackend;

/// `KILL QUERY` may interrupt the probe, too.
const PROBE_ATTEMPTS: usize = 10;

/// Sends a cached query, and empties the cache if that fails.
pub(super) fn clear_on_error<C: AnyConnection, T, E>(
    conn: &mut C,
    send: impl FnOnce(&mut C) -> Result<T, E>,
) -> Result<T, E> {
    // After a hook of the application has panicked, no probe can be sent.
    let mut conn = scopeguard::guard(conn, switch_off);
    let result = send(*conn);
    let conn = ScopeGuard::into_inner(conn);
    result.inspect_err(|_| clear(conn))
}

/// Empties the cache after a failed statement.
pub(crate) fn clear<C: AnyConnection>(conn: &mut C) {
    // That driver never hangs on a failed statement, and would leave all cached ones open on the server.
    if !wraps_async::<C>() {
        clear_on_any_driver(conn);
    }
}

/// Empties the cache. If its setting can't be found out, it stays off, which is slower but never wrong.
///
/// The probe overwrites the server's record of the last error.
pub(crate) fn clear_on_any_driver<C: AnyConnection>(conn: &mut C) {
    let was_on = {
        let mut conn = scopeguard::guard(&mut *conn, switch_off);
        (0..PROBE_ATTEMPTS).find_map(|_| is_on(*conn).ok())
    };
    if was_on == Some(true) {
        conn.set_prepared_statement_cache_size(CacheSize::Unbounded);
    }
    hook::reset(conn);
}

fn switch_off<C: AnyConnection>(conn: &mut C) {
    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
}

/// Both probes have the same key. So with a cache, the first is executed twice, and only the second would affect a row.
fn is_on<C: AnyConnection>(conn: &mut C) -> QueryResult<bool> {
    conn.execute_returning_count(&Probe("SET @diesel_named_lock_probe = 0"))?;
    Ok(conn.execute_returning_count(&Probe("SELECT 1 LIMIT 1 INTO @diesel_named_lock_probe"))? == 0)
}

#[derive(QueryId)]
struct Probe(&'static str);

impl<DB: NamedLockBackend> QueryFragment<DB> for Probe {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql(self.0);
        Ok(())
    }
}
