//! The in-process queue, in which the threads or tasks of one process wait for the same lock.
//!
//! The queue lets only one caller at a time wait for a lock on the server, so that the other callers need no connection
//! while they wait. Pools and quorums use the queue. The queue does no I/O. Mutual exclusion does not depend on the
//! queue, because the server still decides who holds a lock.
//!
//! # Terms
//!
//! * A *line* is the first-come, first-served list of the waiters for one key. The key is a lock's name.
//! * The *turn* is the right to acquire and hold the lock. In each line, one thread or task has the turn, and is called
//!   the turn's *owner*. When the owner drops its `Turn`, the first waiter becomes the owner.
//! * A *ticket* is a number that each caller gets on arrival. It identifies the waiter, and later the waiter's turn.
//! * A *hand-off* is a value that the owner passes to the next waiter together with the turn. Pools pass a connection
//!   whose session still holds the lock.
//!
//! # Files
//!
//! * `line.rs` implements the queue, and the blocking wait of a thread.
//! * `tasks.rs` adds the async wait of a task.
//! * `group.rs` tracks the hand-offs that the server has not yet confirmed, for a pool's group confirmation.
//! * `sync.rs` has the synchronization primitives. It is the only module of this crate that `line.rs` and `group.rs`
//!   import, so that `tests/models/queue` can compile those two files against loom.

#[cfg(feature = "blocking")]
pub(crate) mod group;
pub(crate) mod line;
mod sync;
#[cfg(feature = "async")]
pub(crate) mod tasks;
