//! Reads the last run of a job, and determines whether that run is still in progress.

use super::{
    error::JobError,
    outcome::{JobState, JobStatus},
    row::Row,
    singleton::SingletonJob,
};
use crate::{
    driver::{Driver, retry::Failed},
    section::queries::who_holds,
};

impl SingletonJob {
    pub(super) async fn last_run<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Option<JobStatus>, JobError> {
        self.check_values()?;
        let mut previous = None;
        loop {
            let snapshot = self.snapshot::<D, C>(conn).await?;
            let Some(row) = self.relevant_row(&snapshot) else { return Ok(None) };
            let lock = snapshot.lock_of(row, self.name());
            let holder = match row.has_ended() || snapshot.is_superseded(row, self.name()) {
                true => None,
                false => match who_holds::<D, C>(conn, &lock).await {
                    Ok(ownership) => ownership.holder,
                    Err(error) => return Err(self.read_error::<D, C>(conn, Failed { number: None, error })),
                },
            };
            let status = self.status_of(row, holder == Some(row.connection_id.into()));
            // We checked the lock after reading the row, so a run that ended in between looks abandoned. Report an
            // abandoned run only when two consecutive reads agree.
            if status.state != JobState::Abandoned || previous.as_ref() == Some(&status) {
                return Ok(Some(status));
            }
            previous = Some(status);
        }
    }

    /// Returns the status of the run in `row`. A run without flags does not show whether it was the last allowed
    /// attempt, so `given_up` is also set if this job's own options allow no retry.
    pub(super) fn status_of(&self, row: &Row, holds_lock: bool) -> JobStatus {
        let mut status = row.status(holds_lock);
        status.given_up |=
            self.has_ledger() && !holds_lock && row.past_run().is_some_and(|past| self.policy.gives_up(past));
        status
    }
}
