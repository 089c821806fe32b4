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

use self::attempt::{NotRun, Wait, attempt};
pub use self::{launcher::launch, options::RunOptions};
use crate::{failure::Failure, output::print_stderr};

const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// A connection that breaks after a longer wait may have been closed by a proxy or a firewall, because it was idle.
const LONG_WAIT: Duration = Duration::from_secs(20);

pub async fn run(options: &RunOptions) -> Result<u8, Failure> {
    let job = options.job.build(options.name())?;
    let lock = options.lock()?;
    let skip = |status, text| if options.is_quiet(status) { Ok(status) } else { Err(Failure { status, text }) };
    let address = options.server.address()?;
    let (mut wait, mut backoff) = (Wait { start: Instant::now(), was_disconnected: false }, FIRST_BACKOFF);
    loop {
        let conn = address.connect_with_time_left(options.time_left(wait.start)).await;
        let connected = Instant::now();
        let result = match conn {
            Ok(conn) => attempt(conn, options, &lock, job.as_ref(), &address, wait).await,
            Err(error) if error.is_transient => Err(NotRun::Disconnected(error.into())),
            Err(error) => Err(NotRun::Refused(error.into())),
        };
        let failure = match result {
            Ok(status) => return Ok(status),
            Err(NotRun::Skipped(text)) => return skip(options.conflict_exit_code, text),
            Err(NotRun::Done(text)) => {
                return skip(options.job.done_exit_code.unwrap_or(options.conflict_exit_code), text);
            }
            Err(NotRun::KeyNotDone(failure)) if options.quiet => return Ok(failure.status),
            Err(NotRun::KeyNotDone(failure) | NotRun::Refused(failure)) => return Err(failure),
            Err(NotRun::Disconnected(failure)) => failure,
        };
        wait.was_disconnected = connected.elapsed() > LONG_WAIT;
        // Without a time limit, only a cut wait is retried. Otherwise the runs of a crontab would pile up unnoticed
        // while the server is down.
        let left = options.time_left(wait.start).or(wait.was_disconnected.then_some(Duration::MAX));
        let Some(left) = left.filter(|left| !left.is_zero()) else { return Err(failure) };
        if options.verbose {
            print_stderr(format!("{failure}; retrying"));
        }
        sleep(backoff.min(left)).await;
        backoff = MAX_BACKOFF.min(backoff * 2);
    }
}
