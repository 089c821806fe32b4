//! Kills a connection's own session.

use super::{Driver, retry::pauses};
use crate::statement::session::ExpireOwn;

/// Makes this connection's session kill itself, and marks the connection as broken. Soon afterwards, the server rolls
/// back any open transaction and frees the session's locks. If a pool keeps broken connections, the pool finds this
/// connection dead at the next checkout.
///
/// Failures are not reported, because if the connection is gone, its session has ended or soon will.
pub(crate) async fn kill_own<D: Driver<C>, C>(conn: &mut C) {
    D::mark_broken(conn);
    // `KILL QUERY` may interrupt our `KILL`. We can't detect the interruption, because a session that successfully
    // kills itself gets an error too. We therefore send the `KILL` several times. Once the connection is gone, the
    // remaining attempts send nothing.
    let mut pauses = pauses();
    while D::kill_own(conn).await {
        let Some(pause) = pauses.next() else {
            let _ = D::execute(conn, ExpireOwn).await;
            return;
        };
        D::pause(pause).await;
    }
}
