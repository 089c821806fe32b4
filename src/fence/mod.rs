//! Fencing tokens, with which another system can refuse the writes of a holder that has lost its lock.
//!
//! A lock holder can be paused, for example by swapping or while its virtual machine is moved. It may lose its session
//! during the pause. When the holder resumes, it may still write to another system, such as a file store, a queue or
//! another database. A named lock can't prevent that write, and nothing can warn the holder in time. But the other
//! system can refuse the write if it knows which holder came later:
//!
//! ```text
//! holder A   lock ─ token 33 ─ paused ·······························─ write, 33 ─▶ refused: 34 was here
//!                                  ▲ its session is killed
//! holder B                           lock ─ token 34 ─ write, 34 ─▶ accepted: the newest so far
//! ```
//!
//! [`next_token`] returns a token that is larger than all earlier tokens of the same lock. Send the token with each
//! write. The other system remembers the newest token that it has seen, and refuses writes with an older one:
//!
//! ```
//! use diesel_named_lock::fence::FencingToken;
//!
//! #[derive(Default)]
//! struct Report {
//!     text: String,
//!     written_with: Option<FencingToken>,
//! }
//!
//! impl Report {
//!     fn write(&mut self, token: FencingToken, text: &str) -> Result<(), String> {
//!         // Equal is fine: one holder may write more than once.
//!         if self.written_with > Some(token) {
//!             return Err(format!("token {token} is too old"));
//!         }
//!         (self.text, self.written_with) = (text.to_owned(), Some(token));
//!         Ok(())
//!     }
//! }
//!
//! let mut report = Report::default();
//! report.write(34.into(), "by B")?;
//! assert!(report.write(33.into(), "by A, too late").is_err());
//! # Ok::<_, String>(())
//! ```
//!
//! If the other system is an SQL database, use `UPDATE report SET text = ?, token = ? WHERE id = ? AND token <= ?`, and
//! check the number of affected rows. Declare the column as `token BIGINT NOT NULL DEFAULT 0`, because a row with
//! `NULL` there would never match.
//!
//! To write to the lock's own database on another connection, use [`check`]. Writes on the connection that holds the
//! lock need no token, because they fail once its session is gone. But a
//! [proxy](crate::docs::servers_and_proxies#proxies) may replace the session, so return unexpected errors from the
//! closure.
//!
//! A quorum can lose its lock while the closure's session is still alive. So
//! [writes on its connection need a token too](crate::docs::quorum#what-ok-excludes-and-what-it-does-not), unless all
//! programs set the same `required_home`. On a cluster with several writable nodes, [`check`] is no substitute for
//! `required_home`.
//!
//! # The table
//!
//! The last token of each lock is stored in the table `named_lock_fences` in the connection's current database. The
//! migration `00000000000001-namedlock_create_named_lock_fences` creates this table. Either run
//! `diesel_named_lock::migration::MIGRATIONS` (feature `migrations`), or copy the SQL from this crate's `migrations/`
//! folder.
//!
//! # What it does not promise
//!
//! * **A system that does not compare tokens is not protected.** A token does nothing by itself.
//! * **On a cluster with several writable nodes, [`check`] can [let a stale write
//!   commit](crate::docs::fencing#on-a-cluster).** Rely on it only if tokens are issued and checked on the same node.
//!   With a quorum, that means setting the same `required_home` in all programs. Even then, the cluster can abort the
//!   transaction without an error, for example because of another node's write, or an `ALTER` on Galera.
//! * **Tokens from different databases can't be compared.** A lock belongs to the whole server, but each database has
//!   its own table of tokens. All programs that share a lock must therefore use the same current database.
//! * **Tokens are only as durable as the server's commits.** They survive a crash of the server. They may be lost when
//!   an old backup is restored, when the table is dropped and created again, or in a failover to a replica that lacks
//!   the last commits. They may also be lost in a power failure if `innodb_flush_log_at_trx_commit` is not 1 (MySQL
//!   manual, "InnoDB Startup Options"). After such an event, [raise the
//!   tokens](crate::docs::fencing#repairing-the-table-of-tokens).
//! * **Tokens start at 1 again if a lock gets a new name**, unless you [continue the old
//!   sequence](crate::docs::fencing#when-a-lock-gets-a-new-name).
//! * **Tokens ignore the letter case of the lock's name.** `Report` and `report` share one sequence of tokens, because
//!   they are the same lock on MySQL. On MariaDB they are two locks, so a write may be refused unnecessarily, but a
//!   stale write is never accepted because of this.
//! * **Tokens that are issued inside Diesel's test transaction** are rolled back with that transaction.
//! * **Issuing a token commits the open transaction** of a [session without
//!   autocommit](crate::docs::servers_and_proxies#sessions-without-autocommit). This is because the token must be
//!   committed before you use it. The commit that `next_token` sends may have to wait for a backup. If `KILL QUERY`
//!   interrupts the waiting commit, the server may roll back your changes without reporting an error. So commit your
//!   own changes before you call `next_token`.

// `blocking` and `nonblocking` contain the public functions, which are thin wrappers around `protocol`. `protocol`
// checks the transaction state, calls `sql`, and converts the result into a token or a `FenceError`. `sql` contains the
// statements and their retries.
//
// Issuing a token increments the lock's row in `named_lock_fences`. Checking a token updates the same row inside the
// writer's transaction. The resulting row lock blocks the next token until that transaction ends.

#[cfg(feature = "blocking")]
mod blocking;
pub(crate) mod error;
#[cfg(feature = "async")]
pub(crate) mod nonblocking;
pub(crate) mod protocol;
mod sql;

use std::fmt;

#[cfg(feature = "blocking")]
pub use self::blocking::{check, next_token};
pub use self::error::FenceError;

/// A number that orders the holders of one lock. A later holder always has a strictly larger token.
///
/// You get a token from [`next_token`], or by converting a number that another system has stored.
///
/// ```
/// use diesel_named_lock::fence::FencingToken;
///
/// let token = FencingToken::from(33);
/// assert!(token < FencingToken::from(34));
/// assert_eq!((token.get(), token.to_string()), (33, "33".to_owned()));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FencingToken(u64);

impl FencingToken {
    /// Returns the token as a number, which you can send to the other system. The first token of a lock is 1.
    ///
    /// ```
    /// # use diesel_named_lock::fence::FencingToken;
    /// let header = ("X-Fencing-Token", FencingToken::from(33).get());
    /// ```
    #[must_use]
    pub fn get(self) -> u64 {
        self.0
    }
}

impl From<u64> for FencingToken {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
