//! An `Instrumentation` hook that records whether a statement has failed. A query can't detect such a failure
//! afterwards. The hook also records whether Diesel has cached a statement, which shows that the cache is enabled.
//!
//! A connection has only one hook, and hooks can't be chained. So our hook is not installed if the application has set
//! its own.

use std::any::Any;

use diesel::connection::{DynInstrumentation, Instrumentation, InstrumentationEvent};

use super::{connection::AnyConnection, kind::wraps_async};

#[derive(Default)]
struct Hook {
    has_failed: bool,
    has_cached: bool,
}

impl Instrumentation for Hook {
    fn on_connection_event(&mut self, event: InstrumentationEvent<'_>) {
        self.has_failed |= matches!(event, InstrumentationEvent::FinishQuery { error: Some(_), .. });
        self.has_cached |= matches!(event, InstrumentationEvent::CacheQuery { .. });
    }
}

/// Installs our hook if the connection has no hook yet, and returns whether it did so. A wrapped async connection needs
/// no hook, because its cache is not cleared after failures.
pub(super) fn install<C: AnyConnection>(conn: &mut C) -> bool {
    let type_of = |hook: &dyn Instrumentation| (hook as &dyn Any).type_id();
    let is_needed = type_of(conn.instrumentation()) == type_of(&*DynInstrumentation::none()) && !wraps_async::<C>();
    if is_needed {
        conn.set_instrumentation(Hook::default());
    }
    is_needed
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
