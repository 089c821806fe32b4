//! The exit statuses of this program, and the sections of `--help` that list them.
//!
//! The program uses a status from `sysexits.h` where a suitable one exists. `doctor` and `jobs --success-within`
//! follow the convention of monitoring plugins. The statuses that describe the user's command follow the convention of
//! shells.

use rustix::process::{Signal, WaitStatus};

pub const OK: u8 = 0;
/// The subcommand found that the lock is not held, `break` did not kill the holder, or a repair was refused.
pub const NEGATIVE_RESULT: u8 = 1;
/// The command line is invalid (`EX_USAGE`).
pub const USAGE: u8 = 64;
/// The server is unreachable or refused a request, or another resource is unavailable (`EX_UNAVAILABLE`).
pub const UNAVAILABLE: u8 = 69;
/// Writing to standard output failed (`EX_IOERR`).
pub const OUTPUT_FAILED: u8 = 74;
/// The lock was not acquired in time, or the job is not due (`EX_TEMPFAIL`).
pub const NOT_ACQUIRED: u8 = 75;
/// The command has run, but the lock was lost or the job's success was not recorded (`EX_PROTOCOL`).
pub const LOST: u8 = 76;

/// The command was stopped after `--max-time`. timeout(1) uses the same status.
pub const TIMED_OUT: u8 = 124;
pub const NOT_EXECUTABLE: u8 = 126;
pub const NOT_FOUND: u8 = 127;

// Monitoring plugins exit with 0 for OK, 1 for a warning, 2 for a critical problem, and 3 if the check itself failed.
pub const WARNING: u8 = 1;
pub const CRITICAL: u8 = 2;
pub const UNKNOWN: u8 = 3;

/// Returns the status of a process that has ended, as a shell reports it.
pub fn from_wait_status(status: WaitStatus) -> u8 {
    status.exit_status().or_else(|| Some(128 + status.terminating_signal()?)).map_or(u8::MAX, |status| status as u8)
}

/// Returns the status that a shell reports for a process that `signal` has killed.
pub fn from_signal(signal: Signal) -> u8 {
    128 + signal.as_raw() as u8
}

pub const PROGRAM_HELP: &str = "\
Exit status (for the statuses of `run` and `doctor`, see their --help):
   0  success
   1  `holder` found no holder, `break` killed no session, `quorum` found no majority, or
      `make-due` or `mark-done` was refused (see their --help)
  64  the command line is wrong, or names no server
  69  the server can't be reached, or refused the login or a query
  74  the output can't be written
  75  `make-due` or `mark-done` changed nothing, because a run is in progress";

pub const RUN_HELP: &str = "\
Exit status: the command's own status, 128 + N if signal N killed the command, or one of these:
  64  not run: the command line or a file is wrong, or they name no server or two servers
  69  not run: the server can't be reached, stays full, refused the login or a query,
      interrupted the wait, or is read-only (see --allow-read-only); or a shorter schedule uses
      the job's name
  75  not run: the lock was not free in time, or the job is not due
      (--conflict-exit-code, --done-exit-code)
  76  has run, but the lock was lost (another run may have overlapped), or a job's success was
      not recorded
 124  the command was stopped after --max-time
 126  the command can't be executed
 127  the command was not found
 143  SIGTERM killed the command. Or the command exited with 0 after a signal to stop, but left
      processes running that had to be terminated, or is a job (128 + N after signal N)";

pub const DOCTOR_HELP: &str = "\
Exit status, in the convention of monitoring plugins:
   0  OK: the checks found no danger to named locks
   1  WARNING: locks are exclusive, but work under a lock may fail needlessly; or a check was
      inconclusive
   2  CRITICAL: locks may not be exclusive here
   3  UNKNOWN: the server can't be reached, or the command line is wrong";

pub const QUORUM_HELP: &str = "\
Exit status:
   0  the lock is held on a majority of the nodes
   1  the lock is free on so many nodes that it can't be held on a majority
  64  the command line is wrong, or two nodes are the same server
  69  too few nodes can be reached to tell whether the lock is held on a majority";

pub const BREAK_HELP: &str = "\
Exit status:
   0  the session that held the lock was killed
   1  nothing was done: nobody held the lock, or you did not confirm
  64  the command line is wrong, or names no server
  69  the server can't be reached, or refused the login or a query";
