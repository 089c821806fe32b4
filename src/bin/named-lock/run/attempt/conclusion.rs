//! Turns the result of an attempt into an exit status, or into the reason why the command has not run.

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::NamedLockError;

use super::Attempt;
use crate::{
    exit_status,
    failure::{Failure, FailureKind},
    run::{
        outcome::{NotRun, RunError, report},
        sql,
    },
    server::with_response_limit,
};

impl Attempt<'_> {
    /// Ends the attempt. If we tried to start the command, returns the exit status. Otherwise returns the reason why
    /// the command was not started. `result` is the result of acquiring and releasing the locks, not the result of the
    /// command.
    pub(super) async fn conclude(
        self,
        mut conn: AsyncMysqlConnection,
        result: Result<(), RunError>,
    ) -> Result<u8, NotRun> {
        let (name, result) = (self.options.name(), result.map_err(|error| self.failure(error)));
        if let Some(command_outcome) = self.command_outcome {
            return Ok(report(command_outcome, result, name, self.job_work.get()));
        }
        Err(match result {
            Err(failure) if failure.status == exit_status::NOT_ACQUIRED => NotRun::timed_out(failure, self.options),
            // A read-only server or a broken connection justifies another attempt, even if the server has recovered by
            // now.
            Err(failure) if matches!(failure.kind, FailureKind::ReadOnly | FailureKind::Disconnected) => {
                NotRun::Disconnected(failure)
            }
            // A server that is shutting down can fail a query with many different errors. So instead of inspecting the
            // error, send another query to find out whether the connection still works.
            Err(failure) => match with_response_limit(sql::session(&mut conn)).await.map_err(NotRun::Disconnected)? {
                Ok(session) => {
                    self.check_writable(&session).map_or_else(NotRun::Disconnected, |()| NotRun::Refused(failure))
                }
                Err(_) => NotRun::Disconnected(Failure::disconnected(name)),
            },
            Ok(()) => NotRun::Disconnected(Failure::disconnected(name)),
        })
    }

    pub(super) fn check_writable(&self, session: &sql::Session) -> Result<(), Failure> {
        if session.is_read_only && !self.options.allow_read_only { Err(self.read_only()) } else { Ok(()) }
    }

    pub(super) fn failure(&self, mut error: RunError) -> Failure {
        // The library knows only the last part of the wait.
        if let RunError::Lock(NamedLockError::Timeout { waited, .. }) = &mut error {
            *waited = self.wait.start.elapsed();
        }
        match error {
            RunError::Lock(NamedLockError::ReadOnly { .. }) => self.read_only(),
            RunError::Lock(error) => error.into(),
            RunError::Job(error) => error.into(),
            RunError::Work(failure) => failure,
        }
    }

    fn read_only(&self) -> Failure {
        Failure::read_only(&self.address.display_name, self.options.name())
    }
}
