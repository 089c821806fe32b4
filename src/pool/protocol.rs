//! The logic that blocking and async pools share: the rules for hand-offs, the accounting of wait times, and the
//! reporting of events.

use std::{
    error::Error,
    fmt,
    time::{Duration, Instant},
};

use super::events::{
    HandedOffEvent, HandleLockEvent, HeldEvent, LostEvent, NopLockEventHandler, TimedOutEvent, WaitedEvent,
};
use crate::{
    error::NamedLockError,
    lock::NamedLock,
    name::LockName,
    nesting::Origin,
    section::{acquire::Request, outcome::Section},
    time::Deadline,
    value_types::SessionInfo,
};

/// The options of a `NamedLockPool`: the limits on hand-offs, and the event handler. The methods of
/// `NamedLockPoolBuilder` document each option.
pub(crate) struct HandOffs {
    pub(crate) max: u32,
    pub(crate) max_time: Duration,
    pub(crate) group_confirmation: bool,
    pub(crate) event_handler: Box<dyn HandleLockEvent>,
}

/// Tracks when the server granted a lock, and how often the lock has been handed off since then.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HandOffCount {
    granted_at: Instant,
    pub(crate) hand_offs: u32,
}

impl HandOffCount {
    /// Starts counting. Call this when the server has just granted the lock.
    pub(crate) fn new() -> Self {
        Self { granted_at: Instant::now(), hand_offs: 0 }
    }

    pub(crate) fn incremented(self) -> Self {
        Self { hand_offs: self.hand_offs + 1, ..self }
    }
}

/// The time that a section has spent waiting in the in-process queue and for a connection.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WaitTimes {
    pub(crate) in_queue: Duration,
    pub(crate) in_checkout: Duration,
}

impl WaitTimes {
    pub(crate) fn no_connection(
        self,
        name: &LockName,
        deadline: Deadline,
        source: Box<dyn Error + Send + Sync>,
    ) -> NamedLockError {
        NamedLockError::NoConnection {
            name: name.clone(),
            waited: deadline.elapsed(),
            in_queue: self.in_queue,
            source,
            origin: Origin::here(),
        }
    }

    /// Stores these wait times in `error` if it is a `Timeout`. Returns any other error unchanged.
    pub(crate) fn add_to(self, mut error: NamedLockError) -> NamedLockError {
        if let NamedLockError::Timeout { in_queue, in_checkout, .. } = &mut error {
            (*in_queue, *in_checkout) = (self.in_queue, self.in_checkout);
        }
        error
    }
}

/// Returns the request for a lock on a connection that the pool has just checked out.
pub(crate) fn after_checkout(request: &Request) -> Request {
    Request { first_wait: request.deadline.remaining(), is_for_pool: true, ..request.clone() }
}

/// Returns how long a checkout may take. A section with a timeout of zero does not wait for the lock, but still waits
/// up to `pool_timeout` for a connection.
pub(crate) fn checkout_limit(deadline: Deadline, pool_timeout: Duration) -> Duration {
    if deadline.waits() { deadline.at_most(pool_timeout) } else { pool_timeout }
}

/// Returns the error for a section that timed out in the in-process queue. `holder` is the id of the session that holds
/// the lock. That session belongs to the section at the front of the queue.
pub(crate) fn timed_out_in_queue(name: &LockName, deadline: Deadline, holder: Option<u64>) -> NamedLockError {
    let waited = deadline.elapsed();
    NamedLockError::Timeout {
        name: name.clone(),
        waited,
        in_queue: waited,
        in_checkout: Duration::ZERO,
        holder: holder.map(|session| Box::new(SessionInfo::new(session.into()))),
        origin: Origin::here(),
    }
}

impl HandOffs {
    pub(crate) fn new() -> Self {
        Self {
            max: 16,
            max_time: Duration::from_millis(50),
            group_confirmation: false,
            event_handler: Box::new(NopLockEventHandler),
        }
    }

    /// Returns whether a section with this lock and request can give and receive hand-offs.
    pub(crate) fn applies_to(&self, lock: &NamedLock, request: &Request) -> bool {
        let is_single_lock = lock.names().len() == 1 && request.slots.is_none();
        // A section that allows a read-only server must not pass its lock to one that doesn't.
        is_single_lock
            && !request.allows_read_only
            && !request.reentrant
            && request.idle_limit.is_none()
            && self.max > 0
    }

    /// Returns whether the limits allow one more hand-off. If they don't, the lock must be released so that other
    /// processes can acquire it.
    pub(crate) fn allows_another(&self, count: HandOffCount) -> bool {
        count.hand_offs < self.max && count.granted_at.elapsed() < self.max_time
    }

    pub(crate) fn report_waited(&self, names: &[LockName], waited: Duration, wait_times: WaitTimes) {
        let WaitTimes { in_queue, in_checkout } = wait_times;
        let on_server = waited.saturating_sub(in_queue + in_checkout);
        self.event_handler.handle_waited(WaitedEvent { names, in_queue, in_checkout, on_server });
    }

    pub(crate) fn report_failure(&self, names: &[LockName], error: &NamedLockError) {
        if matches!(error, NamedLockError::Timeout { .. } | NamedLockError::NoConnection { .. }) {
            self.event_handler.handle_timed_out(TimedOutEvent { names, error });
        }
    }

    /// Reports the end of a section to the event handler. If the section handed off its lock, `handed_off` is the
    /// number of hand-offs since the server granted the lock.
    pub(crate) fn report_end<T>(&self, names: &[LockName], section: &Section<T>, handed_off: Option<u32>) {
        match &section.error {
            Some(error) => self.event_handler.handle_lost(LostEvent { names, error }),
            None => self.event_handler.handle_held(HeldEvent { names, held: section.held }),
        }
        if let Some(count) = handed_off {
            self.event_handler.handle_handed_off(HandedOffEvent { name: &names[0], count });
        }
    }
}

impl fmt::Debug for HandOffs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HandOffs")
            .field("max", &self.max)
            .field("max_time", &self.max_time)
            .field("group_confirmation", &self.group_confirmation)
            .field("event_handler", &self.event_handler)
            .finish()
    }
}
