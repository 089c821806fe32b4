//! Mailboxes that carry replies from the worker threads to an `Attempt`, which may stop waiting for a reply at any
//! time.

use std::{
    mem,
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

/// One mailbox per worker thread. Each mailbox holds at most one reply.
///
/// A reply may contain a lock guard, and dropping a guard can block on the server. So if the `Attempt` has stopped
/// waiting, [`deliver`](Self::deliver) gives the reply back to the worker, whose thread is allowed to block.
pub(super) struct Mailboxes<R> {
    states: Mutex<Vec<Mailbox<R>>>,
    delivered: Condvar,
}

enum Mailbox<R> {
    /// No reply is expected.
    Idle,
    /// The `Attempt` has sent a task and is waiting for the reply.
    Awaited,
    /// The reply has arrived, and the `Attempt` has not taken it yet.
    Delivered(R),
    /// The `Attempt` has stopped waiting, but the worker has not exited yet.
    Detached,
    /// The worker has exited. Its last reply stays in the mailbox until the `Attempt` takes it.
    Closed(Option<R>),
}

/// The outcome of [`Mailboxes::stop_waiting`].
pub(super) enum LateReply<R> {
    /// The reply arrived at the last moment.
    Arrived(R),
    /// The worker has not replied yet, and is now detached.
    Detached,
    /// The worker has already exited without replying.
    Closed,
}

impl<R> Mailboxes<R> {
    pub(super) fn new() -> Self {
        Self { states: Mutex::new(Vec::new()), delivered: Condvar::new() }
    }

    /// Adds a mailbox for a new worker, and returns its index. Indices are never reused.
    pub(super) fn open(&self) -> usize {
        let mut mailboxes = self.lock();
        mailboxes.push(Mailbox::Idle);
        mailboxes.len() - 1
    }

    /// Marks the mailbox as awaiting a reply. Returns `false` if no reply can come, because the worker has exited.
    pub(super) fn expect(&self, mailbox: usize) -> bool {
        let mailbox = &mut self.lock()[mailbox];
        let is_open = !matches!(mailbox, Mailbox::Closed(_));
        if is_open {
            *mailbox = Mailbox::Awaited;
        }
        is_open
    }

    pub(super) fn is_detached(&self, mailbox: usize) -> bool {
        matches!(self.lock()[mailbox], Mailbox::Detached)
    }

    /// Puts a reply into the mailbox. If the `Attempt` is not waiting for a reply, this returns the reply as the error.
    pub(super) fn deliver(&self, mailbox: usize, reply: R) -> Result<(), R> {
        let mailbox = &mut self.lock()[mailbox];
        if !matches!(mailbox, Mailbox::Awaited) {
            return Err(reply);
        }
        *mailbox = Mailbox::Delivered(reply);
        self.delivered.notify_all();
        Ok(())
    }

    /// Waits for a reply in any mailbox, and returns the mailbox's index with the reply. Returns `None` if no reply
    /// arrives before `until`.
    pub(super) fn next_reply(&self, until: Option<Instant>) -> Option<(usize, R)> {
        let mut mailboxes = self.lock();
        loop {
            if let Some(delivery) =
                mailboxes.iter_mut().enumerate().find_map(|(index, mailbox)| Some((index, mailbox.take()?)))
            {
                return Some(delivery);
            }
            let Some(until) = until else {
                mailboxes = self.delivered.wait(mailboxes).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return None;
            }
            mailboxes = self.delivered.wait_timeout(mailboxes, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Stops waiting for a reply in this mailbox. If the worker is still running and has not replied, it is marked as
    /// detached.
    pub(super) fn stop_waiting(&self, mailbox: usize) -> LateReply<R> {
        let mailbox = &mut self.lock()[mailbox];
        match mailbox.take() {
            Some(reply) => LateReply::Arrived(reply),
            None if matches!(mailbox, Mailbox::Closed(_)) => LateReply::Closed,
            None => {
                *mailbox = Mailbox::Detached;
                LateReply::Detached
            }
        }
    }

    /// Records that the worker is exiting, and returns whether it had been detached. A reply that was already delivered
    /// stays in the mailbox. If the `Attempt` is still waiting for a reply, it receives `final_reply`.
    pub(super) fn close(&self, mailbox: usize, final_reply: Option<R>) -> bool {
        let mailbox = &mut self.lock()[mailbox];
        let was_detached = matches!(mailbox, Mailbox::Detached);
        let reply = if matches!(mailbox, Mailbox::Awaited) { final_reply } else { mailbox.take() };
        *mailbox = Mailbox::Closed(reply);
        self.delivered.notify_all();
        was_detached
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Mailbox<R>>> {
        self.states.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<R> Mailbox<R> {
    /// Takes the delivered reply, if there is one. A closed mailbox stays closed.
    fn take(&mut self) -> Option<R> {
        match mem::replace(self, Self::Idle) {
            Self::Delivered(reply) => Some(reply),
            Self::Closed(reply) => {
                *self = Self::Closed(None);
                reply
            }
            other => {
                *self = other;
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the mailbox of a worker that replied, and then exited before the `Attempt` took the reply.
    fn closed_after_a_reply(mailboxes: &Mailboxes<&str>) -> usize {
        let mailbox = mailboxes.open();
        assert!(mailboxes.expect(mailbox));
        assert_eq!(mailboxes.deliver(mailbox, "connected"), Ok(()));
        assert!(!mailboxes.close(mailbox, Some("panicked")));
        mailbox
    }

    #[test]
    fn no_reply_is_expected_from_a_worker_that_exited_before_its_last_reply_was_taken() {
        let mailboxes = Mailboxes::new();
        let mailbox = closed_after_a_reply(&mailboxes);
        assert_eq!(mailboxes.next_reply(Some(Instant::now())), Some((mailbox, "connected")));
        assert!(!mailboxes.expect(mailbox));
    }

    /// A detached worker decrements its node's count of detached workers when it exits. If a worker could be detached
    /// after it has exited, that count would never go down again.
    #[test]
    fn a_worker_that_exited_after_a_late_reply_is_not_detached() {
        let mailboxes = Mailboxes::new();
        let mailbox = closed_after_a_reply(&mailboxes);
        assert!(matches!(mailboxes.stop_waiting(mailbox), LateReply::Arrived("connected")));
        assert!(matches!(mailboxes.stop_waiting(mailbox), LateReply::Closed));
    }

    #[test]
    fn a_task_that_is_sent_to_an_exiting_worker_gets_its_final_reply() {
        let mailboxes = Mailboxes::new();
        let mailbox = mailboxes.open();
        assert!(mailboxes.expect(mailbox));
        assert!(!mailboxes.close(mailbox, Some("panicked")));
        assert_eq!(mailboxes.next_reply(Some(Instant::now())), Some((mailbox, "panicked")));
    }
}
