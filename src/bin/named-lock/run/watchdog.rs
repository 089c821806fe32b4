//! Detects a connection that is stuck before the command starts or after it has ended. While the command runs, the
//! module `heartbeat` watches the connection instead.
//!
//! During the wait for the lock, the watchdog sends *probes*. A probe opens a second connection and checks that the
//! server still has our waiting session, or that somebody holds the lock. While a job waits to record its success,
//! probes check that the server is still working on that.

use std::{future::pending, time::Duration};

use diesel_named_lock::{SessionInfo, nonblocking::NamedLock};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{launcher::launcher, options::RunOptions, probe, signals::Signals};
use crate::{
    exit_status,
    output::spawn_print_stderr,
    server::{Address, Cause, ConnectError, RESPONSE_LIMIT},
};

const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// The longest pause between two probes. It is short enough to detect a failover within a minute. That minute must
/// cover a probe that times out, this pause, and two more probes that are [`PROBE_INTERVAL`] apart.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The connection counts as dead once this many consecutive probes have found that our waiting session is gone. One
/// probe is not enough, because it may see the lock as free while the lock passes from one holder to the next.
const MAX_FAILED_PROBES: u32 = 2;

/// If a signal asks us to stop after the command has ended, we keep waiting for at least this long, so that a healthy
/// server can still record the run.
const STOP_DELAY: Duration = Duration::from_secs(2);

/// A statement that has run for this long is waiting for something. The server reports the time in whole seconds, so a
/// brief statement may seem to have run for one second.
const BLOCKED_TIME: Duration = Duration::from_secs(2);

/// The progress of an attempt: waiting for the lock, running the command, or finishing after the command has ended.
#[derive(Clone, Copy, PartialEq)]
pub enum Phase {
    Waiting,
    Running,
    /// The command has ended with this exit status.
    Ended(u8),
}

pub struct Watchdog<'a> {
    pub options: &'a RunOptions,
    pub address: &'a Address,
    pub lock: &'a NamedLock,
    /// The connection id of the session that waits.
    pub session: u64,
    /// The time limit for everything before the command starts, including the wait for the lock.
    pub limit_before: Duration,
}

impl Watchdog<'_> {
    /// Completes when the caller should stop waiting for the connection. Returns the phase in which the connection is
    /// stuck.
    pub async fn expired(&self, mut phases: watch::Receiver<Phase>) -> Phase {
        loop {
            let phase = *phases.borrow_and_update();
            let has_ended = matches!(phase, Phase::Ended(_));
            tokio::select! {
                biased;
                Ok(()) = phases.changed() => continue,
                _ = timeout(self.limit_before, self.connection_dead()), if phase == Phase::Waiting => {}
                () = self.end_overdue(phase == Phase::Ended(exit_status::OK)), if has_ended => {}
                () = stop_requested(), if has_ended => {}
            }
            return phase;
        }
    }

    /// Completes when the time for recording the run and releasing the lock is up.
    ///
    /// A job would run again if its success were not recorded, and a backup may lock the ledger for hours. So for a job
    /// that `has_succeeded`, the time starts again whenever a probe finds that the server is still working on the run.
    async fn end_overdue(&self, has_succeeded: bool) {
        let (limit, start) = (self.options.idle_limit.max(RESPONSE_LIMIT), Instant::now());
        if !has_succeeded || !self.options.job.is_given() {
            return sleep(limit).await;
        }
        let mut needs_report = !self.options.quiet;
        while timeout(limit, self.holder_blocked(PROBE_INTERVAL.min(limit / 3))).await.is_ok() {
            if needs_report && start.elapsed() >= limit {
                needs_report = false;
                spawn_print_stderr(format!(
                    "job `{}` has succeeded, and keeps its lock until it can record that; a backup may have locked \
                     the table `named_lock_ledger`; if you stop this run, the job may run again",
                    self.options.name()
                ));
            }
        }
    }

    /// Sends a probe after each `pause`, and completes when one finds that the lock's holder is waiting in a statement.
    async fn holder_blocked(&self, pause: Duration) {
        loop {
            sleep(pause).await;
            match timeout(RESPONSE_LIMIT, probe::query_holders(self.address, self.lock)).await {
                Ok(Ok(Ok(holders))) if holders.iter().any(is_blocked) => return,
                // A refusal also shows that the server responds. The application's writes often fill a server during a
                // backup, and the password or the certificate may have changed during a long job.
                Ok(Err(ConnectError { cause: Cause::Full | Cause::Denied | Cause::Handshake, .. })) => return,
                _ => {}
            }
        }
    }

    /// Completes when probes show that the server no longer has our waiting session. The probes use separate
    /// connections, because the waiting session would lose its place in the server's queue if we interrupted it.
    ///
    /// A probe that gets no response does not count as a failure, because a proxy at its connection limit looks the
    /// same as a dead server. To detect a dead server, we rely on TCP keepalive on the waiting connection.
    async fn connection_dead(&self) {
        let (mut failed, mut pause, mut last_remedy) = (0, PROBE_INTERVAL, None);
        while failed < MAX_FAILED_PROBES {
            sleep(pause).await;
            let probed =
                timeout(RESPONSE_LIMIT, probe::is_waiter_gone(self.address, self.lock, self.session)).await.ok();
            let error = probed.as_ref().and_then(|probed| probed.as_ref().err());
            let remedy = error.and_then(|error| what_resumes_probes(error.cause));
            if remedy != last_remedy
                && let Some((ConnectError { text, .. }, remedy)) = error.zip(remedy)
            {
                spawn_print_stderr(format!(
                    "warning: the wait for `{}` goes on, but may miss a failover until {remedy}: {text}",
                    self.lock.names()[0]
                ));
            }
            last_remedy = remedy;
            let is_gone = probed.and_then(Result::ok);
            failed = if is_gone == Some(true) { failed + 1 } else { 0 };
            // Back off if the probe got no result. The server counts unfinished handshakes, and blocks a host that
            // leaves too many handshakes unfinished.
            pause = if is_gone.is_some() { PROBE_INTERVAL } else { LONGEST_PAUSE.min(pause * 2) };
        }
    }
}

/// Returns what must happen before probes log in again, or `None` if they continue after a failure with this `cause`.
fn what_resumes_probes(cause: Cause) -> Option<&'static str> {
    match cause {
        Cause::Denied => Some("--password-file has the new password or the run is restarted"),
        Cause::Handshake => Some("the run is restarted"),
        _ => None,
    }
}

fn is_blocked(session: &SessionInfo) -> bool {
    session.statement.is_some() && session.state_for >= Some(BLOCKED_TIME)
}

/// Completes about [`STOP_DELAY`] after this process receives a signal that asks it to stop.
async fn stop_requested() {
    let Ok(mut signals) = Signals::catch_in_supervisor() else { return pending().await };
    while !signals.has_stop_request(launcher()) {
        sleep(STOP_DELAY / 10).await;
    }
    sleep(STOP_DELAY).await;
}
