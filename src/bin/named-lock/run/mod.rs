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
//! 1. [`run`] connects to the server and makes an *attempt* on that connection. If the attempt ends before the command
//!    has started, the module `retries` decides whether to make another one. The command is started at most once.
//! 2. The module `attempt` acquires the lock, either directly or through a singleton job. If the lock is busy, the run
//!    waits on the server only if the module `seats` has room for it. During the wait, the module `watchdog` checks
//!    that the connection is not stuck. On a terminal or with `--verbose`, the module `waiting` also prints who holds
//!    the lock.
//! 3. The module `supervise` starts the command, enforces `--max-time`, and forwards the signals that the module
//!    `deliveries` selects. Meanwhile, the module `heartbeat` periodically confirms that the session still holds the
//!    lock. If the lock is lost, `supervise` reacts as `--on-loss` specifies. The module `stop_requests` decides
//!    whether a signal has stopped the command.
//! 4. If the command was stopped, has crashed or has failed, the module `leftovers` ends the processes that the command
//!    left running. The modules `descendants` and `processes` find those processes.
//! 5. The module `attempt` records the result if the run is a job, and releases the lock. The watchdog ends this step
//!    if it is stuck.

mod attempt;
mod command;
mod deliveries;
mod descendants;
mod heartbeat;
mod job;
mod launcher;
mod leftovers;
mod options;
mod outcome;
mod probe;
mod processes;
mod retries;
mod seats;
mod signals;
mod sql;
mod stop_requests;
mod supervise;
mod token;
pub mod unquoted_script;
mod waiting;
mod watchdog;
mod witness;

use std::env;

use tokio::time::{Instant, sleep};

use self::{attempt::attempt, outcome::NotRun, retries::Retries};
pub use self::{launcher::launch, options::RunOptions, seats::is_seat};
use crate::failure::Failure;

pub async fn run(options: &RunOptions) -> Result<u8, Failure> {
    let job = options.job.build(options.name(), options.allow_read_only)?;
    let lock = options.lock()?;
    let skip = |status, text| if options.is_quiet(status) { Ok(status) } else { Err(Failure::new(status, text)) };
    let address = options.server.address()?;
    let mut retries = Retries::new(options, env::var_os(command::NESTED).is_some());
    let not_run = loop {
        let left = retries.time_left();
        let conn = match retries.is_polling() {
            true => address.connect_unless_denied(left).await,
            false => address.connect_with_time_left(left).await,
        };
        let connected = Instant::now();
        let pause = match conn {
            Ok(conn) => match attempt(conn, options, &lock, job.as_ref(), &address, &mut retries.wait).await {
                Ok(status) => return Ok(status),
                Err(not_run) => retries.after_attempt(not_run, connected.elapsed()),
            },
            Err(error) => retries.after_failed_login(error),
        };
        match pause {
            Ok(pause) => sleep(pause).await,
            Err(not_run) => break not_run,
        }
    };
    match not_run {
        NotRun::Skipped(text) => skip(options.conflict_exit_code, text),
        NotRun::Done(text) => skip(options.job.done_exit_code.unwrap_or(options.conflict_exit_code), text),
        NotRun::NotDone(failure) if options.quiet => Ok(failure.status),
        NotRun::NotDone(failure)
        | NotRun::NoSeat(failure)
        | NotRun::Disconnected(failure)
        | NotRun::Refused(failure) => Err(failure),
    }
}
