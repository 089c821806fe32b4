//! Builds the errors and warnings about a run that needs a repair.

use diesel::result::Error;
use log::warn;

use super::{
    error::{JobError, check_the_data, given_up},
    outcome::JobRun,
    singleton::SingletonJob,
};
use crate::section::log_line::TARGET;

impl SingletonJob {
    pub(super) fn not_recorded_error(&self, _run: &JobRun, source: Error) -> JobError {
        JobError::NotRecorded { job: self.name().clone(), source }
    }

    pub(super) fn committed_early_error(&self, run: &JobRun, cause: String) -> JobError {
        JobError::CommittedEarly { job: self.name().clone(), key: run.key.clone(), cause }
    }

    pub(super) fn warn_given_up(&self, run: &JobRun, committed_early: bool) {
        let advice = if committed_early { format!("; {}", check_the_data(run.key.is_some())) } else { String::new() };
        let name = self.name().escaped();
        warn!(target: TARGET, "job `{name}`: {}{advice}", given_up(&run.key, run.attempt, committed_early));
    }
}
