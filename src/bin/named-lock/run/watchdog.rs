//! Bounds the waits for the server before and after the command. While the command runs, the heartbeat does that.

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use diesel_named_lock::nonblocking::{NamedLock, operator::holders};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{signals, sql};
use crate::server::{ANSWER_LIMIT, Address};

const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// A single probe may fail because of a short stall, or because the lock is just changing hands.
const MAX_FAILED_PROBES: u32 = 2;

/// After a signal, a healthy server has at least this time to record the run.
const STOP_DELAY: Duration = Duration::from_secs(2);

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
                _ = timeout(self.limit_after, stopped()), if matches!(phase, Phase::Ended(_)) => {}
            }
            return phase;
        }
    }

    /// Probes on other connections, because the waiting one would lose its place in the server's queue.
    async fn connection_dead(&self) {
        let mut failed = 0;
        while failed < MAX_FAILED_PROBES {
            sleep(PROBE_INTERVAL).await;
            failed = if timeout(ANSWER_LIMIT, self.may_be_waiting()).await == Ok(true) { 0 } else { failed + 1 };
        }
    }

    async fn may_be_waiting(&self) -> bool {
        let mut conn = match self.address.connect().await {
            Ok(conn) => conn,
            Err(error) => return error.is_from_server || !error.is_transient,
        };
        // The process list alone would mislead behind a proxy, which may change the session until a lock is requested.
        let is_free = holders(&mut conn, self.lock).await.is_ok_and(|holders| holders.is_empty());
        !is_free || sql::is_executing(&mut conn, self.session).await != Ok(false)
    }
}

/// Completes a little after a signal that asks this process to stop.
async fn stopped() {
    let is_stopped = signals::stop_flag();
    while !is_stopped.load(SeqCst) {
        sleep(STOP_DELAY / 10).await;
    }
    sleep(STOP_DELAY).await;
}
