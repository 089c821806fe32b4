//! Runs a closure in one process at a time, across all machines, under a named lock of MySQL or MariaDB (`GET_LOCK`)
//! that your own Diesel connection holds.
//!
//! # A section
//!
//! A *section* is a closure that runs while its connection holds a lock. The connection may be plain or pooled.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use diesel::prelude::*;
//! use diesel_named_lock::NamedLockExt;
//!
//! fn restock(conn: &mut MysqlConnection) -> QueryResult<usize> {
//!     conn.with_named_lock("shop:stock", Duration::from_secs(10), |conn| {
//!         diesel::sql_query("UPDATE stock SET amount = 10").execute(conn)
//!     })
//! }
//! ```
//!
//! 1. The server grants the lock to this connection. If it is not free in time, you get
//!    [`Timeout`](NamedLockError::Timeout), which says who holds it.
//! 2. The closure runs on this same connection.
//! 3. The lock is released and the server confirms it, even if the closure fails or panics. Only then can the
//!    connection return to its pool. If the server does not confirm the release, the session is killed and the pool
//!    closes the connection.
//!
//! `Ok` means that nobody else held the lock until the end. If that is not certain, the error is
//! [`Lost`](NamedLockError::Lost).
//!
//! For a transaction, use [`with_named_lock_transaction`](NamedLockExt::with_named_lock_transaction). If your functions
//! take an enum or a struct around the connection, use [`NamedLock::run_within`].
//!
//! # Migrations
//!
//! Of the processes that start together, one migrates and the others wait. This needs the feature `migrations`; see
//! [the guide](docs::migrations).
//!
//! ```no_run
//! # #[cfg(feature = "migrations")] mod example {
//! # use std::time::Duration;
//! # use diesel::prelude::*;
//! use diesel_migrations::{EmbeddedMigrations, embed_migrations};
//! use diesel_named_lock::migration::{self, MigrationError, MigrationExt};
//!
//! const MIGRATIONS: EmbeddedMigrations = embed_migrations!();
//!
//! fn migrate(conn: &mut MysqlConnection) -> Result<(), MigrationError> {
//!     let timeout = Duration::from_secs(600);
//!     conn.run_pending_migrations_locked(MIGRATIONS, timeout)?;
//!     // This crate's tables, which only jobs and fencing tokens need.
//!     conn.run_pending_migrations_locked(migration::MIGRATIONS, timeout)?;
//!     Ok(())
//! }
//! # }
//! ```
//!
//! # A job
//!
//! Call this every few minutes on every machine. One of them runs the closure each day, and a failed run is retried;
//! see [the guide](docs::jobs).
//!
//! ```rust,no_run
//! use std::time::Duration;
//!
//! use diesel::prelude::*;
//! use diesel_named_lock::NamedLockConnection;
//! use diesel_named_lock::job::{JobOutcome, SingletonJob};
//!
//! pub fn tick(conn: &mut impl NamedLockConnection) -> QueryResult<JobOutcome<usize>> {
//!     SingletonJob::new("shop:clean-up")?
//!         .per_database()
//!         .once_per(Duration::from_secs(24 * 60 * 60))
//!         .run(conn, |conn| diesel::sql_query("DELETE FROM carts").execute(conn))
//! }
//! ```
//!
//! Pass it `&mut pool.get()?`. A parameter `&mut MysqlConnection` would hide the pool, which would then keep a
//! read-only connection after a failover.
//!
//! # The rest
//!
//! | for | see |
//! |---|---|
//! | options, and several names at once | [`NamedLock`] |
//! | what can go wrong, and whether the closure ran | [`NamedLockError`] |
//! | threads that wait without a connection each | [`pool`] |
//! | a lock that outlives a function | [`NamedLockGuard`] |
//! | async, on `diesel-async` | [`docs::nonblocking`] |
//! | leaders, permits, fencing, quorums, and all guides | [`docs`] |
//! | what is promised, and all limits | [`docs::guarantees`] |
//! | what is sent to the server, and the privileges | [`docs::sql_and_grants`] |
//! | the supported versions of Rust, Diesel and the servers | [`docs::installation`] |
//!
//! # Why not `GET_LOCK` by hand
//!
#![doc = include_str!("../docs/leak.svg")]
//!
//! # Features
//!
//! On by default:
//!
//! * `blocking`: sections on Diesel's blocking connections, also on those of `r2d2`. Without it and `async`, there are
//!   only names and errors.
//! * `job`, `fence`, `operator`: the modules of these names, and with `async` those of the same names in `nonblocking`.
//!   They need `blocking` or `async`.
//!
//! Not on by default:
//!
//! * `async`: module `nonblocking`, the same sections on the connections of `diesel-async`. With
//!   `default-features = false` and this feature, neither a C library nor `r2d2` is linked. `bb8` and `deadpool`
//!   include it, and add guards and queues on those pools.
//! * `mariadb`: everything also on `MariadbConnection` and `AsyncMariadbConnection`, with Diesel 2.4 or later. A
//!   `MysqlConnection` to a MariaDB server does not need it.
//! * `migrations`: module `migration`, which runs Diesel's migrations in one process at a time, and `MIGRATIONS`, which
//!   make this crate's own tables. It brings `diesel_migrations`.
//! * `quorum`: module `quorum`, one lock over a majority of servers.
//! * `cli`: the program `named-lock`, for `cargo install`. Do not enable this feature in a library.
#![cfg_attr(docsrs, feature(doc_cfg))]
// What only some features use.
#![cfg_attr(
    not(all(feature = "async", feature = "fence", feature = "job", feature = "migrations", feature = "operator")),
    allow(dead_code)
)]
#![forbid(unsafe_code)]
#![warn(missing_docs)]

#[cfg(all(feature = "cli", not(unix)))]
compile_error!(
    "the program `named-lock` (feature `cli`) needs a Unix system; on Windows, use WSL. The library works without this feature"
);

#[cfg(all(feature = "blocking", feature = "fence", feature = "job", feature = "operator"))]
mod deprecated;
#[cfg(any(doc, doctest))]
pub mod docs;
mod driver;
mod error;
#[cfg(feature = "fence")]
pub mod fence;
#[cfg(feature = "job")]
pub mod job;
pub mod leadership;
mod lock;
#[cfg(feature = "migrations")]
pub mod migration;
mod name;
#[cfg(feature = "async")]
pub mod nonblocking;
#[cfg(feature = "operator")]
pub mod operator;
pub mod permits;
pub mod pool;
mod queue;
#[cfg(feature = "quorum")]
pub mod quorum;
mod section;
mod session;
mod statement;
mod time;

#[cfg(all(feature = "blocking", feature = "fence", feature = "job", feature = "operator"))]
#[deprecated(since = "0.2.0", note = "see the guide `upgrading`")]
#[doc(hidden)]
pub use self::deprecated::*;
#[cfg(feature = "blocking")]
pub use self::{
    driver::connection::{AnyConnection, NamedLockConnection},
    lock::blocking::{ext::NamedLockExt, guard::NamedLockGuard, keep_alive::WatchedGuard},
};
pub use self::{
    error::{
        NamedLockError,
        guard::{GuardError, KeepAliveError},
    },
    lock::{NamedLock, watch::Watch},
    name::{InvalidName, LockName},
    section::Section,
    session::{ConnectionId, IdleLimit, InvalidIdleLimit, SessionInfo},
    statement::backend::NamedLockBackend,
};
