//! The subcommand `run`, which runs the user's command while holding a named lock.
//!
//! # Processes
//!
//! On Linux, a run has two processes of this program. The *launcher* is the process that the user started. It starts
//! the *supervisor*, which holds the lock and runs the command. The module `launcher` explains why. While the command
//! runs, an idle shell serves as the *witness*, which the module `witness` describes. On other systems, a single
//! process does the supervisor's work.
//!
//! # The steps of a run
//!
//! 1. [`run`] connects to the server and makes an *attempt* on that connection. If the connection fails before the
//!    command has started, `run` may reconnect and make another attempt. The command is started at most once.
//! 2. The module `attempt` acquires the lock, either directly or through a singleton job. During the wait, the module
//!    `watchdog` checks that the connection is not stuck. On a terminal or with `--verbose`, the module `waiting` also
//!    prints who holds the lock.
//! 3. The module `supervise` starts the command, enforces `--max-time`, and forwards the signals that the module
//!    `deliveries` selects. Meanwhile, the module `heartbeat` periodically confirms that the session still holds the
//!    lock. If the lock is lost, `supervise` reacts as `--on-loss` specifies. The module `stop_requests` decides
//!    whether a signal has stopped the command.
//! 4. If the command was stopped, has crashed or has failed, the module `leftovers` ends the processes that the command
//!    left running. The modules `descendants` and `processes` find those processes.
//! 5. The module `attempt` records the result if the run is a job, and releases the lock. The watchdog limits the time
//!    for this step.

mod attempt;
mod command;
mod deliveries;
mod descendants;
mod heartbeat;
mod job;
mod launcher;
mod leftovers;
mod options;
mod processes;
mod signals;
mod sql;
mod stop_requests;
mod supervise;
pub mod unquoted_script;
mod waiting;
mod watchdog;
mod witness;

use std::time::Duration;

use tokio::time::{Instant, sleep};

use self::attempt::{NotRun, Wait, attempt};
pub use self::{launcher::launch, options::RunOptions};
use crate::{failure::Failure, output::print_stderr};

const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// If a connection breaks after waiting for longer than this, a proxy or a firewall may have closed it for being idle.
/// The run then reconnects, even without `--timeout`.
const LONG_WAIT: Duration = Duration::from_secs(20);

pub async fn run(options: &RunOptions) -> Result<u8, Failure> {
    let job = options.job.build(options.name(), options.allow_read_only)?;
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
            Err(NotRun::NotDone(failure)) if options.quiet => return Ok(failure.status),
            Err(NotRun::NotDone(failure) | NotRun::Refused(failure)) => return Err(failure),
            Err(NotRun::Disconnected(failure)) => failure,
        };
        wait.was_disconnected = connected.elapsed() > LONG_WAIT;
        // Without `--timeout`, retry only if the connection broke after a long wait. If we retried after every failure,
        // the runs that cron starts would pile up unnoticed while the server is down.
        let left = options.time_left(wait.start).or(wait.was_disconnected.then_some(Duration::MAX));
        let Some(left) = left.filter(|left| !left.is_zero()) else { return Err(failure) };
        if options.verbose {
            print_stderr(format!("{failure}; retrying"));
        }
        sleep(backoff.min(left)).await;
        backoff = MAX_BACKOFF.min(backoff * 2);
    }
}
