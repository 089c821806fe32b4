//! An `Instrumentation` hook that records what no query can find out afterwards: whether a statement has failed,
//! whether Diesel has cached a statement, and whether raw SQL may have begun a transaction.
//!
//! A connection has only one hook, and hooks can't be chained. So our hook is not installed if the application has set
//! its own.

use std::{any::Any, mem};

use diesel::connection::{DynInstrumentation, Instrumentation, InstrumentationEvent};

use super::{abort_counts::AbortCounts, connection::AnyConnection, history::History};

#[derive(Default)]
pub(super) struct Hook {
    has_failed: bool,
    has_cached: bool,
    aborts: AbortCounts,
    /// Whether the next statement comes from this crate or from Diesel's transaction manager.
    is_next_known: bool,
    /// Whether [`Driver::prepare_for_set`](super::Driver::prepare_for_set) has done its work.
    pub(super) is_ready_for_set: bool,
    pub(super) history: History,
}

impl Instrumentation for Hook {
    fn on_connection_event(&mut self, event: InstrumentationEvent<'_>) {
        match event {
            InstrumentationEvent::StartQuery { query, .. } => {
                self.history.record(&query, mem::take(&mut self.is_next_known));
            }
            InstrumentationEvent::BeginTransaction { .. }
            | InstrumentationEvent::CommitTransaction { .. }
            | InstrumentationEvent::RollbackTransaction { .. } => self.is_next_known = true,
            InstrumentationEvent::FinishQuery { error: Some(error), .. } => {
                self.has_failed = true;
                self.history.keeps_raw_transaction = false;
                self.aborts.record(error);
            }
            InstrumentationEvent::CacheQuery { .. } => self.has_cached = true,
            _ => {}
        }
    }
}

/// Returns whether the connection, whose current hook is `hook`, has neither our hook nor the application's.
pub(super) fn is_unset(hook: &dyn Instrumentation) -> bool {
    let type_of = |hook: &dyn Instrumentation| (hook as &dyn Any).type_id();
    type_of(hook) == type_of(&*DynInstrumentation::none())
}

pub(super) fn history(hook: &mut dyn Instrumentation) -> Option<&mut History> {
    hook.downcast_mut::<Hook>().map(|hook| &mut hook.history)
}

/// Returns `None` if our hook is not installed.
pub(super) fn aborts(hook: &dyn Instrumentation) -> Option<AbortCounts> {
    hook.downcast_ref::<Hook>().map(|hook| hook.aborts)
}

/// Announces one of this crate's statements, which leave no transaction open, so that the hook does not inspect it.
pub(super) fn announce(hook: &mut dyn Instrumentation) {
    if let Some(hook) = hook.downcast_mut::<Hook>() {
        hook.is_next_known = true;
    }
}

/// Returns whether Diesel has added a statement to its cache since our hook was installed.
pub(super) fn has_cached<C: AnyConnection>(conn: &mut C) -> bool {
    conn.instrumentation().downcast_ref::<Hook>().is_some_and(|hook| hook.has_cached)
}

/// Returns whether a statement has failed since the cache was last cleared. Returns `None` if our hook is not
/// installed.
pub(crate) fn has_failed<C: AnyConnection>(conn: &mut C) -> Option<bool> {
    conn.instrumentation().downcast_ref::<Hook>().map(|hook| hook.has_failed)
}

pub(super) fn reset<C: AnyConnection>(conn: &mut C) {
    if let Some(hook) = conn.instrumentation().downcast_mut::<Hook>() {
        hook.has_failed = false;
    }
}

/// Calls `send` without recording a failure. Use this for an uncached query, whose failure is no reason to clear the
/// cache.
pub(super) fn ignore_failure<C: AnyConnection, T>(conn: &mut C, send: impl FnOnce(&mut C) -> T) -> T {
    let had_failed = has_failed(conn);
    let result = send(conn);
    if had_failed == Some(false) {
        reset(conn);
    }
    result
}
