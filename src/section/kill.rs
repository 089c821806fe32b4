//! Kills the session that holds a lock. That session may be this connection's own session or another one.

use std::time::Duration;

use diesel::result::{DatabaseErrorKind, Error, QueryResult};

use super::queries::who_holds;
pub(crate) use crate::driver::kill::kill_own;
use crate::{
    driver::{
        Driver,
        abort::{self, Sent},
        out_of_sync::OutOfSync,
        retry::{DeferAbort, batch_with_retry, retry},
    },
    name::LockName,
    statement::kill::{ALLOW_KILL_WITHOUT_MAJORITY, Kill},
    value_types::ConnectionId,
};

/// Kills `session` if it holds the lock, and waits until it no longer holds the lock.
///
/// Returns `false` if no kill took place, because the session had already released the lock or did not appear to hold
/// the lock. The holder is checked before the `KILL`, because this connection may lead to another server, where an
/// unrelated session has the same id.
///
/// # Errors
///
/// Returns an error if the session keeps holding the lock. If the `KILL` is refused because this account is not allowed
/// to kill the session, this function stops waiting after one second. If the session is only slow to end, this function
/// stops waiting after ten seconds.
pub(crate) async fn kill_holder<D: Driver<C>, C>(
    conn: &mut C,
    session: ConnectionId,
    name: &LockName,
) -> QueryResult<bool> {
    /// The pauses grow in steps of 1 ms up to one of these two values. The pauses then add up to one second or ten
    /// seconds, respectively. Most sessions are gone after the first pause.
    const LAST_PAUSE_IF_REFUSED: u64 = 44;
    const LAST_PAUSE: u64 = 140;

    let mut killed = Ok(());
    for pause in 0..=LAST_PAUSE {
        if pause > LAST_PAUSE_IF_REFUSED && killed.is_err() {
            break;
        }
        D::pause(Duration::from_millis(pause)).await;
        if who_holds::<D, C>(conn, name).await?.holder != Some(session) {
            // If no `KILL` of ours has succeeded, the session has ended or released the lock without our help.
            return Ok(pause > 0 && killed.is_ok());
        }
        let sent = D::execute(conn, Kill(session)).await;
        killed = match abort::pass_on::<D, C, _>(conn, sent, Sent::Prepared).await? {
            Err(error) if OutOfSync::is(&error) => {
                D::mark_broken(conn);
                return Err(error);
            }
            // An earlier `KILL` succeeded, so this one may have failed because the session is already gone.
            Err(_) if pause > 0 && killed.is_ok() => Ok(()),
            Err(_) => kill_without_majority::<D, C>(conn, session).await?,
            Ok(()) => Ok(()),
        };
    }
    let message = Box::new(format!("connection {session} still holds the lock ten seconds after `KILL`"));
    killed.and(Err(Error::DatabaseError(DatabaseErrorKind::Unknown, message)))
}

/// Retries `KILL` with `wsrep_dirty_reads` enabled, because a Galera node without a majority refuses a plain `KILL`.
///
/// Returns the result of the `KILL`. The outer error is an abort of Diesel's transaction.
async fn kill_without_majority<D: Driver<C>, C>(conn: &mut C, session: ConnectionId) -> QueryResult<QueryResult<()>> {
    let [allow, forbid] = ALLOW_KILL_WITHOUT_MAJORITY;
    let allowed = D::batch(conn, allow).await;
    if abort::pass_on::<D, C, _>(conn, allowed, Sent::AsText).await?.is_err() {
        // Send nothing after the `KILL`, because the caller may still want to read its error number.
        return Ok(D::execute(conn, Kill(session)).await);
    }
    let killed = D::execute(conn, Kill(session)).await;
    let (killed, mut abort) = (abort::pass_on::<D, C, _>(conn, killed, Sent::Prepared).await, None);
    if retry!(D, conn, DeferAbort(&mut abort), batch_with_retry::<D, C>(conn, forbid).await).is_err() {
        kill_own::<D, C>(conn).await;
    }
    abort.map_or(killed, Err)
}
