//! Jobs that run on one machine only: a lock, and a ledger of the runs.

#[cfg(feature = "blocking")]
mod blocking;
mod check;
mod due;
mod error;
mod flags;
mod ledger;
mod maintenance;
#[cfg(feature = "async")]
pub(crate) mod nonblocking;
mod outcome;
mod period;
mod protocol;
mod row;
mod server_time;
mod singleton;
mod snapshot;
mod sql;
mod start;
mod status;

#[cfg(feature = "blocking")]
pub use self::blocking::{read_ledger, server_time};
pub use self::{
    error::{JobError, LedgerError},
    outcome::{JobOutcome, JobRun, JobState, JobStatus, LedgerEntry},
    singleton::SingletonJob,
};
