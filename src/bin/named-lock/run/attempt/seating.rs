//! Decides whether a run whose try has failed waits on the server, or disconnects and polls.

use std::{mem, time::Duration};

use diesel::QueryResult;
use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{NamedLockError, nonblocking::NamedLock};

use super::Attempt;
use crate::{
    run::{
        outcome::{NotRun, RunError},
        seats::Seat,
        waiting,
    },
    sql::{disconnect, limit_table_waits},
};

/// A run reports that it has no seat only after this time, because a short queue is no sign that a job hangs.
const BRIEF_WAIT: Duration = Duration::from_secs(1);

impl Attempt<'_> {
    /// Takes a seat after a try has failed with `busy`, and prepares the session for waiting. Returns `false` if no
    /// seat is free.
    pub(super) async fn take_seat(
        &mut self,
        conn: &mut AsyncMysqlConnection,
        busy: &RunError,
        is_job: bool,
    ) -> QueryResult<bool> {
        let holder = busy.holder();
        self.wait.was_overtaken |=
            mem::replace(&mut self.wait.last_holder, holder).is_some_and(|last| Some(last) != holder);
        let job = &self.options.job;
        let lock = match busy {
            // With these options, runs of the same name may have separate locks.
            RunError::Lock(NamedLockError::Timeout { name, .. }) if job.lock_per_key || job.per_database => Some(name),
            // Permits and shared locks consist of several locks on the server, but count as one here.
            RunError::Lock(_) => Some(self.options.name()),
            _ => None,
        };
        self.seat = Seat::take(conn, lock, self.wait.was_overtaken).await?;
        self.is_trying = self.seat.is_none();
        if self.seat.is_some() && is_job {
            limit_table_waits(conn, self.table_wait()).await?;
        }
        Ok(self.seat.is_some())
    }

    /// Ends the attempt of a run that may not wait on the server. `busy` is the error of its try for `lock`.
    pub(super) async fn leave_without_seat(
        self,
        mut conn: AsyncMysqlConnection,
        lock: &NamedLock,
        busy: RunError,
    ) -> NotRun {
        // If a shared run hangs, the holder of `lock` is only the first exclusive run that waits, so look there later.
        let mut locks = Vec::from_iter(self.options.lock_against_shared_runs());
        locks.push(lock.clone());
        if let RunError::Lock(NamedLockError::Timeout { name, .. }) = &busy {
            locks.extend(NamedLock::new(name));
        }
        let busy = self.failure(busy);
        if !self.wait.has_named_holder && !self.options.quiet && self.wait.start.elapsed() >= BRIEF_WAIT {
            self.wait.has_named_holder = true;
            waiting::report_no_seat(&mut conn, self.options.name(), &locks, &busy).await;
        }
        disconnect(conn).await;
        NotRun::NoSeat(busy)
    }
}
