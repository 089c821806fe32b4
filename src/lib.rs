//! Runs a closure in one process at a time, across all machines. The closure is protected by a named lock of MySQL or
//! MariaDB (`GET_LOCK`), which your own Diesel connection holds.
//!
//! # A section
//!
//! A *section* is a closure that runs while its connection holds a lock. You can use a connection from a pool, or one
//! that you opened yourself.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use diesel::prelude::*;
//! use diesel_named_lock::NamedLockExt;
//! # fn rebuild_totals(_: &mut MysqlConnection) -> QueryResult<()> { todo!() }
//!
//! fn refresh(conn: &mut MysqlConnection) -> QueryResult<()> {
//!     conn.with_named_lock("shop:totals", Duration::from_secs(10), |conn| rebuild_totals(conn))
//! }
//! ```
//!
//! 1. The server grants the lock to your connection. If the lock does not become free in time, you get a
//!    [`Timeout`](NamedLockError::Timeout) error, which reports who holds the lock.
//! 2. The closure runs on the connection that holds the lock.
//! 3. The crate releases the lock and waits for the server's confirmation, even if the closure fails or panics. Only
//!    then can the connection return to its pool. If the server does not confirm the release, the crate kills the
//!    session and the pool closes the connection.
//!
//! If a section returns `Ok`, no other session held the lock while the closure ran. If the crate can't be certain of
//! that, the section fails. The error is [`Lost`](NamedLockError::Lost), unless the closure or its `COMMIT` has already
//! failed, as is usual when the session has ended.
//!
//! To run the closure in a transaction, use [`with_named_lock_transaction`](NamedLockExt::with_named_lock_transaction).
//! If your functions take an enum or a struct that wraps the connection, use [`NamedLock::run_within`].
//!
//! # Why not `GET_LOCK` by hand
//!
//! A helper around `GET_LOCK` and `RELEASE_LOCK` is short, but these faults are easy to miss:
//!
//! * **A lock inside a transaction [can lose updates](docs::transactions#why-the-order-matters).** The transaction may
//!   read a snapshot that is older than the lock, and it commits after the release. A section refuses to start there.
//! * **The server frees the lock without notice when the session ends**, for example after a proxy's idle timeout. Work
//!   without SQL then continues beside the next holder. A section never returns `Ok` after such a loss, and you can
//!   [keep its session alive](docs::guards#long-sections).
//! * **A timeout is not an error in SQL.** `GET_LOCK` returns 0 or NULL if it does not grant the lock, so
//!   `execute(conn)?` succeeds. A section returns an error, and does not run its closure.
//! * **A replica [grants locks too](docs::servers_and_proxies#replicas-and-failovers)**, and so does a demoted primary,
//!   but those locks exclude nobody on the current primary. A section refuses a read-only server.
//! * **A connection keeps its locks in the pool.** A `?`, a panic or a dropped future skips your `RELEASE_LOCK`, and
//!   even a `GET_LOCK` that fails may have acquired the lock. A section releases the lock or ends the session.
//!
#![doc = include_str!("../docs/leak.svg")]
//!
//! In return, **the crate follows one minor version of Diesel**, because it uses Diesel's unstable API. You can move to
//! Diesel's next minor version only once this crate [supports it](docs::installation#supported-versions).
//!
//! # Migrations
//!
//! When several processes start at the same time, a lock lets one of them run Diesel's migrations while the others
//! wait. This requires the feature `migrations`; see [the guide](docs::migrations).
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
//!     let timeout = Duration::from_mins(10);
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
//! A job can run a closure once per period, on only one of your machines. Call the function `tick` below every few
//! minutes on every machine. Each day, the closure's writes take effect once, and a failed run is rolled back and
//! retried. If `tick` or the checkout of its connection fails, log the error and keep calling, as [the complete
//! service](docs::migrations#a-complete-service) does. See [the guide](docs::jobs) for details.
//!
//! ```rust,no_run
//! use std::time::Duration;
//!
//! use diesel::{prelude::*, r2d2::{ConnectionManager, PooledConnection}};
//! use diesel_named_lock::job::{JobOutcome, SingletonJob};
//!
//! pub fn tick(conn: &mut PooledConnection<ConnectionManager<MysqlConnection>>) -> QueryResult<JobOutcome<usize>> {
//!     let job = SingletonJob::new("shop:clean-up")?.per_database().once_per(Duration::from_hours(24));
//!     job.run_transaction(conn, |conn| archive_old_carts(conn))
//! }
//!
//! fn archive_old_carts(_: &mut MysqlConnection) -> QueryResult<usize> { todo!() }
//! ```
//!
//! If your connection comes from a pool, pass the pooled connection itself, as `tick` does. When a server has
//! become read-only in a failover, the job then fails and [makes the pool replace that
//! connection](docs::servers_and_proxies#pools-after-a-demotion). If you pass the `&mut MysqlConnection` inside it, as
//! in `job.run(&mut *pooled, …)`, the job can't tell that there is a pool, so the pool keeps its connection to the
//! read-only server. The functions that your closure calls can still take a `&mut MysqlConnection`.
//!
//! # Where to go next
//!
//! | for | see |
//! |---|---|
//! | lock options, and locking several names at once | [`NamedLock`] |
//! | what can go wrong, and whether the closure ran | [`NamedLockError`] |
//! | letting many threads wait for a lock without using one connection each | [`pool`] |
//! | a lock that outlives a function | [`NamedLockGuard`] |
//! | async connections (`diesel-async`) | [`docs::nonblocking`] |
//! | leader election, permits, fencing tokens, quorums, and all other guides | [`docs`] |
//! | guarantees and limitations | [`docs::guarantees`] |
//! | the SQL that the crate sends, and the privileges that it needs | [`docs::sql_and_grants`] |
//! | the supported versions of Rust, Diesel and the servers | [`docs::installation`] |
//!
//! # Features
//!
//! These features are enabled by default:
//!
//! * `blocking` provides sections on Diesel's blocking connections, including connections from `r2d2`. If both
//!   `blocking` and `async` are disabled, the crate provides only lock names and errors.
//! * `job`, `fence` and `operator` each provide the module of the same name. If `async` is enabled, each also provides
//!   an async version of its module in `nonblocking`. These features require `blocking` or `async`.
//!
//! These features are disabled by default:
//!
//! * `async` provides the module `nonblocking`, which runs sections on the connections of `diesel-async`. If you use
//!   this feature with `default-features = false`, neither a C library nor `r2d2` is linked.
//! * `bb8` and `deadpool` enable `async`, and let you use guards and `NamedLockPool` with a bb8 or deadpool pool,
//!   respectively.
//! * `mariadb` adds support for `MariadbConnection` and `AsyncMariadbConnection`. You don't need this feature to use a
//!   `MysqlConnection` with a MariaDB server.
//! * `migrations` provides the module `migration`, which runs Diesel's migrations in one process at a time. The module
//!   also contains `MIGRATIONS`, which create this crate's own tables. The feature adds a dependency on
//!   `diesel_migrations`.
//! * `quorum` provides the module `quorum`, which holds one lock on a majority of several servers.
//! * `cli` builds the program `named-lock`, and is meant for `cargo install`. Do not enable this feature in a library.
#![cfg_attr(docsrs, feature(doc_cfg))]
// Some internal items are used only by optional features, so they are dead code if one of those features is disabled.
#![cfg_attr(
    not(all(feature = "async", feature = "fence", feature = "job", feature = "migrations", feature = "operator")),
    allow(dead_code)
)]
#![forbid(unsafe_code)]
#![warn(missing_docs, missing_debug_implementations)]
// A new field or variant must not break applications. A type that is complete by nature gives its reason in `expect`.
#![warn(clippy::exhaustive_enums, clippy::exhaustive_structs)]

