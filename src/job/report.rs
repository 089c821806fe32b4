//! Builds the errors and warnings about a run that needs a repair, and the phrases that their messages share.

use std::{
    ops::Range,
    time::{SystemTime, UNIX_EPOCH},
};

use diesel::result::Error;
use log::warn;

use super::{error::JobError, outcome::JobRun, singleton::SingletonJob};
use crate::{guide::Guide, name::text::excerpt, section::log_line::TARGET, timestamp::format_time};

type Period = Option<Range<SystemTime>>;

const REPAIR_GUIDE: Guide = Guide("jobs.md#repairing-a-run");

impl SingletonJob {
    pub(super) fn not_recorded_error(&self, run: &JobRun, source: Error) -> JobError {
        JobError::NotRecorded { job: self.name().clone(), key: run.key.clone(), period: run.period.clone(), source }
    }

    pub(super) fn committed_early_error(&self, run: &JobRun, cause: String) -> JobError {
        JobError::CommittedEarly { job: self.name().clone(), key: run.key.clone(), period: run.period.clone(), cause }
    }

    pub(super) fn warn_given_up(&self, JobRun { key, period, attempt }: &JobRun, committed_early: bool) {
        let advice =
            if committed_early { format!("; {}", check_the_data(key.is_some(), period)) } else { String::new() };
        let name = self.name().escaped();
        warn!(target: TARGET, "job `{name}`: {}{advice}", given_up(key, period, *attempt, committed_early));
    }
}

/// Names the key or the period that a run was for.
pub(super) fn subject(key: &Option<String>, period: &Period) -> String {
    match (key, period) {
        (Some(key), _) => format!("key {:?}", excerpt(key)),
        (None, Some(period)) => format!("period {}", format_time(period.start)),
        (None, None) => "it".to_owned(),
    }
}

pub(super) fn given_up(key: &Option<String>, period: &Period, attempts: u64, committed_early: bool) -> String {
    let subject = subject(key, period);
    match committed_early {
        true => format!("{subject} was given up, and may be partly committed"),
        false => format!("{subject} was given up after attempt {attempts}"),
    }
}

/// Returns the words that keep a repair from applying to a later run, if the advice is followed late. The run of an
/// interval has no name, so its advice expires instead.
pub(super) fn for_this_run(has_key: bool, period: &Period) -> String {
    match period {
        Some(period) => {
            let seconds = period.start.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
            format!(" with `for_period(UNIX_EPOCH + Duration::from_secs({seconds}))`")
        }
        None if has_key => " for that key".to_owned(),
        None => " before the next run is due".to_owned(),
    }
}

/// Returns the advice for a run that is given up, and whose work may be stored, in part or in full.
pub(super) fn check_the_data(has_key: bool, period: &Period) -> String {
    format!("{}; see {REPAIR_GUIDE}", settle(has_key, period))
}

/// Like [`check_the_data`], but for a run of `run_transaction` that has committed a part of its work. The job's
/// programmer can also keep that from recurring.
pub(super) fn check_the_data_and_code(has_key: bool, period: &Period) -> String {
    let cure = "use `run` for non-transactional SQL, or `DELETE FROM` instead of `TRUNCATE`";
    format!("{}; {cure}; see {REPAIR_GUIDE}", settle(has_key, period))
}

fn settle(has_key: bool, period: &Period) -> String {
    format!(
        "check the data, then call `mark_done` or, after undoing the work, `make_due`{}",
        for_this_run(has_key, period)
    )
}
