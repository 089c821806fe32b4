//! Kills a connection's own session.

use super::{Driver, retry::pauses};
use crate::statement::kill::{ExpireOwn, KillOwn};

/// Makes this connection's session kill itself, and marks the connection as broken. The server rolls back any open
/// transaction, and frees the session's locks soon afterwards. If a pool keeps broken connections, the pool finds this
/// connection dead at the next checkout.
///
/// Failures are not reported, because if the connection is gone, its session has ended or soon will.
pub(crate) async fn kill_own<D: Driver<C>, C>(conn: &mut C) {
    D::mark_broken(conn);
    // `KILL QUERY` may interrupt the statement. We can't detect the interruption, because on MySQL and on Galera, a
    // successful attempt gets an error too. We therefore make several attempts. They end once the connection is
    // gone.
    let mut pauses = pauses();
    while D::kill_own(conn, KillOwn::WithoutCommit).await {
        let Some(pause) = pauses.next() else {
            // MariaDB gets a `KILL` only now, because on Galera, a `KILL` would commit the transaction after an
            // interrupted rollback.
            if D::kill_own(conn, KillOwn::ByKill).await {
                let _ = D::execute(conn, ExpireOwn).await;
            }
            return;
        };
        D::pause(pause).await;
    }
}
