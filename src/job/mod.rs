//! Jobs that run on only one of several machines.
//!
//! A [`SingletonJob`] uses a named lock so that its runs don't overlap. It can also record its runs in a table, called
//! the *ledger*, so that the next machine does not repeat work that is already done.

// # Terms
//
// * The *job row* is the ledger row whose key is empty. Each key of the job has a *key row*, and a job with periods
//   also has a *period row* (see `snapshot`). A row describes only its last run.
// * The *job's lock* is the lock that all keys of a job share. With `lock_per_key`, each key also has a *key lock*.
// * A run is *abandoned* if the ledger shows no end for it and its session no longer holds its lock.
// * An *attempt* is the first run for a period, key or interval, or a retry of that run. When the last allowed attempt
//   has failed or was abandoned, the job is *given up* for that period, key or interval. A run that has committed a
//   part of its work is always the last attempt.
// * A run is *waived* when `make_due` or `allow_repeat` has been called since its start. A waived run does not delay
//   the next run.
// * The ledger is *upgraded* if it has the six columns from `tracked_run` to `waived_run`. Any ledger can be read, but
//   jobs run only on an upgraded one.
// * Each run writes all columns, including its *flags* (see `flags`). A ledger may also hold runs without flags (see
//   `snapshot`), and *untracked* runs, which left all six columns unchanged (see `row`). Both must stay readable.
//
// # The rows of each kind of run
//
// A run is for a period, an interval or a key, and never for two of them. So a single row decides whether it is due.
//
// | the run is for           | it writes              | the row that decides | a repair waives        |
// |--------------------------|------------------------|----------------------|------------------------|
// | a period                 | job row and period row | period row           | job row and period row |
// | an interval              | job row                | job row              | job row                |
// | a key, without periods   | job row and key row    | key row              | key row                |
// | a key, beside periods    | key row                | key row              | key row                |
//
// For a period, the job row decides instead if it has a later run without a key (`Snapshot::last_period`). The repair
// of a period leaves out a job row that shows a key's run, and a period row that a run in progress may have locked.
//
// # The steps of a run
//
// `blocking` and `nonblocking` contain the public methods. They acquire the locks and call the closure, and use shared
// async code for the other steps. A job without a ledger only checks its options and runs the closure under its lock. A
// job with a ledger does the following:
//
// 1. `protocol` validates the options (`check`) and reads the ledger without a lock. The call ends here if the job is
//    certainly not due. If the lock is busy, `contention` finds out whether its holder is doing the same work.
// 2. With the lock held, `start` reads the ledger again, decides whether the job is due, and commits the start of the
//    run.
// 3. The closure runs. `run_transaction` first begins a transaction (see `section::job_transaction`), and sets a flag
//    in it that only a commit can store (see `flags`).
// 4. `end` commits the end of the run, together with that transaction, and then the lock is released.
//
// # The other modules
//
// `error_text` and `redaction` prepare a closure's error for the ledger.
// `sql` builds the statements, and `ledger` executes, retries and commits them. `row` interprets one row, with the help
// of `flags` and `server_time`, and `snapshot` combines the rows of one job. `due` and `period` compute when a job is
// due, without any I/O. `status`, `monitor`, `maintenance`, `make_due` and `mark_done` implement the operations that
// don't run the job, and `named_period` finds the period that a repair is for. `singleton`, `outcome` and `error`
// define the public types, and `report` words the advice for a repair.

#[cfg(feature = "blocking")]
mod blocking;
mod check;
mod contention;
mod due;
mod end;
mod error;
mod error_text;
mod flags;
mod ledger;
mod maintenance;
mod make_due;
mod mark_done;
pub(crate) mod monitor;
mod named_period;
#[cfg(feature = "async")]
pub(crate) mod nonblocking;
mod outcome;
mod period;
mod protocol;
mod redaction;
mod report;
mod row;
mod server_time;
mod singleton;
mod snapshot;
mod sql;
mod start;
mod status;

pub use self::{
    error::{JobError, LedgerError},
    maintenance::{MadeDue, MarkedDone},
    monitor::*,
    outcome::{JobOutcome, JobRun, JobState, JobStatus, LedgerEntry, NotDueReason},
    singleton::SingletonJob,
};
