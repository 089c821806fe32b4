//! Permits and shared locks with hand-written SQL, for testing the checker.
//!
//! Each permit is a named lock, called a *slot*. A session holds another named lock, the *turnstile*, while it collects
//! its slots. Apart from the deliberate bugs, this is correct as long as no statement or session is killed.

use std::{
    thread,
    time::{Duration, Instant},
};

use crate::{
    by_hand::{acquire_all, get_lock, release},
    history::Outcome,
    locking::{Conn, Locking},
    subject::Subject,
};

/// The number of sections that can share a lock. The crate allows 64, but acquiring that many slots one by one would
/// make an exclusive section slow.
const SHARED_SLOTS: usize = 8;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Acquires the locks for `subject`, and returns the names of those that the session now holds.
pub fn acquire(
    locking: Locking,
    conn: &mut Conn,
    subject: &Subject,
    timeout: Duration,
) -> Result<Vec<String>, Outcome> {
    let start = Instant::now();
    let (mut turnstile, mut slots) = (subject.turnstile_and_slots().to_vec(), Vec::new());
    slots.extend(turnstile.drain(1..).take(SHARED_SLOTS));
    if let (Locking::OnePermitTooMany, Subject::Permits { .. }) = (locking, subject) {
        slots.push(turnstile[0].replace("#wait", "#more"));
    }
    acquire_all(locking, conn, &turnstile, timeout)?;
    let wanted = match subject {
        Subject::Exclusive if locking == Locking::ExclusiveBesideShared => return Ok(turnstile),
        Subject::Exclusive => {
            let acquired = acquire_all(locking, conn, &slots, timeout.saturating_sub(start.elapsed()));
            if let Err(outcome) = acquired {
                release(locking, conn, &turnstile);
                return Err(outcome);
            }
            return Ok([turnstile, slots].concat());
        }
        Subject::Permits { wanted, .. } => *wanted as usize,
        Subject::Shared | Subject::Locks(_) => 1,
    };
    let mut held = Vec::new();
    loop {
        take_free(locking, conn, &mut slots, &mut held, wanted);
        if held.len() == wanted {
            release(locking, conn, &turnstile);
            return Ok(held);
        }
        if start.elapsed() > timeout {
            release(locking, conn, &held);
            if locking != Locking::TurnstileKept {
                release(locking, conn, &turnstile);
            }
            return Err(Outcome::Timeout);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Acquires free slots without waiting, and moves them from `slots` to `held` until `wanted` slots are held.
fn take_free(locking: Locking, conn: &mut Conn, slots: &mut Vec<String>, held: &mut Vec<String>, wanted: usize) {
    slots.retain(|slot| {
        let is_taken = held.len() < wanted && get_lock(locking, conn, slot, Duration::ZERO);
        held.extend(is_taken.then(|| slot.clone()));
        !is_taken
    });
}
