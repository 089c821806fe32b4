//! Lets an error of a nested section find out that it has left the closure of the section around it.
//!
//! Such an error must no longer count as transient, because a retry would run the outer closure again. The outer
//! section can't change the error, which may be wrapped in any type of the application. So a transient error keeps a
//! weak reference to the closure that was running when it was created.
//!
//! Sections, pools and jobs pass their connection to the closure through `ActiveSection::call`, which uses this module.
//! So do the functions that run a transaction or pings around a closure. `tests/quorum/closures.rs` finds every public
//! method that takes a closure, and fails until the method is tested.

use std::{
    cell::Cell,
    fmt,
    mem::{self, ManuallyDrop},
    sync::{Arc, Weak},
};

thread_local! {
    /// The innermost closure that this thread is running or polling. The value is `None` when a thread ends, so it
    /// needs no destructor, and a section can therefore run in the destructor of another thread-local.
    static RUNNING: Cell<ManuallyDrop<Option<Closure>>> = const { Cell::new(ManuallyDrop::new(None)) };
}

/// Exists for as long as a section's closure runs. Only the closure's first error allocates the `Arc`.
#[derive(Default)]
struct Closure(Option<Arc<()>>);

impl Closure {
    fn enter<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let outer = replace_running(Some(mem::take(self)));
        let _restore = scopeguard::guard(outer, |outer| *self = replace_running(outer).unwrap_or_default());
        work()
    }
}

fn replace_running(closure: Option<Closure>) -> Option<Closure> {
    ManuallyDrop::into_inner(RUNNING.replace(ManuallyDrop::new(closure)))
}

/// Calls the application's closure.
#[cfg(feature = "blocking")]
pub(crate) fn call<T>(work: impl FnOnce() -> T) -> T {
    Closure::default().enter(work)
}

/// Polls the future of the application's closure.
#[cfg(feature = "async")]
pub(crate) fn poll<F: Future>(mut work: std::pin::Pin<&mut F>) -> impl Future<Output = F::Output> {
    let mut closure = Closure::default();
    std::future::poll_fn(move |cx| closure.enter(|| work.as_mut().poll(cx)))
}

/// The closure inside which an error was created, if any.
pub struct Origin(Option<Weak<()>>);

impl Origin {
    pub(crate) fn here() -> Self {
        let mut running = replace_running(None);
        let origin = Self(running.as_mut().map(|closure| Arc::downgrade(closure.0.get_or_insert_default())));
        replace_running(running);
        origin
    }

    /// Returns whether the error was created inside a closure that has since ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.0.as_ref().is_some_and(|closure| closure.strong_count() == 0)
    }

    /// Returns the end of a message that advises a retry. It is empty unless the retry would repeat a closure.
    pub(crate) fn warning(&self) -> &'static str {
        if self.has_ended() { "; but an outer closure has already run, so check its work first" } else { "" }
    }
}

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.has_ended() { "NestedSection" } else { "ThisSection" })
    }
}
