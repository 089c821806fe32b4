//! Killing the session that holds a lock.

use std::time::Duration;

use diesel::result::{DatabaseErrorKind, Error, QueryResult};

use super::queries::who_holds;
use crate::{
    driver::{
        Driver,
        out_of_sync::OutOfSync,
        retry::{batch_with_retry, pauses},
    },
    name::LockName,
    session::ConnectionId,
    statement::session::{ALLOW_KILL_WITHOUT_MAJORITY, ExpireOwn, Kill},
};

/// Kills the session of this connection, from within, and marks the connection broken. Soon after, the server rolls
/// back and frees the locks. A pool that ignores the mark finds the connection dead at its next checkout.
///
/// This is best effort: if the connection is gone, its session is gone, too, or soon will be.
pub(crate) async fn kill_own<D: Driver<C>, C>(conn: &mut C) {
    D::mark_broken(conn);
    // `KILL QUERY` may interrupt this statement, too. And it returns an error even if it succeeds. Once the connection
    // is gone, nothing more is sent.
    let mut pauses = pauses();
    while D::kill_own(conn).await {
        let Some(pause) = pauses.next() else {
            let _ = D::execute(conn, ExpireOwn).await;
            return;
        };
        D::pause(pause).await;
    }
}

/// Kills another session if it holds the lock, and waits until it no longer holds it. Returns `false` if it was not
/// killed: it released the lock first, or did not seem to hold it. This connection may even talk to another server,
/// whose session with this id is innocent.
///
/// # Errors
///
/// Returns an error if the session still holds the lock after one second, because this account may not kill it, or
/// after ten seconds, because it is slow to die.
pub(crate) async fn kill_holder<D: Driver<C>, C>(
    conn: &mut C,
    session: ConnectionId,
    name: &LockName,
) -> QueryResult<bool> {
    /// The longest pauses, in milliseconds: one second in total, and ten. Most sessions are gone after the first pause.
    const LAST_PAUSE_IF_REFUSED: u64 = 44;
    const LAST_PAUSE: u64 = 140;

    let mut killed = Ok(());
    for pause in 0..=LAST_PAUSE {
        if pause > LAST_PAUSE_IF_REFUSED && killed.is_err() {
            break;
        }
        D::pause(Duration::from_millis(pause)).await;
        if who_holds::<D, C>(conn, name).await?.holder != Some(session) {
            // After a `KILL` that failed, it has ended, or released the lock, by itself.
            return Ok(pause > 0 && killed.is_ok());
        }
        killed = match D::execute(conn, Kill(session)).await {
            Err(error) if OutOfSync::is(&error) => {
                D::mark_broken(conn);
                return Err(error);
            }
            // It was killed before, and may be gone by now.
            Err(_) if pause > 0 && killed.is_ok() => Ok(()),
            Err(_) => kill_without_majority::<D, C>(conn, session).await,
            Ok(()) => Ok(()),
        };
    }
    let message = Box::new(format!("connection {session} still holds the lock ten seconds after `KILL`"));
    killed.and(Err(Error::DatabaseError(DatabaseErrorKind::Unknown, message)))
}

/// A Galera node without a majority refuses a plain `KILL`.
async fn kill_without_majority<D: Driver<C>, C>(conn: &mut C, session: ConnectionId) -> QueryResult<()> {
    let [allow, forbid] = ALLOW_KILL_WITHOUT_MAJORITY;
    let allowed = D::batch(conn, allow).await.is_ok();
    let killed = D::execute(conn, Kill(session)).await;
    if allowed && batch_with_retry::<D, C>(conn, forbid).await.is_err() {
        kill_own::<D, C>(conn).await;
    }
    killed
}
