//! The protocol of a section: acquiring its locks before the closure runs, and releasing them afterwards.
//!
//! The protocol is written once, as `async fn` over a `Driver`, for both blocking and async connections. It uses no
//! thread or runtime and takes no closure. Its callers, such as `crate::lock`, run the closure and guard against panics
//! and cancellation.
//!
//! The state of a section is a [`LockTracker`](tracker::LockTracker), which has three main methods:
//!
//! - `acquire` acquires every lock. If it returns an error, it leaves nothing held.
//! - `is_confirmed` asks the server whether the session still holds the locks.
//! - `release` rolls back what the closure left open, releases the locks, and reports whether they were held to the
//!   end. If the server does not confirm the release, the session is killed, which frees its locks.
//!
//! A panic or a dropped future can end each of these methods at any statement. The tracker is updated as the statements
//! are sent, so it still knows what remains to be released.
//!
//! # Terms
//!
//! - A lock is *in doubt* if it was requested and no clear response has arrived. An acquire that fails may still have
//!   succeeded on the server, so the session may hold such a lock.
//! - An *outer section* is a section that is already running on the same connection. A re-entrant section *borrows* the
//!   locks that an outer section holds, and neither acquires nor releases them.
//! - A *pseudo id* is the value of `CONNECTION_ID()` in a session that has set `pseudo_thread_id`. It differs from the
//!   session's real id, which `IS_USED_LOCK` returns and `KILL` needs.
//! - A connection is *swapped* if the closure has replaced it with another one. A proxy that sends our statements to
//!   different sessions has the same effect.
//!
//! # Files
//!
//! `acquire` and `release` contain the main path. They use `waiting` to wait for one lock, `several` for batches of
//! locks, `slots` for permits and shared locks, and `reentry` and `abort` for a re-entrant section inside a
//! transaction. `refusal` checks the session's state, with the help of `raw_transaction` and `transport`, and
//! `replacement` has a pool replace a connection that was refused. `job_transaction` begins and ends the transaction
//! of a job, and `registry` serves `still_holds` and `keep_alive_while`.
//!
//! The helpers in `queries`, `kill`, `idle_limit`, `ignored_errors` and `clean` need no tracker, and other modules use
//! them as well.

mod abort;
pub(crate) mod acquire;
pub(crate) mod after_panic;
pub(crate) mod clean;
pub(crate) mod idle_limit;
pub(crate) mod ignored_errors;
#[cfg(feature = "job")]
pub(crate) mod job_transaction;
pub(crate) mod kill;
pub(crate) mod log_line;
pub(crate) mod outcome;
pub(crate) mod queries;
pub(crate) mod raw_transaction;
mod reentry;
pub(crate) mod refusal;
pub(crate) mod registry;
mod release;
pub(crate) mod replacement;
mod several;
mod slots;
#[cfg(test)]
mod tests;
pub(crate) mod tracker;
mod transport;
mod waiting;

pub use self::outcome::Section;
