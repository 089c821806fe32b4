//! Jobs that run on one machine only: a lock, and a ledger of the runs.

#[cfg(feature = "blocking")]
mod blocking;
mod due;
mod error;
mod ledger;
#[cfg(feature = "async")]
pub(crate) mod nonblocking;
mod outcome;
pub(crate) mod protocol;
mod server_time;
mod singleton;
mod sql;
pub(crate) mod whole_ledger;

#[cfg(feature = "blocking")]
pub use self::whole_ledger::read_ledger;
pub use self::{
    error::JobError,
    outcome::{JobOutcome, JobState, JobStatus, LedgerEntry},
    singleton::SingletonJob,
    whole_ledger::LedgerError,
};
