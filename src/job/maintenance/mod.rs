//! The implementation of `remove_keys_older_than`, and the steps that it shares with the repairs.
//!
//! `blocking` and `nonblocking` contain that public method, and those of the repairs: `make_due`, `allow_repeat` and
//! `mark_done`. `results` has what they return.

#[cfg(feature = "blocking")]
mod blocking;
#[cfg(feature = "async")]
mod nonblocking;
mod results;

use std::time::{Duration, UNIX_EPOCH};

pub use self::results::{MadeDue, MarkedDone};
use super::{
    error::JobError,
    ledger::{self, server_time},
    outcome::JobState,
    row::{self, Row},
    singleton::SingletonJob,
    sql,
};
use crate::{
    driver::{
        Driver,
        retry::{Failed, RetryOn, retry},
        transaction::commit_with_retry,
    },
    nesting::Origin,
    section::{acquire, refusal::check_without_lock},
};

impl SingletonJob {
    /// Returns whether the run in the job row `row` had no key. A run without flags needs a query.
    pub(super) async fn had_no_key<D: Driver<C>, C>(&self, conn: &mut C, row: &Row) -> Result<bool, JobError> {
        if let Some(flags) = row.flags() {
            return Ok(!flags.is_for_key);
        }
        let ledger_error = |failed| self.ledger_error(failed);
        let has_no_key = ledger::has_no_key::<D, C>(conn, row).await.map_err(ledger_error)?;
        ledger::end_read::<D, C>(conn, row.reader.autocommits).await.map_err(ledger_error)?;
        Ok(has_no_key)
    }

    pub(super) async fn refuse_if_running<D: Driver<C>, C>(&self, conn: &mut C) -> Result<(), JobError> {
        let Some(session) = self.running_session::<D, C>(conn).await? else { return Ok(()) };
        Err(JobError::RunInProgress {
            job: self.name().clone(),
            key: self.key.clone(),
            session,
            origin: Origin::here(),
        })
    }

    pub(super) async fn remove_keys<D: Driver<C>, C>(&self, conn: &mut C, age: Duration) -> Result<u64, JobError> {
        self.begin_maintenance::<D, C>(conn).await?;
        let ledger_error = |failed: Failed| self.ledger_error(failed);
        let before = server_time::<D, C>(conn).await.map_err(|error| self.connection_error(error))?;
        let before = before.checked_sub(age).unwrap_or(UNIX_EPOCH);
        let (job, mut after, mut removed) = (self.name().as_str(), None, 0);
        loop {
            let query = sql::old_keys(job, before, after.as_deref());
            let old = retry!(D, conn, RetryOn::UnknownError, D::rows(conn, query.clone()).await);
            let old: Vec<(Vec<u8>, bool)> = old.map_err(|failed| self.read_error::<D, C>(conn, failed))?;
            after = old.last().map(|(key, _)| key.clone());
            let keys = self.keys_not_running::<D, C>(conn, old).await?;
            commit_with_retry::<D, C>(conn).await.map_err(ledger_error)?;
            if !keys.is_empty() {
                let remove = sql::remove_keys(job, before, &keys);
                removed += ledger::write::<D, C>(conn, &remove, false).await.map_err(ledger_error)? as u64;
            }
            if after.is_none() {
                return Ok(removed);
            }
        }
    }

    /// Returns the keys in `old` that are not running. Each key in `old` is paired with whether its last run has ended.
    async fn keys_not_running<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        old: Vec<(Vec<u8>, bool)>,
    ) -> Result<Vec<Vec<u8>>, JobError> {
        let mut keys = Vec::new();
        for (key, has_ended) in old {
            let last_run = match has_ended {
                true => None,
                false => self.clone().once_for(row::text(&key)).last_run::<D, C>(conn).await?,
            };
            if last_run.is_none_or(|run| run.state != JobState::Running) {
                keys.push(key);
            }
        }
        Ok(keys)
    }

    /// Validates the options and prepares the session for a write to the ledger. The write will be committed, so this
    /// method refuses an open transaction, or commits it in a session without autocommit. A run does the same.
    pub(super) async fn begin_maintenance<D: Driver<C>, C>(&self, conn: &mut C) -> Result<(), JobError> {
        self.check_values()?;
        acquire::check::<D, C>(conn, self.name())?;
        check_without_lock::<D, C>(conn, self.name()).await.map_err(|failed| self.ledger_error(failed))??;
        Ok(())
    }
}
