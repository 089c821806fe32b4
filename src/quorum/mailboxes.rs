//! Responses that are awaited for a limited time only.

use std::{
    mem,
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

/// A slot for the responses of each thread, of which at most one is awaited.
///
/// A response may hold a lock. So if nobody awaits it any more, it goes back to the thread that has it, which may
/// block.
pub(super) struct Mailboxes<R> {
    states: Mutex<Vec<Mailbox<R>>>,
    delivered: Condvar,
}

enum Mailbox<R> {
    Idle,
    Awaited,
    Delivered(R),
    Detached,
    /// Its thread has ended.
    Closed,
}

/// What became of a response that is not awaited any more.
pub(super) enum LateReply<R> {
    /// It has come at the last moment.
    Arrived(R),
    /// Its thread still works on it.
    Detached,
    Closed,
}

impl<R> Mailboxes<R> {
    pub(super) fn new() -> Self {
        Self { states: Mutex::new(Vec::new()), delivered: Condvar::new() }
    }

    /// A slot for another thread.
    pub(super) fn open(&self) -> usize {
        let mut mailboxes = self.lock();
        mailboxes.push(Mailbox::Idle);
        mailboxes.len() - 1
    }

    /// Returns `false` if there will be none, because the thread has ended.
    pub(super) fn expect(&self, mailbox: usize) -> bool {
        let mailbox = &mut self.lock()[mailbox];
        let is_open = !matches!(mailbox, Mailbox::Closed);
        if is_open {
            *mailbox = Mailbox::Awaited;
        }
        is_open
    }

    pub(super) fn is_detached(&self, mailbox: usize) -> bool {
        matches!(self.lock()[mailbox], Mailbox::Detached)
    }

    /// Returns the response if it is not awaited any more.
    pub(super) fn deliver(&self, mailbox: usize, reply: R) -> Result<(), R> {
        let mailbox = &mut self.lock()[mailbox];
        if !matches!(mailbox, Mailbox::Awaited) {
            return Err(reply);
        }
        *mailbox = Mailbox::Delivered(reply);
        self.delivered.notify_all();
        Ok(())
    }

    /// Waits for any response, and returns it with its slot. `None`: there is none until then.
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

    /// The response is not awaited any more.
    pub(super) fn stop_waiting(&self, mailbox: usize) -> LateReply<R> {
        let mailbox = &mut self.lock()[mailbox];
        match mailbox.take() {
            Some(reply) => LateReply::Arrived(reply),
            None if matches!(mailbox, Mailbox::Closed) => LateReply::Closed,
            None => {
                *mailbox = Mailbox::Detached;
                LateReply::Detached
            }
        }
    }

    /// The thread ends. Returns whether its response was abandoned.
    pub(super) fn close(&self, mailbox: usize) -> bool {
        let mailbox = &mut self.lock()[mailbox];
        let was_detached = matches!(mailbox, Mailbox::Detached);
        if !matches!(mailbox, Mailbox::Delivered(_)) {
            *mailbox = Mailbox::Closed;
        }
        was_detached
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Mailbox<R>>> {
        self.states.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<R> Mailbox<R> {
    fn take(&mut self) -> Option<R> {
        match mem::replace(self, Self::Idle) {
            Self::Delivered(reply) => Some(reply),
            other => {
                *self = other;
                None
            }
        }
    }
}
