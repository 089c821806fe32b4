//! The exit statuses of this program. Those of `sysexits.h` if it has one, those of monitors for `doctor`, and those of
//! shells for a command.

use rustix::process::WaitStatus;

pub const OK: u8 = 0;
/// Nobody holds the lock, or its holder was not killed.
pub const NEGATIVE_RESULT: u8 = 1;
/// `EX_USAGE`.
pub const USAGE: u8 = 64;
/// `EX_UNAVAILABLE`.
pub const UNAVAILABLE: u8 = 69;
/// `EX_IOERR`.
pub const OUTPUT_FAILED: u8 = 74;
/// `EX_TEMPFAIL`.
pub const NOT_ACQUIRED: u8 = 75;
/// `EX_PROTOCOL`.
pub const LOST: u8 = 76;

/// As for timeout(1).
pub const TIMED_OUT: u8 = 124;
pub const NOT_EXECUTABLE: u8 = 126;
pub const NOT_FOUND: u8 = 127;
/// As if SIGTERM had killed the command.
pub const TERMINATED: u8 = 143;

/// For monitors: 0 is fine, 1 a warning, 2 critical.
pub const WARNING: u8 = 1;
pub const CRITICAL: u8 = 2;
pub const UNKNOWN: u8 = 3;

/// Returns the status of a process that has ended, as a shell reports it.
pub fn from_wait_status(status: WaitStatus) -> u8 {
    status.exit_status().or_else(|| Some(128 + status.terminating_signal()?)).map_or(u8::MAX, |status| status as u8)
}

pub const PROGRAM_HELP: &str = "\
Exit status (`run` and `doctor` have others: see their --help):
   0  done
   1  `holder` found no holder, `break` killed no session, or `quorum` found no majority
  64  the command line is wrong, or names no server
  69  the server can't be reached, or refused
  74  the output can't be written";

pub const RUN_HELP: &str = "\
Exit status: that of the command, 128 + N if signal N killed it, or
  64  not run: the command line is wrong, or names no server
  69  not run: the server can't be reached, refused, interrupted the wait, or is read-only (--require-writable)
  75  not run: the lock was not free in time, or the job is not due (--conflict-exit-code, --done-exit-code)
  76  has run, but the lock was lost (another run may have overlapped), or a job's success was not recorded
 124  the command was stopped after --max-time
 126  the command can't be executed
 127  the command was not found
 143  also if a stopped command exited with 0, but left work running that had to be stopped";

pub const DOCTOR_HELP: &str = "\
Exit status, in the convention of monitoring plugins:
   0  OK: named locks are safe on this server
   1  WARNING: locks are exclusive, but some sections may fail needlessly; or a check was inconclusive
   2  CRITICAL: locks may not be exclusive here
   3  UNKNOWN: the server can't be reached, or the command line is wrong";

pub const JOBS_HELP: &str = "\
Exit status with --success-within, in the convention of monitoring plugins:
   0  OK: the job has succeeded within that time
   2  CRITICAL: it has not, it has never run, or its last period or a key is given up
   3  UNKNOWN: the ledger can't be read, or the command line is wrong";

pub const HOLDER_HELP: &str = "\
Exit status:
   0  it is held
   1  it is free
  64  the command line is wrong, or names no server
  69  the server can't be reached, or refused";

pub const QUORUM_HELP: &str = "\
Exit status:
   0  it is held on a majority of the nodes
   1  it is not: it is free on too many nodes
  64  the command line is wrong, or two nodes are one server
  69  too few nodes can be reached to tell";

pub const BREAK_HELP: &str = "\
Exit status:
   0  the session that held the lock was killed
   1  nothing was done: nobody held the lock, or you did not confirm
  64  the command line is wrong, or names no server
  69  the server can't be reached, or refused";
