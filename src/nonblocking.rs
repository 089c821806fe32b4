//! Named locks on the connections of `diesel-async`. This module requires the feature `async`, which links no C
//! library.
//!
//! [`NamedLockExt`] and [`NamedLock`] are the async versions of the blocking items with the same names. Their methods
//! have the same meaning, options and errors. In async code, import both from this module instead of the crate root.
//!
//! Every async URL [needs `prefer_socket=false`](crate::docs::nonblocking#setting-up-a-pool). If the driver switches to
//! a local socket, which may lead to another server, sections are refused.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use diesel_async::{AsyncConnection, AsyncMysqlConnection};
//! use diesel_named_lock::nonblocking::NamedLockExt;
//! # async fn rebuild_index(_: &mut AsyncMysqlConnection) -> diesel::QueryResult<()> { todo!() }
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let mut conn = AsyncMysqlConnection::establish("mysql://app@127.0.0.1/shop?prefer_socket=false").await?;
//! conn.with_named_lock("search-index", Duration::from_secs(5), async |conn| rebuild_index(conn).await).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Cancellation
//!
//! If you drop the future of a section, the section can't await the release of its lock. It closes its connection
//! instead, which makes the server free the lock. [The guide](crate::docs::nonblocking#cancellation) explains how soon
//! the lock is freed, and why you should not cancel a single statement.

pub use crate::{
    driver::connection::nonblocking::{AnyConnection, NamedLockConnection},
    lock::nonblocking::{
        NamedLock,
        cancel::{AnyOwnedConnection, OwnedConnection},
        ext::NamedLockExt,
        guard::NamedLockGuard,
        keep_alive::WatchedGuard,
        watch::Watch,
        work::AsyncWork,
    },
};

pub mod pool {
    //! Lets many tasks wait for a lock without using one connection each.

    pub use crate::pool::{
        HandedOffEvent, HandleLockEvent, HeldEvent, LostEvent, NopLockEventHandler, TimedOutEvent, WaitedEvent,
        nonblocking::{ConnectionPool, NamedLockPool, NamedLockPoolBuilder, PooledGuard},
    };
}

#[cfg(feature = "job")]
pub mod job {
    //! Jobs on async connections. The options, the table of job runs and the errors are the same as in the blocking
    //! module [`crate::job`], which explains how jobs work.

    pub use crate::job::{
        Alarm, JobError, JobOutcome, JobRun, JobState, JobStatus, LedgerCursor, LedgerEntry, LedgerError, MadeDue,
        MarkedDone, NotDueReason,
        monitor::nonblocking::{read_ledger, read_ledger_page, server_time},
        nonblocking::{AsyncJobWork, SingletonJob},
    };
}

#[cfg(feature = "fence")]
pub mod fence {
    //! Fencing tokens on async connections. The functions are the same as in the blocking module
    //! [`fence`](crate::fence), which explains how the tokens work.

    pub use crate::fence::{
        FenceError, FencingToken,
        nonblocking::{check, next_token},
    };
}

pub mod permits {
    //! [`Permits`] and [`SharedLock`] for async connections. They work like the types in the blocking module
    //! [`permits`](crate::permits).

    pub use crate::permits::nonblocking::{Permits, SharedLock};
}

pub mod leadership {
    //! Leader election on async connections. The items have the same names as in the blocking module
    //! [`leadership`](crate::leadership), which describes the guarantees and limitations. [`LeaderElection`] has an
    //! example.
    //!
    //! Dropping a [`Leadership`] closes its connection. The server notices within milliseconds, and the next candidate
    //! becomes the leader.

    pub use crate::leadership::{
        CampaignError, StepDown,
        nonblocking::{LeaderElection, Leadership},
    };
}

#[cfg(feature = "operator")]
pub mod operator {
    //! Tools for operators, on async connections. The functions and types are the same as in the blocking module
    //! [`operator`](crate::operator).
    //!
    //! If you drop the future of one of these functions, its connection is closed.

    pub use crate::operator::{
        FamilyHolder, FamilyKind, Finding, GroupedLocks, LockFamily, LockState, NamedLocks, OperatorError, Product,
        ServerReport, Severity, Topic,
        nonblocking::{break_lock, holder, holders, is_free, kill_holder, named_locks, server_report},
    };
}
