//! Named locks on the connections of `diesel-async`. Feature `async`; links no C library.
//!
//! [`NamedLockExt`] and [`NamedLock`] have the methods of their blocking namesakes, with the same meaning, options and
//! errors. Import them from here instead.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use diesel_async::{AsyncConnection, AsyncMysqlConnection, RunQueryDsl};
//! use diesel_named_lock::{NamedLockError, nonblocking::NamedLockExt};
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let mut conn = AsyncMysqlConnection::establish("mysql://app@127.0.0.1/shop").await?;
//! conn.with_named_lock("search-index", Duration::from_secs(5), async |conn| {
//!     diesel::sql_query("DELETE FROM search_index").execute(conn).await?;
//!     diesel::sql_query("INSERT INTO search_index SELECT id, title FROM articles").execute(conn).await?;
//!     Ok::<_, NamedLockError>(())
//! })
//! .await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Cancellation
//!
//! A section whose future is dropped can't await its release, so it closes its connection, which frees the lock.
//! [The guide](crate::docs::nonblocking#cancellation) says how soon, and why not to cancel a single statement.

pub use crate::{
    driver::connection::nonblocking::{AnyConnection, NamedLockConnection},
    lock::nonblocking::{
        NamedLock,
        cancel::{AnyOwnedConnection, OwnedConnection},
        ext::NamedLockExt,
        guard::NamedLockGuard,
        keep_alive::WatchedGuard,
        work::AsyncWork,
    },
};

pub mod pool {
    //! Tasks that wait for a lock without a connection each.

    pub use crate::pool::{
        HandedOffEvent, HandleLockEvent, HeldEvent, LostEvent, NopLockEventHandler, TimedOutEvent, WaitedEvent,
        nonblocking::{ConnectionPool, NamedLockPool, NamedLockPoolBuilder, PooledGuard},
    };
}

#[cfg(feature = "job")]
pub mod job {
    //! Jobs on async connections. [`crate::job`] says what they are, and has the same options, ledger and errors.

    pub use crate::job::{
        JobError, JobOutcome, JobRun, JobState, JobStatus, LedgerEntry, LedgerError,
        nonblocking::{AsyncJobWork, SingletonJob, read_ledger, server_time},
    };
}

#[cfg(feature = "fence")]
pub mod fence {
    //! Fencing tokens on async connections. [`fence`](crate::fence) says what they are, and has the same functions.

    pub use crate::fence::{
        FenceError, FencingToken,
        nonblocking::{check, next_token},
    };
}

pub mod permits {
    //! [`Permits`] and [`SharedLock`] for async connections, like [those of blocking ones](crate::permits).

    pub use crate::permits::nonblocking::{Permits, SharedLock};
}

pub mod leadership {
    //! Leader election on async connections. [`leadership`](crate::leadership) says what it promises and what not, and
    //! has the same names.
    //!
    //! ```no_run
    //! use std::time::Duration;
    //!
    //! use diesel_async::{AsyncConnection, AsyncMysqlConnection};
    //! use diesel_named_lock::nonblocking::leadership::LeaderElection;
    //!
    //! # async fn run_due_jobs() {}
    //! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    //! let connect = || AsyncMysqlConnection::establish("mysql://app@127.0.0.1/shop");
    //! let election = LeaderElection::new("shop:scheduler", connect)?;
    //! loop {
    //!     let leadership = election.campaign(Duration::MAX).await?;
    //!     while leadership.is_leader() {
    //!         run_due_jobs().await;
    //!         let _ = tokio::time::timeout(Duration::from_secs(1), leadership.stepped_down()).await;
    //!     }
    //!     let _ = leadership.resign().await;
    //! }
    //! # }
    //! ```
    //!
    //! A leadership that is dropped closes its connection. Within milliseconds, the server notices, and the next
    //! candidate leads.

    pub use crate::leadership::{
        CampaignError, StepDown,
        nonblocking::{LeaderElection, Leadership},
    };
}

#[cfg(feature = "operator")]
pub mod operator {
    //! For operators, on async connections: the functions and types of [`operator`](crate::operator).
    //!
    //! If one of the futures is dropped, its connection is marked broken, so that its pool closes it.

    pub use crate::operator::{
        FamilyHolder, FamilyKind, Finding, GroupedLocks, LockFamily, LockState, NamedLocks, OperatorError, Product,
        ServerReport, Severity, Topic,
        nonblocking::{break_lock, holder, holders, is_free, kill_holder, named_locks, server_report},
    };
}
