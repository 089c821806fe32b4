//! Fencing tokens: writes that come too late are refused.
//!
//! A named lock can't stop a holder that was paused (by swapping, or while its virtual machine was moved), lost its
//! session during the pause, and then writes to another system: a file store, a queue, another database. Nothing can
//! warn the holder in time. But the other system can refuse the write, if it learns which holder came later:
//!
//! ```text
//! holder A   lock ─ token 33 ─ paused ·······························─ write, 33 ─▶ refused: 34 was here
//!                                  ▲ its session is killed
//! holder B                           lock ─ token 34 ─ write, 34 ─▶ accepted: the newest so far
//! ```
//!
//! [`next_token`] returns a token that is larger than all earlier tokens of this lock. Send it with each write. The
//! other system remembers the newest token that it has seen:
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
//! In another SQL database, that is `UPDATE report SET text = ?, token = ? WHERE id = ? AND token <= ?`, and a check of
//! the number of rows. For writes to this same database on another connection, use [`check`]. Writes on the locked
//! connection itself need neither: they fail once the session is gone.
//!
//! # The table
//!
//! The last token of each lock is kept in the table `named_lock_fences` of the connection's current database. It is
//! created by the migration `00000000000001-namedlock_create_named_lock_fences`: run
//! `diesel_named_lock::migration::MIGRATIONS` (feature `migrations`), or copy the SQL from this crate's folder
//! `migrations/`.
//!
//! # What it does not promise
//!
//! * **A system that does not compare tokens is not protected.** A token does nothing by itself.
//! * **Tokens of different databases can't be compared.** A lock belongs to the server, a table to a database. So all
//!   programs that share the lock must have the same current database.
//! * **Tokens are as durable as the server's commits.** They survive a crash of the server. They may not survive a
//!   power failure if `innodb_flush_log_at_trx_commit` is not 1 (MySQL manual, "InnoDB Startup Options"), a failover to
//!   a replica that lacks the last commits, an old backup, or a table that was dropped and created again. If that has
//!   happened, raise them before any program acquires the lock: `UPDATE named_lock_fences SET token = token + 1000000`.
//! * **Letter case does not count.** `Report` and `report` are two locks on MariaDB, but share one row of tokens, as on
//!   MySQL, where they are one lock. That refuses more than necessary, never less.
//! * **Inside Diesel's test transaction**, tokens are rolled back with it.
//! * **A transaction that raw SQL has begun** (`batch_execute("BEGIN")`, or any statement after `SET autocommit = 0`)
//!   is committed before the token is issued, because the token must be committed before you use it. If `KILL QUERY`
//!   interrupts that commit, it may become a rollback without an error, if it waited for a backup. So commit before the
//!   call.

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
#[cfg(all(feature = "blocking", feature = "job", feature = "operator"))]
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::deprecated::FenceExt;

/// A number that orders the holders of one lock: a later holder has a larger token, never the same one.
///
/// Returned by [`next_token`], or converted from a number that another system stored.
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
    /// Returns the number, to be sent to the other system. The first is 1.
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
