use std::time::Duration;

use diesel_named_lock::{NamedLockConnection, job::SingletonJob};

const MINUTE: Duration = Duration::from_mins(1);
const HOUR: Duration = Duration::from_hours(1);

pub fn tick(conn: &mut (impl NamedLockConnection + Send)) -> anyhow::Result<()> {
    let job = SingletonJob::new("shop:nightly-report")?
        .per_database()
        .once_per(24 * HOUR)
        .retry_backoff(15 * MINUTE, 2 * HOUR)
        .max_attempts(5)
        .fail_if_given_up();
    let outcome = job.run_kept_alive(conn, |watch, run| {
        for page in 1..=100 {
            anyhow::ensure!(!watch.is_lost(), "another host may have taken over");
            println!("page {page} for {:?}, attempt {}", run.period, run.attempt);
        }
        Ok(())
    })?;
    println!("{outcome}");
    Ok(())
}
