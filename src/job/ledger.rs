//! Reads from the ledger, and writes to it with a commit.
//!
//! The start is committed before the closure begins, and the end before the lock is released. That is so whatever raw
//! SQL has begun before or does in the closure, and also if autocommit is off.

use std::time::SystemTime;

use diesel::result::{Error, QueryResult};

use super::{
    row::{Row, RowSqlType, text},
    server_time::ServerTime,
    sql::{self, Fragment, Rows},
};
use crate::driver::{
    Driver,
    retry::{Failed, RetryOn, pauses, retry},
    transaction::{commit, commit_with_retry, roll_back},
};

/// The longest texts that the ledger keeps, in characters.
const ERROR_CHARS: usize = 1000;
const HOST_CHARS: usize = 255;

pub(super) async fn server_time<D: Driver<C>, C>(conn: &mut C) -> QueryResult<SystemTime> {
    let now = retry!(D, conn, RetryOn::UnknownError, D::rows::<_, ServerTime>(conn, sql::now()).await);
    now.map_err(|failed| failed.error)?.pop().map(|now| now.0).ok_or(Error::NotFound)
}

/// Reads the ledger as this session sees it. In a transaction, that is as of its beginning.
pub(super) async fn read<D: Driver<C>, C>(conn: &mut C, query: &Fragment<RowSqlType>) -> Result<Vec<Row>, Failed> {
    retry!(D, conn, RetryOn::UnknownError, D::rows(conn, query.clone()).await)
}

pub(super) async fn has_no_key<D: Driver<C>, C>(conn: &mut C, row: &Row) -> Result<bool, Failed> {
    Ok(retry!(D, conn, RetryOn::UnknownError, D::rows::<_, bool>(conn, sql::has_no_key(row)).await)? == [true])
}

pub(super) async fn database<D: Driver<C>, C>(conn: &mut C) -> Result<Option<String>, Failed> {
    let mut names: Vec<Option<Vec<u8>>> = retry!(D, conn, RetryOn::UnknownError, D::rows(conn, sql::database()).await)?;
    Ok(names.pop().flatten().as_deref().map(text))
}

/// Ends the transaction that a read begins without autocommit. Its locks would stay otherwise.
pub(super) async fn end_read<D: Driver<C>, C>(conn: &mut C, autocommits: bool) -> Result<(), Failed> {
    if autocommits { Ok(()) } else { commit_with_retry::<D, C>(conn).await }
}

/// Executes and commits a statement that is alone in its transaction. Returns the number of rows.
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
    // If only the `COMMIT` was interrupted, the retry finds nothing left to change.
    *written = D::change(conn, change.clone()).await?.max(*written);
    if autocommits { Ok(()) } else { commit::<D, C>(conn).await }
}

/// Executes and commits an `UPDATE` that should match a row. It is retried for the reason given at [`write_end`].
pub(super) async fn update<D: Driver<C>, C>(conn: &mut C, update: &Fragment) -> Result<(), Failed> {
    for pause in pauses() {
        if retry!(D, conn, RetryOn::Rollback, D::change(conn, update.clone()).await)? > 0 {
            break;
        }
        D::pause(pause).await;
    }
    commit_with_retry::<D, C>(conn).await
}

/// Writes that this session's run succeeded, and commits that together with what raw SQL in the closure left
/// uncommitted: both or neither. Returns `NotFound` if the last run in the ledger is not of this session.
pub(super) async fn commit_success<D: Driver<C>, C>(conn: &mut C, rows: Rows<'_>, end: &Fragment) -> QueryResult<()> {
    // Not retried if the server rolled back the transaction: what the closure wrote would be missing.
    let written = retry!(D, conn, RetryOn::UnreadableError, write_end::<D, C>(conn, rows, end).await);
    if written.map_err(|failed| failed.error)? == 0 {
        return Err(Error::NotFound);
    }
    let Err(first) = commit::<D, C>(conn).await else { return Ok(()) };
    D::clear_cache(conn);
    // The second attempt has nothing to commit if the first one succeeded after all, or was a rollback: a commit that
    // waits for a backup and is killed.
    if commit_with_retry::<D, C>(conn).await.is_err() {
        return Err(first);
    }
    let has_ended = |rows: Vec<Row>| rows.iter().any(|row| row.is_from_this_session() && row.has_ended());
    if read::<D, C>(conn, &sql::read(rows)).await.is_ok_and(has_ended) { Ok(()) } else { Err(first) }
}

/// Rolls back what raw SQL in the closure left uncommitted, and writes that this session's run failed. Returns
/// `NotFound` as [`commit_success`] does. Then nothing is rolled back, because this may be another session, which the
/// closure swapped in.
pub(super) async fn commit_failure<D: Driver<C>, C>(conn: &mut C, rows: Rows<'_>, end: &Fragment) -> QueryResult<()> {
    if !read::<D, C>(conn, &sql::read(rows)).await.map_err(|failed| failed.error)?.iter().any(Row::is_from_this_session)
    {
        return Err(Error::NotFound);
    }
    let written = retry!(D, conn, RetryOn::Rollback, write_failure::<D, C>(conn, rows, end).await);
    match written.map_err(|failed| failed.error)? {
        0 => Err(Error::NotFound),
        _ => Ok(()),
    }
}

async fn write_failure<D: Driver<C>, C>(conn: &mut C, rows: Rows<'_>, end: &Fragment) -> QueryResult<usize> {
    roll_back::<D, C>(conn).await?;
    let written = write_end::<D, C>(conn, rows, end).await?;
    commit::<D, C>(conn).await.map(|()| written)
}

/// Returns the number of rows written. If `KILL QUERY` interrupts an `UPDATE`, MariaDB 11.8 may report without an error
/// that no row was found. So it is retried as long as the row is there.
async fn write_end<D: Driver<C>, C>(conn: &mut C, rows: Rows<'_>, end: &Fragment) -> QueryResult<usize> {
    for pause in pauses() {
        let written = D::change(conn, end.clone()).await?;
        if written > 0 || !D::rows(conn, sql::read(rows)).await?.iter().any(Row::is_from_this_session) {
            return Ok(written);
        }
        D::pause(pause).await;
    }
    Ok(0)
}

pub(super) fn host() -> String {
    shortened(&gethostname::gethostname().to_string_lossy(), HOST_CHARS).to_owned()
}

/// MariaDB may treat an empty text as NULL, and NULL means success.
pub(super) fn storable_error(error: &str) -> &str {
    if error.is_empty() { "an error without a message" } else { shortened(error, ERROR_CHARS) }
}

/// Returns at most `chars` characters of `text`.
fn shortened(text: &str, chars: usize) -> &str {
    text.char_indices().nth(chars).map_or(text, |(end, _)| &text[..end])
}
