//! Decides whether the command was told to stop.
//!
//! The witness reports a signal to the process group at once, but does not know who sent it. The launcher knows the
//! sender, but its report may arrive after the command has ended. So the witness's report is *pending* until the
//! launcher has reported the same signal.
//!
//! A signal counts even if the command ignores it, as under nohup(1). A logout also ends the command's terminal and the
//! rest of its pipeline, so the command may reach the end of its input early, and exit with 0.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::Instant;

use super::signals::Event;

/// A pending signal counts as a request to stop after this time, because the launcher may be suspended or dead.
const LAUNCHER_LIMIT: Duration = Duration::from_secs(2);

/// SIGHUP, SIGQUIT and Ctrl-C have other uses, such as a reload, a thread dump or cancelling a query. If the command
/// keeps running for this long after one of them and then exits with 0, we assume that it has finished its work.
///
/// For a job, we assume that only if the signal was sent to this program alone. A signal to the process group also
/// reaches the job's steps, and a job that has lost a step must not be recorded as a success.
const SURVIVAL_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct StopRequests {
    is_job: bool,
    pending: Vec<(Signal, Instant)>,
    /// The last signal that counts as a request to stop, however the command reacts.
    certain: Option<Signal>,
    /// The last signal that may have another use (see [`SURVIVAL_TIME`]), and its time.
    ambiguous: Option<(Signal, Instant)>,
    has_terminal_request: bool,
    has_process_request: bool,
}

impl StopRequests {
    pub fn new(is_job: bool) -> Self {
        Self { is_job, ..Self::default() }
    }

    /// Records a signal that the witness has received.
    pub fn record_witnessed(&mut self, signal: Signal) {
        if !matches!(Event::from_group(signal), Event::Forward(_)) {
            self.pending.push((signal, Instant::now()));
        }
    }

    /// Records a signal whose sender is known. Returns `event`, corrected by what the witness has reported.
    pub fn record(&mut self, event: Event) -> Event {
        let event = match event {
            // The launcher reports Ctrl-\ in the same way as Ctrl-C.
            Event::KeyboardInterrupt(_) if self.pending.iter().any(|(signal, _)| *signal == Signal::QUIT) => {
                Event::KeyboardInterrupt(Signal::QUIT)
            }
            event => event,
        };
        self.record_at(event, Instant::now());
        event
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
        let was_witnessed = self.pending.extract_if(.., |(pending, _)| *pending == signal).count() > 0;
        let is_from_terminal = matches!(event, Event::KeyboardInterrupt(_));
        self.has_terminal_request |= is_from_terminal;
        self.has_process_request |= matches!(event, Event::Terminate(_));
        match event {
            Event::Forward(_) | Event::Child => {}
            Event::Terminate(Signal::TERM | Signal::INT) => self.certain = Some(signal),
            _ if self.is_job && (was_witnessed || is_from_terminal) => self.certain = Some(signal),
            _ => self.ambiguous = Some((signal, at)),
        }
    }

    /// Returns the signal that has stopped a command that ended at the time `end`.
    pub fn stopped_by(&self, has_exited_with_0: bool, end: Instant) -> Option<Signal> {
        let has_survived = |at| has_exited_with_0 && end >= at + SURVIVAL_TIME;
        self.certain.or(self.ambiguous.filter(|(_, at)| !has_survived(*at)).map(|(signal, _)| signal))
    }

    /// Returns whether there was a request, and all requests came from the terminal.
    pub fn are_only_from_terminal(&self) -> bool {
        self.has_terminal_request && !self.has_process_request
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Returns the signal that has stopped a command that exits with 0 a minute from now.
    fn stop_of_late_success(requests: &StopRequests) -> Option<Signal> {
        requests.stopped_by(true, Instant::now() + Duration::from_mins(1))
    }

    #[test]
    fn sigterm_and_sigint_from_a_process_stop_any_command() {
        for signal in [Signal::TERM, Signal::INT] {
            let mut requests = StopRequests::new(false);
            requests.record(Event::Terminate(signal));
            assert_eq!(stop_of_late_success(&requests), Some(signal));
        }
    }

    #[test]
    fn sighup_to_the_program_alone_stops_a_job_only_if_the_job_ends_at_once_or_fails() {
        let (mut requests, start) = (StopRequests::new(true), Instant::now());
        requests.record(Event::Terminate(Signal::HUP));
        assert_eq!(requests.stopped_by(true, start), Some(Signal::HUP));
        assert_eq!(requests.stopped_by(false, start + Duration::from_mins(1)), Some(Signal::HUP));
        assert_eq!(stop_of_late_success(&requests), None);
    }

    #[test]
    fn a_command_can_survive_a_signal_to_its_group_only_if_it_is_not_a_job() {
        // The launcher reports Ctrl-C and Ctrl-\ alike.
        let from_terminal = Event::KeyboardInterrupt(Signal::INT);
        for (signal, report) in [
            (Signal::HUP, Event::Terminate(Signal::HUP)),
            (Signal::QUIT, Event::Terminate(Signal::QUIT)),
            (Signal::INT, from_terminal),
            (Signal::QUIT, from_terminal),
        ] {
            for is_job in [false, true] {
                let mut requests = StopRequests::new(is_job);
                requests.record_witnessed(signal);
                requests.record(report);
                assert_eq!(stop_of_late_success(&requests), is_job.then_some(signal));
            }
        }
    }

    #[test]
    fn a_signal_that_a_job_sends_to_its_own_group_does_not_stop_it() {
        let mut requests = StopRequests::new(true);
        requests.record_witnessed(Signal::TERM);
        requests.record(Event::Forward(Signal::TERM));
        assert!(!requests.awaits_launcher());
        assert_eq!(requests.stopped_by(true, Instant::now()), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_signal_to_the_group_stops_a_job_even_if_the_launcher_never_reports_it() {
        let mut requests = StopRequests::new(true);
        requests.record_witnessed(Signal::HUP);
        assert!(requests.awaits_launcher());
        advance(LAUNCHER_LIMIT).await;
        assert!(!requests.awaits_launcher());
        assert_eq!(stop_of_late_success(&requests), Some(Signal::HUP));
    }

    #[test]
    fn a_request_from_a_process_overrules_one_from_the_terminal() {
        let mut requests = StopRequests::new(false);
        assert!(!requests.are_only_from_terminal());
        requests.record(Event::KeyboardInterrupt(Signal::INT));
        assert!(requests.are_only_from_terminal());
        requests.record(Event::Terminate(Signal::TERM));
        assert!(!requests.are_only_from_terminal());
    }
}
