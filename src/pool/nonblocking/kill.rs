//! Kills the session of a cancelled section.
//!
//! Closing the section's connection is not enough, because the server finishes a running statement before it notices
//! the closed connection. So a background task sends `KILL` on another connection of the pool.
//!
//! If the database stalls, many sections may be queued for a connection. Each of them would stall and be cancelled in
//! turn, and leave one more session on the server before the `KILL` got a connection. A section therefore *lends* the
//! connection that it has checked out to any waiting kill before it begins. Because no section begins while a kill is
//! waiting, the pool leaves at most one such session behind for each of its connections.

use std::{
    collections::VecDeque,
    error::Error,
    future::{pending, poll_fn},
    pin::{Pin, pin},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::Poll,
    time::Duration,
};

use tokio::{
    runtime::Handle,
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{Shared, connection_pool::ConnectionPool};
use crate::{
    driver::{close::Closable, nonblocking::Nonblocking},
    lock::{
        nonblocking::cancel::{AnyOwnedConnection, CloseOnDrop},
        owned::Owned,
    },
    name::names::Names,
    section::{kill::kill_holder, queries::who_holds, tracker::LockTracker},
    statement::backend::NamedLockBackend,
    value_types::ConnectionId,
};

/// How long a kill waits for a connection. After that, the session ends when its running statement finishes.
const CHECKOUT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a section waits for the connection that it has lent, before it checks out another one. A kill normally
/// takes a few round trips, but it also waits for the server to roll back the session's transaction.
const LOAN_TIMEOUT: Duration = Duration::from_millis(250);

/// For how many seconds a kill keeps its connection if the session survives.
const SURVIVOR_SECONDS: u32 = 60;

/// A drop guard that kills a session if that session still holds its lock.
///
/// The session's id was reported by the server itself, and the server confirms before the kill that this id still holds
/// the lock. Even so, another client may hold the same lock under the same id, for example after a server restart, or
/// because ProxySQL has given it the closed connection's session. That client's session would be killed, and its
/// section would fail. `docs/deployments.md` names the setting that stops ProxySQL from reusing the session.
pub(super) struct KillOnDrop<P: ConnectionPool<DB>, DB: NamedLockBackend> {
    /// `None` after `disarm`, which cancels the kill.
    shared: Option<Arc<Shared<P, DB>>>,
    session: ConnectionId,
    names: Names,
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> KillOnDrop<P, DB> {
    pub(super) fn new(shared: &Arc<Shared<P, DB>>, session: ConnectionId, names: &Names) -> Self {
        Self { shared: Some(shared.clone()), session, names: names.clone() }
    }

    pub(super) fn disarm(&mut self) {
        self.shared = None;
    }
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> Drop for KillOnDrop<P, DB> {
    fn drop(&mut self) {
        if let (Some(shared), Ok(runtime)) = (self.shared.take(), Handle::try_current()) {
            let (session, names, loan) = (self.session, self.names.clone(), shared.waiting_kills.push());
            runtime.spawn(async move {
                let Ok((conn, lender)) = timeout(CHECKOUT_TIMEOUT, borrow_or_check_out(&shared.pool, loan)).await
                else {
                    return;
                };
                let conn = kill(conn, session, names).await;
                if let Some(lender) = lender {
                    drop(lender.send(conn));
                }
            });
        }
    }
}

/// A connection that a section lends to a kill, and the channel on which the kill gives it back.
type Loan<C> = (C, oneshot::Sender<C>);

/// The kills that are waiting for a connection, oldest first. A kill closes its channel when it stops waiting.
pub(super) struct WaitingKills<C>(Mutex<VecDeque<oneshot::Sender<Loan<C>>>>);

impl<C> WaitingKills<C> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    fn push(&self) -> oneshot::Receiver<Loan<C>> {
        let (sender, receiver) = oneshot::channel();
        let mut kills = self.lock();
        kills.retain(|kill| !kill.is_closed());
        kills.push_back(sender);
        receiver
    }

    fn pop(&self) -> Option<oneshot::Sender<Loan<C>>> {
        self.lock().pop_front()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<oneshot::Sender<Loan<C>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<P: ConnectionPool<DB>, DB: NamedLockBackend> Shared<P, DB> {
    /// Checks out a connection for a section, and first lends it to each kill that is waiting for one.
    pub(super) async fn check_out(&self) -> Result<P::Connection, Box<dyn Error + Send + Sync>> {
        'checkout: loop {
            let mut conn = self.pool.get().await?;
            while let Some(kill) = self.waiting_kills.pop() {
                let (lender, returned) = oneshot::channel();
                conn = match kill.send((conn, lender)) {
                    Err((unused, _)) => unused,
                    Ok(()) => match timeout(LOAN_TIMEOUT, returned).await {
                        Ok(Ok(conn)) => conn,
                        _ => continue 'checkout,
                    },
                };
            }
            return Ok(conn);
        }
    }
}

/// Returns a connection from a section or from the pool, whichever comes first. If a section has lent the connection,
/// also returns the channel on which to give it back.
async fn borrow_or_check_out<P: ConnectionPool<DB>, DB: NamedLockBackend>(
    pool: &P,
    mut loan: oneshot::Receiver<Loan<P::Connection>>,
) -> (P::Connection, Option<oneshot::Sender<P::Connection>>) {
    let mut checkout = pin!(async {
        // A section may still lend a connection after the pool has failed to provide one.
        if let Ok(conn) = pool.get().await {
            return conn;
        }
        pending().await
    });
    poll_fn(|cx| match Pin::new(&mut loan).poll(cx) {
        Poll::Ready(Ok((conn, lender))) => Poll::Ready((conn, Some(lender))),
        _ => checkout.as_mut().poll(cx).map(|conn| (conn, None)),
    })
    .await
}

/// Kills `session` if it still holds its locks, and then returns the connection.
async fn kill<C: AnyOwnedConnection>(conn: C, session: ConnectionId, names: Names) -> C {
    let mut armed = CloseOnDrop::new(Closable::new(Owned(conn)), LockTracker::new(names.clone()));
    // The session acquired all of the locks, so it is enough to check that it holds the first one.
    let (conn, name) = (armed.parts().0, names.first());
    if kill_holder::<Nonblocking, _>(conn, session, name).await.is_err() {
        // The `KILL` was refused, or the session is slow to end. Keep this connection in place of the session's, so
        // that the pool does not start another section that would stall in the same way.
        for _ in 0..SURVIVOR_SECONDS {
            if !who_holds::<Nonblocking, _>(conn, name).await.is_ok_and(|found| found.holder == Some(session)) {
                break;
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
    armed.disarm().0
}
