//! The last fencing token of each lock: the table `named_lock_fences`, as this crate's migration makes it.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment, QueryId},
    result::QueryResult,
    sql_types::{BigInt, Bool, Nullable, Unsigned},
};

use crate::{
    driver::{
        Driver,
        retry::{Failed, RetryOn, pauses, retry},
        transaction::{commit, commit_first},
    },
    name::LockName,
    statement::{
        Statement, backend::NamedLockBackend, cached, not_cached, push_bytes, push_name, push_table, session::Ping,
    },
};

/// `LAST_INSERT_ID(value)` is `value` itself, which `LAST_INSERT_ID()` then tells (MySQL manual, "Information
/// Functions").
struct IssueToken<'a> {
    key: &'a [u8],
}

/// Returns the token, or with `RESET` sets it to 0. A proxy that routes by the text sends both forms to the same
/// server.
pub(crate) struct ReadToken<'a, const RESET: bool> {
    lock: &'a LockName,
}

/// If the token is the newest, locks the row and changes it, because only changes are in conflict between the nodes of
/// a cluster (Galera documentation, "Certification-Based Replication").
struct CountCheck<'a> {
    token: u64,
    key: &'a [u8],
}

pub(crate) struct NewestToken<'a> {
    key: &'a [u8],
}

impl<DB: NamedLockBackend> QueryFragment<DB> for IssueToken<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        push_table(&mut out, "INSERT INTO named_lock_fences (name, token) VALUES (");
        push_bytes(&mut out, self.key)?;
        out.push_sql(", LAST_INSERT_ID(1)) ON DUPLICATE KEY UPDATE token = LAST_INSERT_ID(token + 1)");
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
        // A plain read would begin the transaction's snapshot. Then MariaDB refuses to change rows that are newer
        // (1020).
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
not_cached!(IssueToken<'_>, CountCheck<'_>, NewestToken<'_>);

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

/// The next token of this lock, committed. A transaction that raw SQL has begun is committed first, so that a failure
/// here undoes nothing of the application's. MySQL has no variable that tells whether there is one.
///
/// Returns `None` unless one session holds the lock and has issued the token.
///
/// All statements are sent again if one fails: a token that is spent twice does no harm, and after an error, what
/// `LAST_INSERT_ID()` says is undefined (MySQL manual, "Information Functions").
pub(crate) async fn next_token<D: Driver<C>, C>(
    conn: &mut C,
    lock: &LockName,
    key: &[u8],
) -> Result<Option<u64>, Failed> {
    commit_first::<D, C>(conn).await?;
    retry!(D, conn, RetryOn::Rollback, issue_token_once::<D, C>(conn, lock, key).await)
}

async fn issue_token_once<D: Driver<C>, C>(conn: &mut C, lock: &LockName, key: &[u8]) -> QueryResult<Option<u64>> {
    // After the reset, a token in the session that holds the lock can only come from this `INSERT`.
    let (_, _, true) = D::query(conn, &ReadToken::<true> { lock }).await? else { return Ok(None) };
    D::change(conn, IssueToken { key }).await?;
    let (token, autocommit, is_held) = D::query(conn, &ReadToken::<false> { lock }).await?;
    if autocommit == 0 {
        commit::<D, C>(conn).await?;
    }
    Ok((is_held && token > 0).then_some(token))
}

/// Returns the newest token of this lock. If that is `token`, it stays the newest until the transaction around this
/// ends.
pub(crate) async fn locked_token<D: Driver<C>, C>(conn: &mut C, key: &[u8], token: u64) -> Result<Option<u64>, Failed> {
    retry!(D, conn, RetryOn::QueryKilled, locked_token_once::<D, C>(conn, key, token).await)
}

/// If `KILL QUERY` interrupts one of these, a server may report without an error that there is no row. So both are
/// repeated before that is believed.
async fn locked_token_once<D: Driver<C>, C>(conn: &mut C, key: &[u8], token: u64) -> QueryResult<Option<u64>> {
    if D::IS_ASYNC {
        // The `UPDATE` has no nonce, so it could read the result of a statement that the application has cancelled.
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
