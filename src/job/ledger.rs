//! Executes the ledger's statements, retries them, and commits the writes.
//!
//! The start of a run is committed before the closure begins, and its end is committed before the lock is released.
//! This holds even if autocommit is off, or if raw SQL begins a transaction before the run or inside the closure.

use std::time::SystemTime;

use diesel::{
    result::{Error, QueryResult},
    sql_types::Binary,
};

use super::{
    row::{Row, RowId, RowSqlType, text},
    server_time::ServerTime,
    sql::{self, Fragment, Rows},
};
use crate::{
    driver::{
        Driver,
        retry::{Failed, RetryOn, pauses, retry},
        transaction::{commit, commit_with_retry, roll_back},
    },
    excerpt::first_chars,
    name::LockName,
};

/// The maximum length of a host name in the ledger, in characters.
const HOST_CHARS: usize = 255;

pub(super) async fn server_time<D: Driver<C>, C>(conn: &mut C) -> QueryResult<SystemTime> {
    let now = retry!(D, conn, RetryOn::UnknownError, D::rows::<_, ServerTime>(conn, sql::now()).await);
    now.map_err(|failed| failed.error)?.pop().map(|now| now.0).ok_or(Error::NotFound)
}

/// Reads rows from the ledger. Inside a transaction, the result comes from the transaction's snapshot and may be
/// outdated.
pub(super) async fn read<D: Driver<C>, C>(conn: &mut C, query: &Fragment<RowSqlType>) -> Result<Vec<Row>, Failed> {
    retry!(D, conn, RetryOn::UnknownError, D::rows(conn, query.clone()).await)
}

pub(super) async fn read_id<D: Driver<C>, C>(
    conn: &mut C,
    query: &Fragment<(Binary, Binary)>,
) -> Result<Option<RowId>, Failed> {
    Ok(retry!(D, conn, RetryOn::UnknownError, D::rows(conn, query.clone()).await)?.pop())
}

/// Returns the ids of the sessions that hold any of `locks`.
pub(super) async fn holders<D: Driver<C>, C>(conn: &mut C, locks: &[LockName]) -> Result<Vec<u64>, Failed> {
    let query = sql::listing::holders(locks);
    let holders: Vec<Option<u64>> = retry!(D, conn, RetryOn::UnknownError, D::rows(conn, query.clone()).await)?;
    Ok(holders.into_iter().flatten().collect())
}

pub(super) async fn has_no_key<D: Driver<C>, C>(conn: &mut C, row: &Row) -> Result<bool, Failed> {
    Ok(retry!(D, conn, RetryOn::UnknownError, D::rows::<_, bool>(conn, sql::has_no_key(row)).await)? == [true])
}

pub(super) async fn database<D: Driver<C>, C>(conn: &mut C) -> Result<Option<String>, Failed> {
    let mut names: Vec<Option<Vec<u8>>> = retry!(D, conn, RetryOn::UnknownError, D::rows(conn, sql::database()).await)?;
    Ok(names.pop().flatten().as_deref().map(text))
}

/// Commits after a read, unless the session autocommits. Without autocommit, a read begins a transaction, which would
/// keep its locks until it is ended.
pub(super) async fn end_read<D: Driver<C>, C>(conn: &mut C, autocommits: bool) -> Result<(), Failed> {
    if autocommits { Ok(()) } else { commit_with_retry::<D, C>(conn).await }
}

/// Executes and commits `change`, and returns the number of affected rows. The statement must be the only one in its
/// transaction, because the statement is retried after a rollback.
pub(super) async fn write<D: Driver<C>, C>(
    conn: &mut C,
    change: &Fragment,
    autocommits: bool,
) -> Result<usize, Failed> {
    let mut written = 0;
    retry!(D, conn, RetryOn::Rollback, write_once::<D, C>(conn, change, autocommits, &mut written).await)?;
    Ok(written)
}

async fn write_once<D: Driver<C>, C>(
    conn: &mut C,
    change: &Fragment,
    autocommits: bool,
    written: &mut usize,
) -> QueryResult<()> {
    // Keep the highest count of all attempts. If only the `COMMIT` was interrupted, the retry finds no rows left to
    // change.
    *written = D::change(conn, change.clone()).await?.max(*written);
    if autocommits { Ok(()) } else { commit::<D, C>(conn).await }
}

/// Executes and commits an `UPDATE` that is expected to match a row. The statement is retried if it matches none,
/// because an interrupted `UPDATE` can report zero rows without an error (see [`write_own_run`]).
pub(super) async fn update<D: Driver<C>, C>(conn: &mut C, update: &Fragment, autocommits: bool) -> Result<(), Failed> {
    for pause in pauses() {
        if retry!(D, conn, RetryOn::Rollback, D::change(conn, update.clone()).await)? > 0 {
            break;
        }
        D::pause(pause).await;
    }
    end_read::<D, C>(conn, autocommits).await
}

