//! Decides whether the command was told to stop.
//!
//! The witness reports a signal to the process group at once, but does not know who sent it. The launcher knows the
//! sender, but its report may arrive after the command has ended. So the witness's report is *pending* until the
//! launcher has reported the same signal.

use std::time::Duration;

use rustix::process::{Signal, WaitStatus};
use tokio::time::Instant;

use super::signals::Event;

/// A pending signal counts as a request to stop after this time, because the launcher may be suspended or dead.
const LAUNCHER_LIMIT: Duration = Duration::from_secs(2);

/// SIGHUP, SIGQUIT and Ctrl-C have other uses, such as a reload, a thread dump or cancelling a query. If the command
/// keeps running for this long after one of them and then exits with 0, we assume that it has finished its work.
const SURVIVAL_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct StopRequests {
    pending: Vec<(Signal, Instant)>,
    /// The last signal that can only be a request to stop.
    certain: Option<Signal>,
    /// The last signal that may have another use (see [`SURVIVAL_TIME`]), and its time.
    ambiguous: Option<(Signal, Instant)>,
    has_terminal_request: bool,
    has_process_request: bool,
}

impl StopRequests {
    /// Records a signal that the witness has received.
    pub fn record_witnessed(&mut self, signal: Signal) {
        if !matches!(Event::from_group(signal), Event::Forward(_)) {
            self.pending.push((signal, Instant::now()));
        }
    }

    /// Records a signal whose sender is known.
    pub fn record(&mut self, event: Event) {
        let event = match event {
            // The launcher reports Ctrl-\ in the same way as Ctrl-C.
            Event::KeyboardInterrupt(_) if self.pending.iter().any(|(signal, _)| *signal == Signal::QUIT) => {
                Event::KeyboardInterrupt(Signal::QUIT)
            }
            event => event,
        };
        self.record_at(event, Instant::now());
    }

    /// Returns whether a signal is still pending.
    pub fn awaits_launcher(&mut self) -> bool {
        while let Some(&(signal, at)) = self.pending.first().filter(|(_, at)| at.elapsed() >= LAUNCHER_LIMIT) {
            self.record_at(Event::from_group(signal), at);
        }
        !self.pending.is_empty()
    }

    fn record_at(&mut self, event: Event, at: Instant) {
        let (Event::Terminate(signal) | Event::Forward(signal) | Event::KeyboardInterrupt(signal)) = event else {
            return;
        };
        self.pending.retain(|(pending, _)| *pending != signal);
        self.has_terminal_request |= matches!(event, Event::KeyboardInterrupt(_));
        self.has_process_request |= matches!(event, Event::Terminate(_));
        match event {
            Event::Terminate(Signal::TERM | Signal::INT) => self.certain = Some(signal),
            Event::Terminate(_) | Event::KeyboardInterrupt(_) => self.ambiguous = Some((signal, at)),
            Event::Forward(_) | Event::Child => {}
        }
    }

    /// Returns the signal that has stopped a command that ended with `status` at the time `end`.
    pub fn stopped_by(&self, status: WaitStatus, end: Instant) -> Option<Signal> {
        let has_survived = |at| status.exit_status() == Some(0) && end >= at + SURVIVAL_TIME;
        self.certain.or(self.ambiguous.filter(|(_, at)| !has_survived(*at)).map(|(signal, _)| signal))
    }

    /// Returns whether there was a request, and all requests came from the terminal.
    pub fn are_only_from_terminal(&self) -> bool {
        self.has_terminal_request && !self.has_process_request
    }
}
