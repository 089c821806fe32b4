//! Keeps signals from being lost while their handlers are installed.

use std::io;

use nix::sys::signal::{SigSet, SigmaskHow};

/// Calls `install`, and delays any signal until it has returned. This protects only a process with a single thread.
///
/// signal-hook installs its handler for a signal before it stores that signal's first action. A signal that arrives
/// between these two steps would have no effect at all.
pub fn without_signals<T>(install: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let previous = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let installed = install();
    previous.thread_set_mask()?;
    installed
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    };

    use nix::sys::signal::{Signal::SIGURG, raise};

    use super::*;

    #[test]
    fn a_signal_during_the_installation_reaches_the_new_handler() {
        let received = Arc::new(AtomicBool::new(false));
        without_signals(|| {
            raise(SIGURG)?;
            signal_hook::flag::register(SIGURG as i32, received.clone())
        })
        .unwrap();
        assert!(received.load(SeqCst));
    }
}
