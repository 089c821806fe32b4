//! Runs sections with a guard that moves to another thread. Some guards spend time in `keep_alive` before the work
//! starts.

use std::{panic::resume_unwind, thread, time::Duration};

use diesel_named_lock::{KeepAliveError, NamedLockError, NamedLockGuard, WatchedGuard, pool::PooledGuard};

use crate::{
    history::Outcome,
    locking::{Conn, SectionResult, Work, WorkError, result_of_error, result_of_section},
    manager::Manager,
    message::Message,
    violation::{Kind, Violation},
};

const KEEP_ALIVE_INTERVAL: Duration = Duration::from_micros(500);

/// The methods that [`NamedLockGuard`] and [`PooledGuard`] have in common.
pub trait Guard: Send + Sized + 'static {
    fn keep_alive(self, interval: Duration) -> Result<WatchedGuard<Self>, KeepAliveError<Self>>;
    fn conn(&mut self) -> &mut Conn;
    fn transaction(&mut self, work: &mut Work<'_>) -> Result<(), WorkError>;
    fn release(self) -> Result<(), NamedLockError>;
}

impl Guard for NamedLockGuard<Conn> {
    fn keep_alive(self, interval: Duration) -> Result<WatchedGuard<Self>, KeepAliveError<Self>> {
        Self::keep_alive(self, interval)
    }

    fn conn(&mut self) -> &mut Conn {
        self
    }

    fn transaction(&mut self, work: &mut Work<'_>) -> Result<(), WorkError> {
        Self::transaction(self, work)
    }

    fn release(self) -> Result<(), NamedLockError> {
        Ok(Self::release(self).map(drop)?)
    }
}

impl Guard for PooledGuard<Manager> {
    fn keep_alive(self, interval: Duration) -> Result<WatchedGuard<Self>, KeepAliveError<Self>> {
        Self::keep_alive(self, interval)
    }

    fn conn(&mut self) -> &mut Conn {
        self
    }

    fn transaction(&mut self, work: &mut Work<'_>) -> Result<(), WorkError> {
        Self::transaction(self, work)
    }

    fn release(self) -> Result<(), NamedLockError> {
        Self::release(self)
    }
}

/// Moves `guard` to another thread, and runs `work` there. If `watched` is set, the guard first spends that long in
/// `keep_alive`.
pub fn section<G: Guard>(guard: G, watched: Option<Duration>, transaction: bool, work: &mut Work<'_>) -> SectionResult {
    let started = match watched {
        None => Ok(StartedGuard::Plain(guard)),
        Some(time) => guard.keep_alive(KEEP_ALIVE_INTERVAL).map(|watched| StartedGuard::Watched(watched, time)),
    };
    thread::scope(|scope| {
        let section = scope.spawn(|| match started {
            Ok(StartedGuard::Plain(guard)) => run(guard, transaction, work),
            Ok(StartedGuard::Watched(watched, time)) if watched.lost(time) => release_lost(watched.into_guard()),
            Ok(StartedGuard::Watched(watched, _)) => run(watched.into_guard(), transaction, work),
            Err(refused) => release_after_failed_keep_alive(refused.into_guard()),
        });
        section.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

enum StartedGuard<G> {
    Plain(G),
    Watched(WatchedGuard<G>, Duration),
}

fn run<G: Guard>(mut guard: G, transaction: bool, work: &mut Work<'_>) -> SectionResult {
    let value = if transaction { guard.transaction(work) } else { work(guard.conn()) };
    result_of_section(&value, guard.release().err().as_ref())
}

/// Releases a guard after `keep_alive` has reported its lock as lost. A successful release would contradict that
/// report, and therefore counts as a violation.
fn release_lost<G: Guard>(guard: G) -> SectionResult {
    guard.release().err().as_ref().map_or_else(
        || {
            let what = "a guard that was told lost was held to its end";
            Message::Violation(Violation::new(Kind::Impossible, what)).send();
            SectionResult { outcome: Outcome::Lost, alone: false }
        },
        result_of_error,
    )
}

/// Releases a guard after the first statement of `keep_alive` failed.
fn release_after_failed_keep_alive<G: Guard>(guard: G) -> SectionResult {
    let broke = SectionResult { outcome: Outcome::WorkBroke, alone: false };
    guard.release().err().as_ref().map_or(broke, result_of_error)
}
