//! The SQL statements for the table `named_lock_fences`, which stores the last fencing token of each lock. This crate's
//! migrations create the table.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
    sql_types::{BigInt, Bool, Nullable, Unsigned},
};

use crate::{
    driver::{
        Driver,
        retry::{Failed, RetryOn, pauses, retry},
        transaction::commit,
    },
    name::LockName,
    statement::{
        Statement, backend::NamedLockBackend, cached, no_static_query_id, ping::Ping, push_bytes, push_name, push_table,
    },
};

/// Increments the lock's token, or inserts the first one. The new token passes through `LAST_INSERT_ID(value)`, which
/// stores it in the session, so that [`ReadToken`] can read it with `LAST_INSERT_ID()` (MySQL manual, "Information
/// Functions").
struct IssueToken<'a> {
    key: &'a [u8],
    /// The lowest token that may be issued.
    at_least: u64,
}

/// Reads three values: the token that [`IssueToken`] stored in the session, the autocommit setting, and whether the
/// session holds the lock. With `RESET`, the statement sets the stored token to 0 instead of reading it. Both forms
/// have almost the same text, so a proxy that routes statements by their text sends both to the same server.
pub(crate) struct ReadToken<'a, const RESET: bool> {
    lock: &'a LockName,
}

/// Increments the row's `checks` counter if `token` is the newest token. The update also locks the row. A locking read
/// would not be enough in a cluster, where only writes conflict between nodes (Galera documentation,
/// "Certification-Based Replication").
struct CountCheck<'a> {
    token: u64,
    key: &'a [u8],
}

/// Reads the newest token of a lock, and locks its row.
pub(crate) struct NewestToken<'a> {
    key: &'a [u8],
}

impl<DB: NamedLockBackend> QueryFragment<DB> for IssueToken<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        push_table(&mut out, "INSERT INTO named_lock_fences (name, token) VALUES (");
        push_bytes(&mut out, self.key)?;
        // Without the cast, `GREATEST` would mix a signed and an unsigned number, and might not return an integer.
        out.push_sql(&format!(
            ", LAST_INSERT_ID({0})) ON DUPLICATE KEY UPDATE token = \
             LAST_INSERT_ID(GREATEST(token + 1, CAST({0} AS UNSIGNED)))",
            self.at_least
        ));
        Ok(())
    }
}

impl<DB: NamedLockBackend, const RESET: bool> QueryFragment<DB> for ReadToken<'_, RESET> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql(if RESET { "LAST_INSERT_ID(0)" } else { "LAST_INSERT_ID()" });
        out.push_sql(", @@autocommit, IS_USED_LOCK(");
        push_name(&mut out, self.lock)?;
        out.push_sql(") <=> CONNECTION_ID()");
        Ok(())
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for CountCheck<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        push_table(&mut out, "UPDATE named_lock_fences SET checks = checks + 1 WHERE name = ");
        push_bytes(&mut out, self.key)?;
        out.push_sql(" AND token = ");
        DB::bind::<Unsigned<BigInt>, _>(&mut out, &self.token)
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for NewestToken<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        push_table(&mut out, "(SELECT token FROM named_lock_fences WHERE name = ");
        push_bytes(&mut out, self.key)?;
        // Use a locking read, because a plain read would establish the transaction's snapshot. MariaDB would then
        // refuse to change any row that is newer than the snapshot (error 1020).
        out.push_sql(" LIMIT 1 FOR UPDATE)");
        Ok(())
    }
}

impl<const RESET: bool> Query for ReadToken<'_, RESET> {
    type SqlType = (Unsigned<BigInt>, BigInt, Bool);
}

impl Query for NewestToken<'_> {
    type SqlType = Nullable<Unsigned<BigInt>>;
}

