//! Bounds the waits for the server before and after the command. While the command runs, the heartbeat does that.

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use diesel_named_lock::nonblocking::{NamedLock, operator::holders};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{signals, sql};
use crate::{
    output::spawn_print_stderr,
    server::{Address, ConnectError, RESPONSE_LIMIT},
};

const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// With this, a new server is found within a minute: a probe that hangs, this pause, and two probes with an interval.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// A single probe may find the lock free because it is just changing hands.
const MAX_FAILED_PROBES: u32 = 2;

/// After a signal, a healthy server has at least this time to record the run.
const STOP_DELAY: Duration = Duration::from_secs(2);

const DENIED: &str = "but may miss a failover until --password-file has the new password or the run is restarted";

#[derive(Clone, Copy, PartialEq)]
pub enum Phase {
    Waiting,
    Running,
    /// With the command's exit status.
    Ended(u8),
}

pub struct Watchdog<'a> {
    pub address: &'a Address,
    pub lock: &'a NamedLock,
    /// The connection id of the session that waits.
    pub session: u64,
    pub limit_before: Duration,
    pub limit_after: Duration,
}

impl Watchdog<'_> {
    /// Completes when the connection should be abandoned, with the phase in which it is stuck.
    pub async fn expired(&self, mut phases: watch::Receiver<Phase>) -> Phase {
        loop {
            let phase = *phases.borrow_and_update();
            tokio::select! {
                biased;
                Ok(()) = phases.changed() => continue,
                _ = timeout(self.limit_before, self.connection_dead()), if phase == Phase::Waiting => {}
                _ = timeout(self.limit_after, stop_requested()), if matches!(phase, Phase::Ended(_)) => {}
            }
            return phase;
        }
    }

    /// Probes on other connections, because the waiting one would lose its place in the server's queue.
    ///
    /// A probe without a response proves nothing, because a full proxy looks like a dead server. TCP keepalive tells
    /// those apart.
    async fn connection_dead(&self) {
        let (mut failed, mut pause, mut was_denied) = (0, PROBE_INTERVAL, false);
        while failed < MAX_FAILED_PROBES {
            sleep(pause).await;
            let probed = timeout(RESPONSE_LIMIT, self.is_waiter_gone()).await.ok();
            let denial = probed.as_ref().and_then(|probed| probed.as_ref().err()).filter(|error| error.is_denied);
            if let Some(ConnectError { text, .. }) = denial.filter(|_| !was_denied) {
                spawn_print_stderr(format!(
                    "warning: the wait for `{}` goes on, {DENIED}: {text}",
                    self.lock.names()[0]
                ));
            }
            was_denied = denial.is_some();
            let is_gone = probed.and_then(Result::ok);
            failed = if is_gone == Some(true) { failed + 1 } else { 0 };
            // The server counts abandoned handshakes, and blocks a host after too many.
            pause = if is_gone.is_some() { PROBE_INTERVAL } else { LONGEST_PAUSE.min(pause * 2) };
        }
    }

    /// Returns whether the lock is free although our session does not wait for it, as after a failover.
    async fn is_waiter_gone(&self) -> Result<bool, ConnectError> {
        let mut conn = self.address.connect_unless_denied().await?;
        // The process list alone would mislead behind a proxy, which may change the session until a lock is requested.
        let is_free = holders(&mut conn, self.lock).await.is_ok_and(|holders| holders.is_empty());
        let is_gone = is_free && sql::is_executing(&mut conn, self.session).await == Ok(false);
        sql::disconnect(conn).await;
        Ok(is_gone)
    }
}

/// Completes a little after a signal that asks this process to stop.
async fn stop_requested() {
    let is_stopped = signals::stop_flag();
    while !is_stopped.load(SeqCst) {
        sleep(STOP_DELAY / 10).await;
    }
    sleep(STOP_DELAY).await;
}