#[cfg(all(feature = "cli", not(unix)))]
compile_error!(
    "the program `named-lock` (feature `cli`) needs a Unix system; on Windows, use WSL. The library works without this feature"
);

#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli_support;
#[cfg(any(doc, doctest))]
pub mod docs;
mod driver;
mod error;
mod escape;
mod excerpt;
#[cfg(feature = "fence")]
pub mod fence;
#[cfg(any(feature = "fence", feature = "job", feature = "migrations", feature = "operator"))]
mod guide;
#[cfg(feature = "job")]
pub mod job;
pub mod leadership;
mod lock;
#[cfg(feature = "migrations")]
pub mod migration;
#[cfg(any(feature = "migrations", feature = "operator"))]
mod migration_mark;
mod name;
mod nesting;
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
mod statement;
mod time;
#[cfg(any(feature = "job", feature = "migrations", feature = "operator"))]
mod timestamp;
mod value_types;

#[cfg(feature = "blocking")]
pub use self::{
    driver::connection::{AnyConnection, NamedLockConnection},
    lock::{
        blocking::{ext::NamedLockExt, guard::NamedLockGuard, keep_alive::WatchedGuard},
        watch::Watch,
    },
};
pub use self::{
    driver::hook::LockInstrumentation,
    error::{
        NamedLockError,
        guard::{GuardError, KeepAliveError},
    },
    lock::NamedLock,
    name::{InvalidName, LockName},
    section::Section,
    statement::backend::NamedLockBackend,
    value_types::{ConnectionId, IdleLimit, InvalidIdleLimit, SessionInfo},
};
