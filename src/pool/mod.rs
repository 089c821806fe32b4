//! Named locks on the connections of a pool.
//!
//! [`NamedLockPool`] lets many threads wait for a lock without each thread occupying a connection. [`CleanSessions`]
//! removes leftover locks and transactions from connections when they return to the pool.

// For maintainers: `blocking/` wraps an r2d2 pool, and `nonblocking/` wraps an async pool. Both use the options and
// decisions in `protocol.rs`, and report the events in `events.rs`. In both, a section takes these steps:
//
// 1. It waits in the in-process queue (`crate::queue`) for its *turn*, which is the right to acquire the lock.
// 2. It checks out a connection, and acquires the lock on the server (`section.rs`).
// 3. It runs the closure. If the caller asked for a guard instead, the section lasts until that guard is released or
//    dropped (`guard.rs`).
// 4. It releases the lock, or passes the connection to the next waiter with the lock still held (`hand_off.rs`).
//    Passing the connection is called a *hand-off*, and lets the next waiter skip step 2.
//
// A section may report success only if its lock was held to the end. The server's response to a release confirms that
// the lock was held. A hand-off sends no release, so it needs a separate query. By default, the query comes before each
// hand-off. With *group confirmation*, which only the blocking pool offers, a section may hand off first and then wait
// for a later response that confirms several hand-offs at once (`crate::queue::group`).

#[cfg(feature = "blocking")]
mod blocking;
mod events;
#[cfg(feature = "async")]
pub(crate) mod nonblocking;
pub(crate) mod protocol;

#[cfg(feature = "blocking")]
pub use self::blocking::{CleanSessions, NamedLockPool, NamedLockPoolBuilder, PooledGuard};
pub use self::events::{
    HandedOffEvent, HandleLockEvent, HeldEvent, LostEvent, NopLockEventHandler, TimedOutEvent, WaitedEvent,
};