cached!(ReadToken<'_, true> => ReadToken<'static, true>, ReadToken<'_, false> => ReadToken<'static, false>);
no_static_query_id!(IssueToken<'_>, CountCheck<'_>, NewestToken<'_>);

impl<const RESET: bool> Statement for ReadToken<'_, RESET>
where
    Self: QueryId,
{
    type Row = (u64, i64, bool);
    type Response = Self::Row;

    fn read(&self, row: Self::Row) -> Self::Response {
        row
    }
}

impl Statement for NewestToken<'_> {
    type Row = Option<u64>;
    type Response = Self::Row;

    fn is_cached(&self) -> bool {
        false
    }

    fn read(&self, row: Self::Row) -> Self::Response {
        row
    }
}

/// Issues and commits the next token of `lock`, which is `at_least` or higher. Returns `None` unless the session that
/// holds the lock is also the session that issued the token.
///
/// No transaction may be open, because a failure here could roll back the application's changes.
///
/// If any of the statements that issue and read the token fails, a retry repeats all of them, because the value of
/// `LAST_INSERT_ID()` is undefined after an error (MySQL manual, "Information Functions"). The retry may skip a token,
/// which does no harm.
pub(crate) async fn next_token<D: Driver<C>, C>(
    conn: &mut C,
    lock: &LockName,
    key: &[u8],
    at_least: u64,
) -> Result<Option<u64>, Failed> {
    retry!(D, conn, RetryOn::Rollback, issue_token_once::<D, C>(conn, lock, key, at_least).await)
}

async fn issue_token_once<D: Driver<C>, C>(
    conn: &mut C,
    lock: &LockName,
    key: &[u8],
    at_least: u64,
) -> QueryResult<Option<u64>> {
    // Reset `LAST_INSERT_ID()` to 0 first. If the session that holds the lock has a nonzero value afterwards, that
    // value can only be the token from our `INSERT`.
    let (_, _, true) = D::query(conn, &ReadToken::<true> { lock }).await? else { return Ok(None) };
    D::change(conn, IssueToken { key, at_least }).await?;
    let (token, autocommit, is_held) = D::query(conn, &ReadToken::<false> { lock }).await?;
    if autocommit == 0 {
        commit::<D, C>(conn).await?;
    }
    Ok((is_held && token > 0).then_some(token))
}

/// Returns the newest token of the lock. If the result equals `token`, the row is locked, so no newer token can be
/// issued until the caller's transaction ends.
pub(crate) async fn locked_token<D: Driver<C>, C>(conn: &mut C, key: &[u8], token: u64) -> Result<Option<u64>, Failed> {
    retry!(D, conn, RetryOn::QueryKilled, locked_token_once::<D, C>(conn, key, token).await)
}

/// Makes one attempt at [`locked_token`]. If `KILL QUERY` interrupts [`CountCheck`] or [`NewestToken`], a server may
/// report that there is no row instead of returning an error. Both statements are therefore repeated several times
/// before we conclude that the lock has no token.
async fn locked_token_once<D: Driver<C>, C>(conn: &mut C, key: &[u8], token: u64) -> QueryResult<Option<u64>> {
    if D::IS_ASYNC {
        // If the application has cancelled a statement, its response may still be unread, and the `UPDATE` could
        // mistake that response for its own. Send a ping first, because the ping's nonce reveals a response that
        // belongs to another statement.
        D::query(conn, &Ping).await?;
    }
    for pause in pauses() {
        if D::change(conn, CountCheck { token, key }).await? > 0 {
            return Ok(Some(token));
        }
        let newest = D::query(conn, &NewestToken { key }).await?;
        if newest.is_some_and(|newest| newest != token) {
            return Ok(newest);
        }
        D::pause(pause).await;
    }
    Ok(None)
}

#[cfg(test)]
impl<const RESET: bool> crate::driver::test_doubles::script::Scripted for ReadToken<'_, RESET> {}

#[cfg(test)]
impl crate::driver::test_doubles::script::Scripted for NewestToken<'_> {}
