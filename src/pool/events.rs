//! The events that a pool reports about its sections, for collecting metrics.

use std::{fmt, sync::Arc, time::Duration};

use crate::{error::NamedLockError, name::LockName};

/// Receives the events of the sections of a [`NamedLockPool`](crate::pool::NamedLockPool). By default, every method
/// does nothing.
///
/// Each method is called on the thread that runs the section. Only [`handle_waited`](Self::handle_waited) is called
/// while the section holds its lock. During the other calls, the next thread may already be using the lock. If a method
/// panics, the panic propagates to the caller of the section, and no lock is leaked.
///
/// If the section itself panics, no event reports its end. If acquiring the lock fails for any reason other than a
/// timeout or a failed checkout, no event is sent at all.
///
/// ```
/// use std::sync::atomic::{AtomicU64, Ordering};
///
/// use diesel_named_lock::pool::{HandleLockEvent, WaitedEvent};
///
/// #[derive(Debug, Default)]
/// struct Metrics {
///     micros_in_queue: AtomicU64,
/// }
///
/// impl HandleLockEvent for Metrics {
///     fn handle_waited(&self, event: WaitedEvent<'_>) {
///         self.micros_in_queue.fetch_add(event.in_queue.as_micros() as u64, Ordering::Relaxed);
///     }
/// }
/// ```
#[allow(unused_variables)]
pub trait HandleLockEvent: fmt::Debug + Send + Sync + 'static {
    /// Called when a section has acquired its lock and is about to run its closure. **The lock is held during this
    /// call**, so return quickly.
    fn handle_waited(&self, event: WaitedEvent<'_>) {}

    /// Called when a section has ended, and its lock was held until the end.
    fn handle_held(&self, event: HeldEvent<'_>) {}

    /// Called when a section has ended and handed off its lock to the next thread. This call comes in addition to
    /// [`handle_held`](Self::handle_held) or [`handle_lost`](Self::handle_lost).
    fn handle_handed_off(&self, event: HandedOffEvent<'_>) {}

    /// Called when a section did not get its lock in time, and therefore did not run its closure. For
    /// `try_with_named_lock`, this means that the lock was not free.
    fn handle_timed_out(&self, event: TimedOutEvent<'_>) {}

    /// Called instead of [`handle_held`](Self::handle_held) when a section has run its closure, but has lost its lock.
    /// Also called instead of `handle_held` when the closure left a transaction open, which was then rolled back.
    fn handle_lost(&self, event: LostEvent<'_>) {}
}

impl<H: HandleLockEvent> HandleLockEvent for Arc<H> {
    fn handle_waited(&self, event: WaitedEvent<'_>) {
        self.as_ref().handle_waited(event);
    }

    fn handle_held(&self, event: HeldEvent<'_>) {
        self.as_ref().handle_held(event);
    }

    fn handle_handed_off(&self, event: HandedOffEvent<'_>) {
        self.as_ref().handle_handed_off(event);
    }

    fn handle_timed_out(&self, event: TimedOutEvent<'_>) {
        self.as_ref().handle_timed_out(event);
    }

    fn handle_lost(&self, event: LostEvent<'_>) {
        self.as_ref().handle_lost(event);
    }
}

/// The default event handler, which does nothing.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::exhaustive_structs, reason = "a handler that does nothing needs no state")]
pub struct NopLockEventHandler;

impl HandleLockEvent for NopLockEventHandler {}

/// Reports how long a section waited for its lock, broken down by where it waited.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct WaitedEvent<'a> {
    /// The section's locks.
    pub names: &'a [LockName],
    /// The time spent queuing behind other threads of this process, without a connection.
    pub in_queue: Duration,
    /// The time spent waiting for a connection from the pool. Zero if the previous section handed off its connection
    /// together with the lock.
    pub in_checkout: Duration,
    /// The time spent waiting for the server to grant the lock. Zero if the previous section handed off the lock.
    pub on_server: Duration,
}

/// Reports how long a section held its lock.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct HeldEvent<'a> {
    /// The section's locks.
    pub names: &'a [LockName],
    /// The time from when the section got the lock until the section ended. The server has confirmed that the lock was
    /// held throughout.
    pub held: Duration,
}

/// Reports that a lock was handed off to the next thread of this process without being released.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct HandedOffEvent<'a> {
    /// The lock.
    pub name: &'a LockName,
    /// The number of hand-offs since the server granted the lock, starting at 1.
    pub count: u32,
}

/// Reports that a lock was not acquired in time.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct TimedOutEvent<'a> {
    /// The section's locks.
    pub names: &'a [LockName],
    /// The error that the caller gets. For a `try_` method, this is the error that the caller would have got without
    /// `try_`. The error is either [`Timeout`](NamedLockError::Timeout), which reports where the time was spent, or
    /// [`NoConnection`](NamedLockError::NoConnection).
    pub error: &'a NamedLockError,
}

/// Reports that a section's lock could not be confirmed as held until the section's end.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct LostEvent<'a> {
    /// The section's locks.
    pub names: &'a [LockName],
    /// The error, as in [`Section::error`](crate::Section::error).
    pub error: &'a NamedLockError,
}
