//! Decides whether a run makes another attempt, and how long it pauses before that attempt.
//!
//! A run *polls* if it may wait for its lock, but can't keep a connection: it has got no seat (see the module `seats`),
//! the server is full, or the server has stalled. Each poll is an ordinary attempt, so it acquires the lock or a seat
//! if one is free.

use std::{mem, time::Duration};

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

/// A pause shrinks to a quarter of the time that the run has left, but not below this time.
const URGENT_PAUSE: Duration = Duration::from_millis(100);

/// Each pause is longer by up to this multiple of the last poll's duration, but by no more than the run has waited.
/// Otherwise many runs would be connected at any moment if the server is overloaded, if the network is slow, or if each
/// poll waits for a locked table.
const PAUSE_PER_POLL_TIME: u32 = 20;

/// A burst of runs can fill a server for a moment, but a server that stays full for this long has an outage. A nested
/// run without `--timeout` then gives up, because it may be waiting for the connections of the outer runs.
const BRIEFLY_FULL: Duration = Duration::from_secs(10);

/// Any other run without `--timeout` gives up after this time. It may be nested without knowing that, as under sudo(8).
const LONGEST_FULL: Duration = Duration::from_mins(10);

pub struct Retries<'a> {
    options: &'a RunOptions,
    pub wait: Wait,
    /// How long a run without `--timeout` waits for a free connection.
    full_limit: Duration,
    backoff: Duration,
    is_polling: bool,
    /// Whether the last try has found the server down or read-only, or has lost its connection.
    was_down: bool,
    /// Whether a response has been late although the server had answered the run's first queries.
    has_stalled: bool,
    /// When a try first found the server full, if all tries since then have found it full or unreachable.
    full_since: Option<Instant>,
    /// Why the last poll that reached the lock did not acquire it.
    busy: Option<Failure>,
    has_reported_denial: bool,
    has_reported_full: bool,
}

impl<'a> Retries<'a> {
    /// `is_nested` says whether the command of another run has started this run.
    pub fn new(options: &'a RunOptions, is_nested: bool) -> Self {
        Self {
            options,
            wait: Wait {
                start: Instant::now(),
                was_answered: false,
                was_disconnected: false,
                has_named_holder: false,
                last_holder: None,
                was_overtaken: false,
            },
            full_limit: if is_nested { BRIEFLY_FULL } else { LONGEST_FULL },
            backoff: FIRST_BACKOFF,
            is_polling: false,
            was_down: false,
            has_stalled: false,
            full_since: None,
            busy: None,
            has_reported_denial: false,
            has_reported_full: false,
        }
    }

    pub fn is_polling(&self) -> bool {
        self.is_polling
    }

    /// Returns the time until `--timeout` expires, or `None` if the wait has no time limit.
    pub fn time_left(&self) -> Option<Duration> {
        self.options.time_left(self.wait.start)
    }

    /// Handles a failed login. Returns the pause before the next attempt, or the reason why the run ends.
    pub fn after_failed_login(&mut self, error: ConnectError) -> Result<Duration, NotRun> {
        let (cause, failure) = (error.cause, Failure::from(error));
        if !matches!(cause, Cause::Full | Cause::Down) {
            self.full_since = None;
        }
        match cause {
            Cause::Full => self.after_full_server(failure),
            Cause::Denied => self.after_denial(failure),
            Cause::Down | Cause::Silent => self.after_outage(failure, cause == Cause::Silent, Duration::ZERO),
            Cause::Handshake | Cause::Other => Err(NotRun::Refused(failure)),
        }
    }

    /// Handles an attempt that has kept its connection for the time `lasted`, and has not run the command. Returns the
    /// pause before the next attempt, or the reason why the run ends.
    pub fn after_attempt(&mut self, not_run: NotRun, lasted: Duration) -> Result<Duration, NotRun> {
        self.full_since = None;
        match not_run {
            NotRun::NoSeat(busy) => {
                (self.busy, self.was_down) = (Some(busy), false);
                Ok(self.poll_pause(lasted, self.pause_limit()))
            }
            NotRun::Disconnected(failure) => {
                let is_silent = failure.kind == FailureKind::NoResponse;
                self.has_stalled |= is_silent && self.wait.was_answered;
                self.after_outage(failure, is_silent, lasted)
            }
            not_run => Err(not_run),
        }
    }

