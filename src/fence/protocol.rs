//! The logic for issuing and checking tokens. The blocking and async functions share this code.

use diesel::result::Error as Diesel;

use super::{FencingToken, error::FenceError, sql};
use crate::{
    driver::{
        Driver,
        retry::{Failed, UNKNOWN_COLUMN},
        state_query::read_state,
    },
    name::{self, LockName},
    section::raw_transaction::commit_unless_raw,
};

pub(crate) async fn next_token<D: Driver<C>, C>(conn: &mut C, name: LockName) -> Result<FencingToken, FenceError> {
    if D::depth(conn)? > 0 {
        return Err(FenceError::InTransaction { name });
    }
    let state = read_state::<D, C>(conn).await.map_err(|failed| no_token(failed, &name))?;
    if !commit_unless_raw::<D, C>(conn, state).await.map_err(|failed| no_token(failed, &name))? {
        return Err(FenceError::InTransaction { name });
    }
    issue::<D, C>(conn, &name, FencingToken(1)).await
}

/// Issues a token that becomes the newest token of both locks.
#[cfg(feature = "cli")]
pub(crate) async fn next_common_token<D: Driver<C>, C>(
    conn: &mut C,
    [mut name, mut other]: [&LockName; 2],
) -> Result<FencingToken, FenceError> {
    let mut token = next_token::<D, C>(conn, name.clone()).await?;
    loop {
        let of_other = issue::<D, C>(conn, other, token).await?;
        if of_other == token {
            return Ok(token);
        }
        // The other lock was ahead, so raise this lock to its token.
        (name, other, token) = (other, name, of_other);
    }
}

async fn issue<D: Driver<C>, C>(
    conn: &mut C,
    name: &LockName,
    at_least: FencingToken,
) -> Result<FencingToken, FenceError> {
    let token = sql::next_token::<D, C>(conn, name, &key(name), at_least.get()).await;
    token
        .map_err(|failed| no_token(failed, name))?
        .map(FencingToken)
        .ok_or_else(|| FenceError::NotHeld { name: name.clone() })
}

fn no_token(failed: Failed, name: &LockName) -> FenceError {
    to_fence_error(failed, name, |name, source| FenceError::NoToken { name, source })
}

pub(crate) async fn check<D: Driver<C>, C>(
    conn: &mut C,
    name: LockName,
    token: FencingToken,
) -> Result<(), FenceError> {
    if D::depth(conn)? == 0 {
        return Err(FenceError::NoTransaction { name });
    }
    let current = sql::locked_token::<D, C>(conn, &key(&name), token.get()).await;
    let current = current.map_err(|failed| to_fence_error(failed, &name, |_, source| FenceError::Database(source)))?;
    match current.map(FencingToken) {
        Some(current) if current == token => Ok(()),
        Some(current) if current > token => Err(FenceError::Stale { name, token, current }),
        current => Err(FenceError::Unknown { name, token, current }),
    }
}

/// Returns the key of the lock's row in `named_lock_fences`. The name is case-folded, so that all names that MySQL
/// treats as the same lock share one row.
fn key(name: &LockName) -> Vec<u8> {
    name::folded(name.as_str()).into_bytes()
}

/// Converts a failed statement into a [`FenceError`]. A missing table or column has its own variant, because a
/// migration would fix it. `other` creates the error for any other failure.
fn to_fence_error(failed: Failed, name: &LockName, other: impl FnOnce(LockName, Diesel) -> FenceError) -> FenceError {
    let name = name.clone();
    match failed.number {
        Some(UNKNOWN_COLUMN) => FenceError::OutdatedTable { name, source: failed.error },
        _ if failed.is_missing_table() => FenceError::NoTable { name, source: failed.error },
        _ => other(name, failed.error),
    }
}
