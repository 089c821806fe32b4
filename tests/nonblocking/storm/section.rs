//! One section, which may be dropped.

use std::time::Duration;

use diesel_named_lock::{
    GuardError, NamedLockError,
    nonblocking::{NamedLock, NamedLockConnection, OwnedConnection},
};
use testkit::{backend::Db, world::SOON};

use super::{
    drop_point::DropPoint,
    lock::{Lock, Phase, Progress},
    work::Work,
};

#[derive(Clone, Copy)]
pub struct Section<'a> {
    pub lock: &'a Lock,
    pub timeout: Duration,
    pub work: Work,
    /// By a guard that owns the connection, or on a borrowed one.
    pub is_owned: bool,
}

/// What became of a section.
pub enum Ended<C> {
    Completed(C, Result<(), NamedLockError>),
    /// The connection is left if it was borrowed.
    Dropped(Option<C>, Phase),
}

impl Section<'_> {
    pub async fn run<C: OwnedConnection<Db>>(self, mut conn: C, drop_point: DropPoint) -> Ended<C> {
        let progress = Progress::new(self.lock);
        let lock = NamedLock::new(&*self.lock.name).unwrap().timeout(self.timeout);
        if self.is_owned {
            let owned = async {
                let mut guard = lock.acquire(conn).await?;
                self.run_closure(&mut *guard, &progress).await.expect("the closure");
                guard.release().await
            };
            match drop_point.apply(owned, || progress.before_drop()).await {
                Some(Ok(conn)) => Ended::Completed(conn, Ok(())),
                Some(Err(GuardError { conn, error, .. })) => Ended::Completed(conn, Err(error)),
                None => Ended::Dropped(None, progress.phase()),
            }
        } else {
            let section = lock.run(&mut conn, async |conn| self.run_closure(conn, &progress).await);
            match drop_point.apply(section, || progress.before_drop()).await {
                Some(outcome) => Ended::Completed(conn, outcome),
                None => {
                    // Nobody may take it for a healthy one, before it is back in its pool.
                    let again = lock.run(&mut conn, async |_| Ok::<_, NamedLockError>(())).await;
                    assert!(matches!(again, Err(NamedLockError::Broken { .. })), "{again:?}");
                    Ended::Dropped(Some(conn), progress.phase())
                }
            }
        }
    }

    async fn run_closure<C: NamedLockConnection<Db>>(
        self,
        conn: &mut C,
        progress: &Progress<'_>,
    ) -> Result<(), NamedLockError> {
        progress.enter();
        self.work.run(conn, self.lock).await?;
        progress.leave();
        Ok(())
    }
}

/// Whether it ended as it does if nobody harms it.
pub fn assert_ok_or_timeout(outcome: &Result<(), NamedLockError>) {
    assert!(matches!(outcome, Ok(()) | Err(NamedLockError::Timeout { .. })), "{outcome:?}");
}

pub fn random_timeout() -> Duration {
    [Duration::ZERO, Duration::from_millis(3), Duration::from_secs(1), SOON][fastrand::usize(..4)]
}
