//! Keeps the session alive while the command runs, and notices a loss before the server frees the lock.

use std::{future::pending, time::Duration};

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{LockName, nonblocking::NamedLockExt};
use tokio::{
    sync::{Notify, oneshot, watch},
    time::{Instant, timeout, timeout_at},
};

use super::{command::Variables, options::RunOptions, sql, supervise::supervise, watchdog::Phase};
use crate::{exit_status, failure::Failure, output::spawn_print_stderr};

const MAX_INTERVAL: Duration = Duration::from_secs(1);

pub struct Heartbeat<'a> {
    pub options: &'a RunOptions,
    pub phase: &'a watch::Sender<Phase>,
    /// One of the session's locks. They are lost together.
    pub name: LockName,
    /// After this silence, the server ends the session.
    pub idle_limit: Duration,
}

/// The end of a command that was started, or could not be.
pub struct CommandOutcome {
    pub status: Result<u8, Failure>,
    pub is_lost: bool,
}

impl CommandOutcome {
    pub fn exit_status(&self) -> u8 {
        match self.status {
            _ if self.is_lost => exit_status::LOST,
            Ok(status) | Err(Failure { status, .. }) => status,
        }
    }
}

impl Heartbeat<'_> {
    /// Runs the command. Returns `None` if the lock is gone already, as it is if this process was suspended during the
    /// wait.
    pub async fn run(&self, conn: &mut AsyncMysqlConnection, variables: &Variables) -> Option<CommandOutcome> {
        let mut confirmed = self.confirm(conn, Instant::now()).await?;
        let (ended, (report_loss, loss)) = (Notify::new(), oneshot::channel());
        let work = async {
            let lost = async { if let Ok(deadline) = loss.await { deadline } else { pending().await } };
            self.phase.send_replace(Phase::Running);
            let status = supervise(self.options, variables, lost).await;
            let (Ok(code) | Err(Failure { status: code, .. })) = status;
            self.phase.send_replace(Phase::Ended(code));
            ended.notify_one();
            status
        };
        let pings = async {
            while timeout(MAX_INTERVAL.min(self.idle_limit / 6), ended.notified()).await.is_err() {
                let Some(sent) = self.confirm(conn, confirmed).await else {
                    // If only the network is down, the server keeps the lock for a little longer than this.
                    let _ = report_loss.send(confirmed + self.idle_limit * 5 / 6);
                    return true;
                };
                confirmed = sent;
            }
            self.confirm(conn, confirmed).await.is_none()
        };
        let (status, is_lost) = tokio::join!(work, pings);
        Some(CommandOutcome { status, is_lost })
    }

    /// Returns when the query was sent, if the server confirms the lock early enough to leave time for stopping the
    /// command.
    async fn confirm(&self, conn: &mut AsyncMysqlConnection, last: Instant) -> Option<Instant> {
        let sent = Instant::now();
        (timeout_at(last + self.idle_limit * 2 / 3, self.holds(conn)).await == Ok(true)).then_some(sent)
    }

    async fn holds(&self, conn: &mut AsyncMysqlConnection) -> bool {
        if self.options.require_writable && sql::has_become_read_only(conn).await == Ok(true) {
            spawn_print_stderr(
                "the server has become read-only, so its lock no longer counts (--require-writable)".into(),
            );
            return false;
        }
        matches!(conn.still_holds(&self.name).await, Ok(true))
    }
}
