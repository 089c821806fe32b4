//! The methods that change the ledger without running the job, on async connections.

use std::time::{Duration, SystemTime};

use crate::{
    driver::{connection::nonblocking::AnyConnection, nonblocking::Nonblocking},
    job::{JobError, MadeDue, MarkedDone, make_due::Purpose, nonblocking::SingletonJob},
    lock::nonblocking::{
        cancel::{disarm_poison, poison_on_drop},
        section,
    },
};

impl SingletonJob {
    /// Names the period that a repair, such as [`make_due`](Self::make_due), applies to. See the blocking
    /// [`SingletonJob::for_period`](crate::job::SingletonJob::for_period) for details.
    pub fn for_period(self, start: impl Into<SystemTime>) -> Self {
        Self(self.0.for_period(start))
    }

    /// Makes the job or its key due again, unless its work has succeeded or is running. See the blocking
    /// [`SingletonJob::make_due`](crate::job::SingletonJob::make_due) for details.
    ///
    /// If the future is dropped before it completes, the connection is closed.
    ///
    /// # Errors
    ///
    /// Returns the same errors as the blocking version.
    pub fn make_due<C: AnyConnection>(&self, conn: &mut C) -> impl Future<Output = Result<MadeDue, JobError>> + Send {
        self.waive_last_run(conn, Purpose::Retry)
    }

    /// Makes the job or its key due again even if it has succeeded, so that **the work is done twice**. See the
    /// blocking [`SingletonJob::allow_repeat`](crate::job::SingletonJob::allow_repeat) for details.
    ///
    /// If the future is dropped before it completes, the connection is closed.
    ///
    /// # Errors
    ///
    /// Returns the same errors as the blocking version.
    pub fn allow_repeat<C: AnyConnection>(
        &self,
        conn: &mut C,
    ) -> impl Future<Output = Result<MadeDue, JobError>> + Send {
        self.waive_last_run(conn, Purpose::Repeat)
    }

    async fn waive_last_run<C: AnyConnection>(&self, conn: &mut C, purpose: Purpose) -> Result<MadeDue, JobError> {
        let mut conn = poison_on_drop(conn);
        let result = self.0.waive_last_run::<Nonblocking, C>(&mut conn, purpose).await;
        disarm_poison(conn, result)
    }

    /// Records a success without running anything. See the blocking
    /// [`SingletonJob::mark_done`](crate::job::SingletonJob::mark_done) for details.
    ///
    /// If the future is dropped before it completes, the connection is closed.
    ///
    /// # Errors
    ///
    /// Returns the same errors as the blocking version.
    #[expect(clippy::manual_async_fn, reason = "`Send` is part of the signature, also for generic callers")]
    pub fn mark_done<C: AnyConnection>(
        &self,
        conn: &mut C,
    ) -> impl Future<Output = Result<MarkedDone, JobError>> + Send {
        async move {
            let mut preparing = poison_on_drop(&mut *conn);
            let lock = self.0.prepare_mark::<Nonblocking, C>(&mut preparing).await;
            let lock = disarm_poison(preparing, lock)?;
            let mut active = match section::begin(conn, lock.locks().clone(), lock.request()?).await {
                Ok(active) => active,
                Err(failure) => return Err(failure.with_holder().await.into_parts().1.into()),
            };
            let recorded = self.0.record_done::<Nonblocking, C>(active.conn(), &lock).await;
            active.finish(recorded).await.section.into_result()
        }
    }

    /// Removes the job's old keys from the ledger, in batches. See the blocking
    /// [`SingletonJob::remove_keys_older_than`](crate::job::SingletonJob::remove_keys_older_than) for details.
    ///
    /// If the future is dropped before it completes, the connection is closed.
    ///
    /// # Errors
    ///
    /// Returns the same errors as the blocking version.
    #[expect(clippy::manual_async_fn, reason = "`Send` is part of the signature, also for generic callers")]
    pub fn remove_keys_older_than<C: AnyConnection>(
        &self,
        conn: &mut C,
        age: Duration,
    ) -> impl Future<Output = Result<u64, JobError>> + Send {
        async move {
            let mut conn = poison_on_drop(conn);
            let result = self.0.remove_keys::<Nonblocking, C>(&mut conn, age).await;
            disarm_poison(conn, result)
        }
    }
}
