//! `run`.

mod attempt;
mod command;
mod descendants;
mod heartbeat;
mod job;
mod launcher;
mod leftovers;
mod options;
mod processes;
mod signals;
mod sql;
mod supervise;
mod waiting;
mod watchdog;

use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::attempt::{NotRun, attempt};
pub use self::{launcher::launch, options::Run};
use crate::{failure::Failure, output::complain};

const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

pub async fn run(options: &Run) -> Result<u8, Failure> {
    let job = options.job.build(options.name())?;
    let lock = options.lock()?;
    let skip = |status, text| if options.is_quiet(status) { Ok(status) } else { Err(Failure { status, text }) };
    let address = options.server.address()?;
    let (start, mut backoff) = (Instant::now(), FIRST_BACKOFF);
    loop {
        let failure = match attempt(options, &lock, job.as_ref(), &address, start).await {
            Ok(status) => return Ok(status),
            Err(NotRun::Skipped(text)) => return skip(options.conflict_exit_code, text),
            Err(NotRun::Done(text)) => {
                return skip(options.job.done_exit_code.unwrap_or(options.conflict_exit_code), text);
            }
            Err(NotRun::KeyNotDone(failure)) if options.quiet => return Ok(failure.status),
            Err(NotRun::KeyNotDone(failure) | NotRun::Refused(failure)) => return Err(failure),
            Err(NotRun::Disconnected(failure)) => failure,
        };
        // Without a time limit, the runs of a crontab would pile up unnoticed while the server is down.
        let Some(left) = options.time_left(start).filter(|left| !left.is_zero()) else { return Err(failure) };
        if options.verbose {
            complain(format!("{failure}; retrying"));
        }
        sleep(backoff.min(left)).await;
        backoff = MAX_BACKOFF.min(backoff * 2);
    }
}
