//! Keeps the session alive while the command runs, and detects the loss of the lock.
//!
//! If the network fails, the server frees the lock when the session's idle limit expires. To stop the command before
//! that happens, we measure the time since the last query that confirmed the lock. After two thirds of the idle limit,
//! the lock counts as lost. After five sixths, a command that is still running gets SIGKILL, unless the run has
//! `--on-loss nothing`.

use std::{future::pending, time::Duration};

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{LockName, cli_support::is_read_only, nonblocking::NamedLockExt};
use tokio::{
    sync::{Notify, oneshot, watch},
    time::{Instant, timeout_at},
};

use super::{command::Variables, options::RunOptions, supervise::supervise, watchdog::Phase, witness::Witness};
use crate::{exit_status, failure::Failure, output::spawn_print_stderr};

/// The longest pause between two checks of the lock.
const MAX_INTERVAL: Duration = Duration::from_secs(1);

pub struct Heartbeat<'a> {
    pub options: &'a RunOptions,
    pub phase: &'a watch::Sender<Phase>,
    /// The name of the lock to check. Checking one lock is enough, because a session loses all of its locks together.
    pub name: LockName,
    /// The session's `wait_timeout`. The server ends the session if it receives no query for this long.
    pub idle_limit: Duration,
}

/// The result of running the command, or of failing to start it.
pub struct CommandOutcome {
    pub status: Result<u8, Failure>,
    /// Whether the lock was lost while the command ran.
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
    /// Runs the command, and checks the lock periodically until the command has ended.
    ///
    /// Returns `None` without starting the command if the lock is already lost. That can happen if this process was
    /// suspended while it waited for the lock.
    pub async fn run(&self, conn: &mut AsyncMysqlConnection, variables: &Variables) -> Option<CommandOutcome> {
        // Start the witness first, so that it gets ready while we wait for the server.
        let witness = Witness::start();
        let mut confirmed = self.confirm(conn, Instant::now()).await?;
        let (ended, (report_loss, loss)) = (Notify::new(), oneshot::channel());
        let work = async {
            let lost = async { if let Ok(deadline) = loss.await { deadline } else { pending().await } };
            self.phase.send_replace(Phase::Running);
            let status = supervise(self.options, variables, witness, lost).await;
            let (Ok(code) | Err(Failure { status: code, .. })) = status;
            self.phase.send_replace(Phase::Ended(code));
            ended.notify_one();
            status
        };
        let pings = async {
            let interval = MAX_INTERVAL.min(self.idle_limit / 6);
            // Count the interval from when the last check was sent, as the deadline in `confirm` does. Otherwise a slow
            // response would leave the next check less time to succeed.
            while timeout_at(confirmed + interval, ended.notified()).await.is_err() {
                let Some(sent) = self.confirm(conn, confirmed).await else {
                    // Report the loss, with a deadline for killing the command. If only the network is down, the server
                    // keeps the lock for the whole idle limit, so the command ends before the lock is free.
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

    /// Checks that the session still holds the lock, and returns the time at which the check was sent. `last` is the
    /// time at which the previous check was sent.
    ///
    /// Returns `None` if the lock is lost, or if no confirmation arrives within two thirds of the idle limit after
    /// `last`. The remaining third is reserved for stopping the command.
    async fn confirm(&self, conn: &mut AsyncMysqlConnection, last: Instant) -> Option<Instant> {
        let sent = Instant::now();
        (timeout_at(last + self.idle_limit * 2 / 3, self.holds(conn)).await == Ok(true)).then_some(sent)
    }

    async fn holds(&self, conn: &mut AsyncMysqlConnection) -> bool {
        let holds = conn.still_holds(&self.name).await;
        // A lock on a read-only server counts as lost, but `still_holds` does not return the reason.
        let reports_demotion = !self.options.allow_read_only && *self.phase.borrow() != Phase::Waiting;
        if matches!(holds, Ok(false)) && reports_demotion && is_read_only(conn).await == Ok(true) {
            spawn_print_stderr(
                "the server has become read-only, so its lock no longer counts (see --allow-read-only)".into(),
            );
        }
        matches!(holds, Ok(true))
    }
}
