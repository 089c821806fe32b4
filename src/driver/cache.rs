//! Clears Diesel's statement cache, and preserves the application's choice to enable or disable the cache.
//!
//! If a cached statement has failed and is executed again, libmariadb may hang forever, and libmysqlclient may repeat
//! the old error. The only way to evict the statement is to disable the whole cache. Diesel does not report whether the
//! cache is enabled. Before we disable the cache, we therefore determine its setting with a *probe* of two statements.
//! [`clear_after_first_query`] needs no probe.

use std::panic::{AssertUnwindSafe, catch_unwind};

use diesel::{
    connection::CacheSize,
    query_builder::{AstPass, QueryFragment, QueryId},
    result::QueryResult,
};
use scopeguard::ScopeGuard;

use super::{
    abort::{self, Sent},
    blocking::{Blocking, ready},
    connection::AnyConnection,
    hook,
    kind::wraps_async,
    retry::may_be_closed,
};
use crate::statement::backend::NamedLockBackend;

/// The maximum number of attempts to probe the cache setting. `KILL QUERY` may interrupt the probe, so it is retried.
const PROBE_ATTEMPTS: usize = 10;

/// How often the cache of a wrapped async connection is enabled again. This allows for an application's usual start.
const MAX_LEAKY_CLEARS: u8 = 4;

const DO: Probe<0> = Probe("DO @diesel_named_lock_probe");
const SET: Probe<1> = Probe("SET @diesel_named_lock_probe = 0");

/// Calls `send`, which sends a cached query, and clears the cache if the query fails.
pub(super) fn clear_on_error<C: AnyConnection, T, E>(
    conn: &mut C,
    send: impl FnOnce(&mut C) -> Result<T, E>,
) -> Result<T, E> {
    // If an instrumentation hook panics, we can't probe the cache setting, so the guard just disables the cache.
    let mut conn = scopeguard::guard(conn, switch_off);
    let result = send(*conn);
    let conn = ScopeGuard::into_inner(conn);
    result.inspect_err(|_| clear(conn))
}

/// Calls `send` without recording a failure. Use this for an uncached query, whose failure is no reason to clear the
/// cache.
pub(super) fn ignore_failure<C: AnyConnection, T>(conn: &mut C, send: impl FnOnce(&mut C) -> T) -> T {
    let had_failed = hook::has_failed(conn.instrumentation());
    let result = send(conn);
    if had_failed == Some(false) {
        hook::reset(conn.instrumentation());
    }
    result
}

/// Clears the cache after a failed statement, unless the connection wraps an async one.
pub(crate) fn clear<C: AnyConnection>(conn: &mut C) {
    // mysql_async never hangs on a failed statement, and clearing its cache would leave all the cached statements open
    // on the server.
    if wraps_async::<C>() { hook::reset(conn.instrumentation()) } else { clear_on_any_driver(conn) }
}

/// Clears the cache. If the probe can't determine whether the cache was enabled, the cache stays disabled, which is
/// slower but always correct.
///
/// The probe overwrites the server's record of the last error. If the probe receives an [abort], it kills the session.
pub(crate) fn clear_on_any_driver<C: AnyConnection>(conn: &mut C) {
    let was_on = {
        let mut conn = scopeguard::guard(&mut *conn, switch_off);
        // Prefer `DO`, because a prepared `SET` can break the application's batches behind ProxySQL (see `proxysql`).
        // The last attempt uses `SET`, because a Galera node without a majority refuses `DO`.
        (1..PROBE_ATTEMPTS).find_map(|_| probe(*conn, DO)).or_else(|| probe(*conn, SET))
    };
    if was_on == Some(true) && !has_leaked_too_often(conn) {
        conn.set_prepared_statement_cache_size(CacheSize::Unbounded);
    }
    hook::reset(conn.instrumentation());
}

/// Counts a clearing of the cache, and returns whether the cache must now stay disabled. diesel-async does not close
/// the statements that it evicts. So a connection that migrates one database after another would otherwise use up the
/// server's prepared statements.
fn has_leaked_too_often<C: AnyConnection>(conn: &mut C) -> bool {
    wraps_async::<C>()
        && hook::find(conn.instrumentation()).is_none_or(|hook| {
            hook.history.leaky_clears = hook.history.leaky_clears.saturating_add(1);
            hook.history.leaky_clears > MAX_LEAKY_CLEARS
        })
}

/// Clears the cache without executing a statement, because a statement may have failed before our hook was installed.
/// Call this right after the crate's first query on the connection, whether or not that query succeeded.
///
/// That query is a cacheable statement that nothing else sends. If the cache is enabled, the hook has therefore just
/// seen Diesel cache it. Later, this would prove nothing, since the application may disable the cache.
pub(super) fn clear_after_first_query<C: AnyConnection>(conn: &mut C) {
    if hook::find(conn.instrumentation()).is_some_and(|hook| hook.has_cached) {
        // An application's wrapper around a connection may implement the method below as a stub that panics. Nothing is
        // known to have failed, so let the section continue.
        let _ = catch_unwind(AssertUnwindSafe(|| {
            switch_off(conn);
            conn.set_prepared_statement_cache_size(CacheSize::Unbounded);
        }));
    } else if hook::is_applications(conn.instrumentation()) {
        // This hook may have replaced an earlier one, under which the query was already cached.
        clear(conn);
    }
}

fn switch_off<C: AnyConnection>(conn: &mut C) {
    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
}

/// Makes one attempt at the probe, and returns `None` if it fails and is worth repeating.
fn probe<C: AnyConnection, const KEY: u8>(conn: &mut C, first: Probe<KEY>) -> Option<bool> {
    let probed = is_on(conn, first);
    match ready(abort::pass_on::<Blocking, C, _>(conn, probed, Sent::Prepared)) {
        Ok(Err(error)) if may_be_closed(&error) => Some(false),
        Ok(probed) => probed.ok(),
        Err(abort) => {
            ready(abort::kill_session::<Blocking, C>(conn, "clearing the statement cache", &abort));
            None
        }
    }
}

/// Returns whether the statement cache is enabled.
///
/// The two statements have the same cache key. With a cache, `first` is therefore executed twice and affects no row.
/// Without a cache, the `SELECT` is executed and affects one row. MySQL 5.7 rejects it without `FROM DUAL`.
fn is_on<C: AnyConnection, const KEY: u8>(conn: &mut C, first: Probe<KEY>) -> QueryResult<bool> {
    conn.execute_returning_count(&first)?;
    Ok(conn.execute_returning_count(&Probe::<KEY>("SELECT 1 FROM DUAL LIMIT 1 INTO @diesel_named_lock_probe"))? == 0)
}

/// A statement whose cache key depends only on `KEY`, and not on its SQL.
struct Probe<const KEY: u8>(&'static str);

impl<const KEY: u8> QueryId for Probe<KEY> {
    type QueryId = Self;
    const HAS_STATIC_QUERY_ID: bool = true;
}

impl<DB: NamedLockBackend, const KEY: u8> QueryFragment<DB> for Probe<KEY> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql(self.0);
        Ok(())
    }
}
