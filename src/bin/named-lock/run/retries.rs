//! Decides whether a run makes another attempt, and how long it pauses before that attempt.
//!
//! A run *polls* if it may wait for its lock, but can't keep a connection: it has got no seat (see the module `seats`),
//! or the server is full. Each poll is an ordinary attempt, so it acquires the lock or a seat if one is free.

use std::time::Duration;

use tokio::time::Instant;

use super::{attempt::Wait, options::RunOptions, outcome::NotRun};
use crate::{
    failure::{Failure, FailureKind},
    output::spawn_print_stderr,
    server::{Cause, ConnectError, random_up_to},
};

/// The pauses of a run that reconnects because the server is down or read-only.
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// If a connection breaks after waiting for longer than this, a proxy or a firewall may have closed it for being idle.
/// The run then reconnects, even without `--timeout`.
const LONG_WAIT: Duration = Duration::from_secs(20);

/// The bounds of the pause between two polls, which grows with the time that the run has waited.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The shortest pause, for a run that was overtaken and whose time is running out.
const URGENT_PAUSE: Duration = Duration::from_millis(25);

/// Each pause is longer by up to this multiple of the last poll's duration, but by no more than the run has waited.
/// Otherwise many runs would be connected at any moment if the server is overloaded, if the network is slow, or if each
/// poll waits for a locked table.
const PAUSE_PER_POLL_TIME: u32 = 20;

/// A run reports a full server only after this time, because a burst of runs can fill a server for a moment.
const BRIEFLY_FULL: Duration = Duration::from_secs(10);

pub struct Retries<'a> {
    options: &'a RunOptions,
    pub wait: Wait,
    backoff: Duration,
    is_polling: bool,
    /// Whether the last poll failed because the server was down or read-only.
    was_down: bool,
    /// Why the last poll that reached the lock did not acquire it.
    busy: Option<Failure>,
    has_reported_full_server: bool,
    has_reported_denial: bool,
}

impl<'a> Retries<'a> {
    pub fn new(options: &'a RunOptions) -> Self {
        Self {
            options,
            wait: Wait {
                start: Instant::now(),
                was_disconnected: false,
                has_named_holder: false,
                last_holder: None,
                was_overtaken: false,
            },
            backoff: FIRST_BACKOFF,
            is_polling: false,
            was_down: false,
            busy: None,
            has_reported_full_server: false,
            has_reported_denial: false,
        }
    }

    pub fn is_polling(&self) -> bool {
        self.is_polling
    }

    /// Handles a failed login. Returns the pause before the next attempt, or the reason why the run ends.
    pub fn after_failed_login(&mut self, error: ConnectError) -> Result<Duration, NotRun> {
        let (cause, failure) = (error.cause, Failure::from(error));
        let has_time = self.options.time_left(self.wait.start) != Some(Duration::ZERO);
        match cause {
            Cause::Full if has_time => {
                if self.busy.is_none() && self.wait.start.elapsed() >= BRIEFLY_FULL && !self.has_reported_full_server {
                    self.has_reported_full_server = true;
                    self.report(&failure, "until one is free");
                }
                Ok(self.poll_pause(Duration::ZERO))
            }
            // Many runs may reach their timeout together, and fill the server with their last attempts.
            Cause::Full => Err(match self.busy.take() {
                Some(busy) => NotRun::timed_out(busy, self.options),
                None => NotRun::Refused(failure),
            }),
            // Later polls send nothing until the file has another password, so they can't lock the account.
            Cause::Denied if has_time && self.busy.is_some() && self.options.server.has_password_file() => {
                if !std::mem::replace(&mut self.has_reported_denial, true) {
                    self.report(&failure, "until --password-file has the new password");
                }
                Ok(self.poll_pause(Duration::ZERO))
            }
            Cause::Denied | Cause::Other => Err(NotRun::Refused(failure)),
            Cause::Down | Cause::Silent => self.after_outage(failure, cause == Cause::Silent, Duration::ZERO),
        }
    }

    /// Handles an attempt that has kept its connection for the time `lasted`, and has not run the command. Returns the
    /// pause before the next attempt, or the reason why the run ends.
    pub fn after_attempt(&mut self, not_run: NotRun, lasted: Duration) -> Result<Duration, NotRun> {
        match not_run {
            NotRun::NoSeat(busy) => {
                (self.busy, self.was_down) = (Some(busy), false);
                Ok(self.poll_pause(lasted))
            }
            NotRun::Disconnected(failure) => {
                let is_silent = failure.kind == FailureKind::NoResponse;
                self.after_outage(failure, is_silent, lasted)
            }
            not_run => Err(not_run),
        }
    }

    fn after_outage(&mut self, failure: Failure, is_silent: bool, lasted: Duration) -> Result<Duration, NotRun> {
        self.wait.was_disconnected = lasted > LONG_WAIT;
        // Without `--timeout`, give up unless the run has already waited. If we retried after every failure, the runs
        // that cron starts would pile up unnoticed while the server is down. Like a run that waits on the server, a run
        // that polls outlasts a frozen server, and any other failure that occurs only once.
        let retries = match self.options.time_left(self.wait.start) {
            Some(left) => !left.is_zero(),
            None => self.wait.was_disconnected || (self.is_polling && (is_silent || !self.was_down)),
        };
        self.was_down = !is_silent;
        if !retries {
            return Err(NotRun::Refused(failure));
        }
        if self.options.verbose {
            spawn_print_stderr(format!("{failure}; retrying"));
        }
        if self.is_polling {
            return Ok(self.poll_pause(Duration::ZERO));
        }
        let next = MAX_BACKOFF.min(self.backoff * 2);
        Ok(std::mem::replace(&mut self.backoff, next))
    }

    /// Switches to polling, and returns the pause after a poll that was connected for the time `lasted`.
    fn poll_pause(&mut self, lasted: Duration) -> Duration {
        self.is_polling = true;
        let left = self.options.time_left(self.wait.start).filter(|_| self.wait.was_overtaken);
        let longest = longest_pause(self.wait.start.elapsed(), lasted, left);
        longest - random_up_to(longest / 2)
    }

    fn report(&self, failure: &Failure, until: &str) {
        spawn_print_stderr(format!("waiting for `{}` without a connection {until}: {failure}", self.options.name()));
    }
}

/// `left` is the time until `--timeout` expires, if other runs have overtaken this one. The run then polls
/// more often as its time runs out, so that it gets a seat before newer runs do.
fn longest_pause(waited: Duration, poll_time: Duration, left: Option<Duration>) -> Duration {
    let limit = left.map_or(LONGEST_PAUSE, |left| (left / 32).clamp(URGENT_PAUSE, LONGEST_PAUSE));
    (FIRST_PAUSE + waited / 2).min(limit) + waited.min(poll_time * PAUSE_PER_POLL_TIME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_wait_up_to_a_limit_and_is_longer_after_a_slow_poll() {
        let pause =
            |(waited, poll_time)| longest_pause(Duration::from_secs(waited), Duration::from_secs(poll_time), None);
        let pauses = [(0, 0), (10, 0), (86_400, 0), (10, 1), (86_400, 1)].map(pause);
        assert_eq!(pauses, [1, 6, 30, 16, 50].map(Duration::from_secs));
    }

    #[test]
    fn the_pause_of_an_overtaken_run_shrinks_as_its_time_runs_out() {
        let pause = |left| longest_pause(Duration::from_hours(1), Duration::ZERO, Some(Duration::from_secs(left)));
        assert_eq!([3600, 32, 0].map(pause), [30_000, 1_000, 25].map(Duration::from_millis));
    }
}