    fn after_full_server(&mut self, failure: Failure) -> Result<Duration, NotRun> {
        self.was_down = false;
        let full_for = self.full_since.get_or_insert_with(Instant::now).elapsed();
        let (is_outage, left) = (full_for >= BRIEFLY_FULL, self.time_left());
        if left.is_none() && is_outage {
            let (name, limit) = (self.options.name(), humantime::format_duration(self.full_limit));
            if full_for >= self.full_limit {
                return Err(NotRun::Refused(Failure::unavailable(format!(
                    "{failure}; `{name}` has not run, because that has lasted for {limit}; raise the connection limit, \
                     or add -w to wait longer"
                ))));
            }
            if !self.options.quiet && !mem::replace(&mut self.has_reported_full, true) {
                spawn_print_stderr(format!("{failure}; `{name}` waits without a connection for up to {limit}"));
            }
        }
        if left == Some(Duration::ZERO) {
            // Many runs may reach their timeout together, and fill the server with their last attempts. That is not an
            // outage, so report the busy lock.
            return Err(match self.busy.take().filter(|_| !is_outage) {
                Some(busy) => NotRun::timed_out(busy, self.options),
                None => NotRun::Refused(failure),
            });
        }
        self.report_retry(&failure);
        // Try several times before giving up. But don't hurry, because the runs would then take each free connection
        // before the application can.
        Ok(self.poll_pause(Duration::ZERO, (left.unwrap_or(self.full_limit) / 4).clamp(FIRST_PAUSE, LONGEST_PAUSE)))
    }

    fn after_denial(&mut self, failure: Failure) -> Result<Duration, NotRun> {
        self.was_down = false;
        if self.time_left() == Some(Duration::ZERO) || self.busy.is_none() || !self.options.server.has_password_file() {
            return Err(NotRun::Refused(failure));
        }
        if !mem::replace(&mut self.has_reported_denial, true) {
            spawn_print_stderr(format!(
                "waiting for `{}` without a connection until --password-file has the new password: {failure}",
                self.options.name()
            ));
        }
        // Later polls send nothing until the file has another password, so they can't lock the account.
        Ok(self.poll_pause(Duration::ZERO, self.pause_limit()))
    }

    fn after_outage(&mut self, failure: Failure, is_silent: bool, lasted: Duration) -> Result<Duration, NotRun> {
        self.wait.was_disconnected = lasted > LONG_WAIT;
        // A run that would otherwise give up on a stalled server polls instead.
        self.is_polling |= is_silent && self.has_stalled && !self.wait.was_disconnected && self.time_left().is_none();
        // Without `--timeout`, give up unless the run has already waited. If we retried after every failure, the runs
        // that cron starts would pile up unnoticed while the server is down. Like a run that waits on the server, a run
        // that polls outlasts a frozen server, and any other failure that occurs only once.
        let retries = match self.time_left() {
            Some(left) => !left.is_zero(),
            None => self.wait.was_disconnected || (self.is_polling && (is_silent || !self.was_down)),
        };
        self.was_down = !is_silent;
        if !retries {
            return Err(NotRun::Refused(failure));
        }
        self.report_retry(&failure);
        if self.is_polling {
            return Ok(self.poll_pause(Duration::ZERO, self.pause_limit()));
        }
        let next = MAX_BACKOFF.min(self.backoff * 2);
        let pause = mem::replace(&mut self.backoff, next).min(self.pause_limit());
        Ok(self.within_timeout(pause))
    }

    /// Switches to polling, and returns the pause after a poll that was connected for the time `lasted`.
    fn poll_pause(&mut self, lasted: Duration, limit: Duration) -> Duration {
        self.is_polling = true;
        let longest = longest_pause(self.wait.start.elapsed(), lasted, limit);
        self.within_timeout(longest - random_up_to(longest / 2))
    }

    /// Returns the limit for a pause, which shrinks as `--timeout` runs out. Runs that slept until their timeout would
    /// miss a free lock, and then defeat each other in their last attempts, which can't wait.
    fn pause_limit(&self) -> Duration {
        self.time_left().map_or(LONGEST_PAUSE, |left| (left / 4).clamp(URGENT_PAUSE, LONGEST_PAUSE))
    }

    fn within_timeout(&self, pause: Duration) -> Duration {
        self.time_left().map_or(pause, |left| left.min(pause))
    }

    fn report_retry(&self, failure: &Failure) {
        if self.options.verbose {
            spawn_print_stderr(format!("{failure}; retrying"));
        }
    }
}

/// Returns the upper bound of the random pause after a poll. `limit` does not apply to the share for a slow poll,
/// because that share protects the server.
fn longest_pause(waited: Duration, poll_time: Duration, limit: Duration) -> Duration {
    (FIRST_PAUSE + waited / 2).min(limit) + waited.min(poll_time * PAUSE_PER_POLL_TIME)
}

#[cfg(test)]
mod tests;