/// Stores `flags` in the `row` of this session's run, without a commit.
pub(super) async fn set_flags<D: Driver<C>, C>(conn: &mut C, row: Rows<'_>, flags: u64) -> QueryResult<()> {
    write_in_transaction::<D, C>(conn, row, &sql::set_flags(row, flags)).await
}

/// Executes an `UPDATE` of this session's run in the open transaction. Returns `NotFound` if it matches no row.
async fn write_in_transaction<D: Driver<C>, C>(conn: &mut C, rows: Rows<'_>, update: &Fragment) -> QueryResult<()> {
    // Don't retry if the server rolled back the transaction, because its earlier writes are gone.
    let written = retry!(D, conn, RetryOn::UnreadableError, write_own_run::<D, C>(conn, rows, update).await);
    (written.map_err(|failed| failed.error)? > 0).ok_or(Error::NotFound)
}

/// Records that this session's run succeeded. The record is committed atomically with any changes that the
/// closure left uncommitted. Returns `NotFound` if the last run in the ledger does not belong to this session, or if
/// `flags` are given and the row does not have them. With `flags`, `rows` must be the run's own row, and the commit may
/// have taken effect despite an error.
pub(super) async fn commit_success<D: Driver<C>, C>(
    conn: &mut C,
    rows: Rows<'_>,
    flags: Option<u64>,
) -> QueryResult<()> {
    let end = flags.map_or_else(|| sql::end(rows, None), |flags| sql::end_if_flagged(rows, flags));
    write_in_transaction::<D, C>(conn, rows, &end).await?;
    let Err(first) = commit::<D, C>(conn).await else { return Ok(()) };
    D::clear_cache(conn);
    // A second `COMMIT` that succeeds proves nothing, because it may have had nothing to commit. The first `COMMIT` may
    // have taken effect despite its error, or the transaction may have been rolled back. The server can roll back, for
    // example, if a commit is killed while it waits for a backup. So read the ledger afterwards to see whether the end
    // was recorded.
    //
    // With `flags`, the caller does that, because it must first read the server's warnings, which a read would clear.
    if commit_with_retry::<D, C>(conn).await.is_err() || flags.is_some() {
        return Err(first);
    }
    if has_own_run_ended::<D, C>(conn, rows).await == Some(true) { Ok(()) } else { Err(first) }
}

/// Returns whether the ledger shows an end for this session's run. Returns `None` if the ledger can't be read, or if
/// its last run does not belong to this session.
pub(super) async fn has_own_run_ended<D: Driver<C>, C>(conn: &mut C, rows: Rows<'_>) -> Option<bool> {
    read_own_run::<D, C>(conn, rows).await.ok()?.iter().map(Row::has_ended).max()
}

/// Returns those of `rows` whose last run belongs to this session, or `NotFound` if there are none.
pub(super) async fn read_own_run<D: Driver<C>, C>(conn: &mut C, rows: Rows<'_>) -> QueryResult<Vec<Row>> {
    let mut rows = read::<D, C>(conn, &sql::read(rows)).await.map_err(|failed| failed.error)?;
    rows.retain(Row::is_from_this_session);
    if rows.is_empty() { Err(Error::NotFound) } else { Ok(rows) }
}

/// Rolls back any changes that raw SQL in the closure left uncommitted, and records that this session's run failed.
///
/// Call this only after [`read_own_run`] has succeeded, because the closure may have replaced the connection with one
/// that has a different session, whose transaction must not be rolled back.
pub(super) async fn commit_failure<D: Driver<C>, C>(conn: &mut C, rows: Rows<'_>, error: &str) -> QueryResult<()> {
    let end = &sql::end(rows, Some(error));
    let written = retry!(D, conn, RetryOn::Rollback, write_failure::<D, C>(conn, rows, end).await);
    match written.map_err(|failed| failed.error)? {
        0 => Err(Error::NotFound),
        _ => Ok(()),
    }
}

async fn write_failure<D: Driver<C>, C>(conn: &mut C, rows: Rows<'_>, end: &Fragment) -> QueryResult<usize> {
    roll_back::<D, C>(conn).await?;
    let written = write_own_run::<D, C>(conn, rows, end).await?;
    commit::<D, C>(conn).await.map(|()| written)
}

/// Executes an `UPDATE` of this session's run, and returns the number of rows that it matched.
///
/// If `KILL QUERY` interrupts an `UPDATE`, MariaDB 11.8 may report zero rows instead of an error. So after zero rows,
/// the statement is retried if the ledger still has a row of this session.
async fn write_own_run<D: Driver<C>, C>(conn: &mut C, rows: Rows<'_>, update: &Fragment) -> QueryResult<usize> {
    for pause in pauses() {
        let written = D::change(conn, update.clone()).await?;
        if written > 0 || !D::rows(conn, sql::read(rows)).await?.iter().any(Row::is_from_this_session) {
            return Ok(written);
        }
        D::pause(pause).await;
    }
    Ok(0)
}

pub(super) fn host() -> String {
    first_chars(&gethostname::gethostname().to_string_lossy(), HOST_CHARS).to_owned()
}
