//! Leader election: several processes compete for a named lock, and the process that holds it is the leader.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use diesel::{Connection, MysqlConnection};
//! use diesel_named_lock::leadership::LeaderElection;
//!
//! # fn start_due_jobs() {}
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let connect = || MysqlConnection::establish("mysql://app@127.0.0.1/shop");
//! let election = LeaderElection::new("shop:scheduler", connect)?;
//! loop {
//!     let leadership = election.campaign(Duration::MAX)?;
//!     while !leadership.stepped_down(Duration::from_secs(1)) {
//!         start_due_jobs();
//!     }
//! } // The leadership is dropped. Campaigns again.
//! # }
//! ```
//!
//! Each competing process is a *candidate*, and its effort to acquire the lock is a *campaign*. The leader holds the
//! lock on a dedicated connection, which a background thread pings. When the leader resigns or dies, the server gives
//! the lock to one of the other candidates within milliseconds.
//!
//! | what happens to the leader | when the next leader takes over | when the old leader notices |
//! |---|---|---|
//! | it resigns, or its `Leadership` is dropped | at once | at once |
//! | its process dies (`kill -9`) | at once | – |
//! | its session is killed, or the server restarts | at once | within a third of the [idle limit](LeaderElection::idle_limit) |
//! | its server becomes read-only | at once, on the new primary | within a third of the idle limit |
//! | its process is stopped (`SIGSTOP`) | after the idle limit | at once, when it runs again |
//! | its network is partitioned, or its host loses power | after the idle limit | before the next leader takes over |
//!
//! The next leader also waits for any open transaction that has checked the leader's term. [The
//! guide](crate::docs::leader_election) shows how to limit that wait. Each candidate that is cut off together with the
//! leader [can add another idle limit](crate::docs::guarantees#recovery).
//!
//! # What it does not promise
//!
//! * **A leader may lose the lock right after `is_leader` returned `true`.** If your code is paused after it called
//!   [`is_leader`](Leadership::is_leader), your code later continues as if it were still the leader. The old leader's
//!   `is_leader` can also stay `true` for a while after a new leader was elected. This can happen if the old leader's
//!   session was killed, or if its server restarted or became read-only. To prevent that overlap, make candidates [wait
//!   for the old leader](LeaderElection::wait_for_old_leader). If two leaders must never both write, have each write
//!   check [the term](crate::docs::leader_election).
//! * **The lock belongs to one server.** If candidates are connected to different servers, each server has its own
//!   leader. After a failover, a candidate on the new server becomes the leader. But if the old server keeps running
//!   and stays writable, the old leader's session survives, and **the old leader keeps leading until its connection is
//!   closed**. So your failover must make the old server read-only or close that server's connections. If your failover
//!   does neither, writers must check the term. The lock of a [quorum](crate::docs::quorum) survives a failover. But a
//!   holder that has lost that lock may overlap the next holder, so you must still [protect your
//!   data](crate::docs::quorum#what-ok-excludes-and-what-it-does-not).
//! * If the leader's whole machine is suspended, the leader notices a lost lock only at the first ping after the
//!   machine resumes. The leader can't detect the loss from the elapsed time, because on Linux the clock behind
//!   [`Instant`](std::time::Instant) stops while a machine is suspended.

// For maintainers: `protocol.rs` implements the campaign once. Each attempt connects, checks whether the server is
// writable, acquires the lock as a guard, issues a fencing token where that is possible, and starts the pings.
// `blocking.rs` and `nonblocking.rs` have the public types, and implement the trait `Candidate` for the steps that
// differ between them. A `Leadership` is the pinged guard together with a flag that `StepDown` sets (`step_down.rs`). A
// *term* is the period for which one leader leads. The fencing token is the term's number.

#[cfg(feature = "blocking")]
mod blocking;
mod error;
#[cfg(feature = "async")]
pub(crate) mod nonblocking;
pub(crate) mod protocol;
pub(crate) mod step_down;

#[cfg(feature = "blocking")]
pub use self::blocking::{LeaderElection, Leadership};
pub use self::{error::CampaignError, step_down::StepDown};
