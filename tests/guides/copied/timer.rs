use std::time::Duration;

use diesel_named_lock::job::{JobError, SingletonJob};

const HOUR: Duration = Duration::from_secs(3600);

pub fn invoices_at_midnight() -> Result<SingletonJob, JobError> {
    Ok(SingletonJob::new("shop:invoices")?.per_database().once_per(24 * HOUR).wait_for_lock(HOUR))
}
