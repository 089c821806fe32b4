//! Acquires a batch of free locks with one statement, and releases a batch of locks with one statement.

use std::iter;

use super::{
    queries::holds_lock,
    refusal::request_locks,
    release::release_with_retry,
    tracker::LockTracker,
    waiting::{MYSQL_TIME_LIMIT, classify_failure},
};
use crate::{
    driver::Driver,
    error::NamedLockError,
    statement::{
        acquire::Response,
        release,
        several::{GetLocks, MAX_BATCH, ReleaseLocks},
    },
    time::Deadline,
};

impl LockTracker {
    /// Acquires up to `count` of the next locks without waiting, and returns how many were acquired. Stops at the first
    /// lock that is not free.
    ///
    /// After an error, it is enough to check the first lock of the batch. If this session does not hold that lock, none
    /// of the batch was granted.
    pub(super) async fn acquire_free_locks<D: Driver<C>, C>(
        &mut self,
        conn: &mut C,
        count: usize,
        deadline: Deadline,
    ) -> Result<usize, NamedLockError> {
        self.in_doubt = true;
        let query = GetLocks { names: &self.names.as_slice()[self.held..][..count] };
        match request_locks::<D, C, _>(conn, &query, &mut self.state).await {
            Ok((_, Response::Busy)) => Ok(0),
            Ok((acquired, response)) => {
                self.check_response::<D, C>(conn, response, deadline).await?;
                Ok(acquired)
            }
            Err(failed) => {
                let first = self.name(self.held);
                match failed.number {
                    // The session's `max_execution_time` ended the statement before any grant. Report the first lock as
                    // busy. The caller then waits for that lock with a statement that overrides the limit.
                    Some(MYSQL_TIME_LIMIT)
                        if deadline.waits() && matches!(holds_lock::<D, C>(conn, first).await, Ok(false)) =>
                    {
                        Ok(0)
                    }
                    _ => Err(classify_failure(first, deadline, failed)),
                }
            }
        }
    }

    /// Releases the most recently acquired locks, as many as fit into one statement.
    pub(super) async fn release_several<D: Driver<C>, C>(&mut self, conn: &mut C) -> Result<(), NamedLockError> {
        let first = self.held.saturating_sub(MAX_BATCH);
        let release = ReleaseLocks {
            names: &self.names.as_slice()[first..self.held],
            session: self.session.get(),
            is_outside_transaction: self.release_checks_transaction(),
        };
        let (responses, mut interruption) = release_with_retry::<D, C, _>(conn, &release).await;
        let responses = match responses {
            Ok(responses) => responses,
            Err(error) => {
                let lost = self.lost(self.held - 1, Some(interruption.unwrap_or(error)));
                self.kill::<D, C>(conn).await;
                return Err(lost);
            }
        };
        let mut released = Ok(());
        for (index, response) in iter::zip((first..self.held).rev(), responses) {
            let result = match response {
                release::Response::Released => Ok(()),
                release::Response::NotHeld => Err(self.lost(index, interruption.take())),
                // The session acquired the lock more than once, its id has changed, or a transaction is open. Release
                // such a lock on its own.
                release::Response::HeldAgain => self.release_held::<D, C>(conn, index, true).await,
                release::Response::OtherSession => self.release_held::<D, C>(conn, index, false).await,
            };
            self.held = index;
            released = released.and(result);
        }
        released
    }
}
