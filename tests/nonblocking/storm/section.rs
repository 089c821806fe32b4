//! Runs one section of a stress test, and drops it at a given point.

use std::{assert_matches, time::Duration};

use diesel_named_lock::{
    GuardError, NamedLockError,
    nonblocking::{NamedLock, NamedLockConnection, OwnedConnection},
};
use testkit::{backend::Db, common::AMPLE_TIME};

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
    /// If `true`, the section uses a guard that owns the connection. Otherwise, it borrows the connection.
    pub is_owned: bool,
}

pub enum Ended<C> {
    Completed(C, Result<(), NamedLockError>),
    /// The section was dropped in this phase. The connection is `Some` if the section had only borrowed it.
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
            match drop_point
                .apply(owned, || progress.before_drop())
                .await
                .map(|ended| ended.map_err(GuardError::into_parts))
            {
                Some(Ok(conn)) => Ended::Completed(conn, Ok(())),
                Some(Err((conn, error))) => Ended::Completed(conn, Err(error)),
                None => Ended::Dropped(None, progress.phase()),
            }
        } else {
            let section = lock.run(&mut conn, async |conn| self.run_closure(conn, &progress).await);
            match drop_point.apply(section, || progress.before_drop()).await {
                Some(outcome) => Ended::Completed(conn, outcome),
                None => {
                    // The connection must refuse further sections right away, before it is returned to its pool.
                    let again = lock.run(&mut conn, async |_| Ok::<_, NamedLockError>(())).await;
                    assert_matches!(again, Err(NamedLockError::Broken { .. }));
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

pub fn assert_ok_or_timeout(outcome: &Result<(), NamedLockError>) {
    assert_matches!(outcome, Ok(()) | Err(NamedLockError::Timeout { .. }));
}

pub fn random_timeout() -> Duration {
    [Duration::ZERO, Duration::from_millis(3), Duration::from_secs(1), AMPLE_TIME][fastrand::usize(..4)]
}
