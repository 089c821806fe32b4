//! Asking again, decided by the server's error number: for statements whose failure may last, or may take long.

use std::time::Duration;

use diesel::result::Error;

use super::diagnostics::NOT_RECORDED;
use crate::driver::{
    Driver,
    error_number::{DEADLOCK, READ_ONLY, error_number},
    out_of_step::OutOfStep,
    retry,
};

/// A statement that failed for good.
#[derive(Debug)]
pub(crate) struct Failed {
    /// The server's number of the last failure, if it could be asked for.
    pub(crate) number: Option<i32>,
    pub(crate) error: Error,
}

impl Failed {
    /// Whether there is no database, no such table, or no right to use it. Without any right on a table, a server does not
    /// tell whether it exists.
    pub(crate) fn is_no_table(&self) -> bool {
        matches!(self.number, Some(1046 | 1142 | 1146))
    }
}

/// After which failures a statement is asked again.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Unless {
    /// `KILL QUERY` struck the statement, and the transaction around it continues.
    Struck,
    /// The same, or the number could not be asked for: it was struck, too, or the connection is gone.
    Unanswered,
    /// The same, or the session keeps no record of errors. Not for a statement that needs the transaction around it: a deadlock ends that.
    Interrupted,
    /// The same, or the server rolled back the transaction: a deadlock, (1020) a row that is newer than the transaction's snapshot, or (3101) a
    /// change on another member of its group. Only for a statement that is alone in its transaction.
    Undone,
}

impl Unless {
    fn may_repeat(self, number: Option<i32>) -> bool {
        match self {
            Self::Struck => matches!(number, Some(1317)),
            Self::Unanswered => matches!(number, Some(1317) | None),
            Self::Interrupted => matches!(number, Some(1317 | NOT_RECORDED) | None),
            Self::Undone => matches!(number, Some(1020 | DEADLOCK | 1317 | 3101 | NOT_RECORDED) | None),
        }
    }
}

/// The attempts of [`again`].
pub(crate) struct Attempts<P> {
    unless: Unless,
    attempts: retry::Attempts<P>,
}

impl Attempts<()> {
    pub(crate) fn new(unless: Unless) -> Attempts<impl Iterator<Item = Duration>> {
        Attempts { unless, attempts: retry::Attempts::new() }
    }
}

impl<P: Iterator<Item = Duration>> Attempts<P> {
    /// To be called right after a failure. Pauses before the next attempt.
    ///
    /// # Errors
    ///
    /// Returns a failure that asking again can't mend; otherwise the first one if this was the last attempt.
    pub(crate) async fn failed<D: Driver<C>, C>(&mut self, conn: &mut C, error: Error) -> Result<(), Failed> {
        if OutOfStep::is(&error) {
            return Err(Failed { number: None, error });
        }
        let number = error_number::<D, C>(conn, &error).await;
        D::clear_cache(conn);
        if number.is_some_and(|number| READ_ONLY.contains(&number)) {
            // The server may be a demoted primary, and a new connection may reach the new one.
            D::mark_broken(conn);
        }
        if !self.unless.may_repeat(number) {
            return Err(Failed { number, error });
        }
        self.attempts.failed::<D, C>(error).await.map_err(|error| Failed { number, error })
    }
}

/// Asks until there is an answer, or a failure that asking again can't mend, which is a [`Failed`].
///
/// Unlike [`ask_again`](crate::driver::retry::ask_again), which repeats after any failure: a wait for a row that was given up after
/// `innodb_lock_wait_timeout` is not begun again.
///
/// No function: its closure would make the futures of async callers not `Send`.
macro_rules! again {
    ($driver:ident, $conn:expr, $unless:expr, $attempt:expr) => {{
        let mut attempts = $crate::statement::ask_again::Attempts::new($unless);
        loop {
            match $attempt {
                Ok(answer) => break Ok(answer),
                Err(error) => {
                    if let Err(failed) = attempts.failed::<$driver, _>($conn, error).await {
                        break Err(failed);
                    }
                }
            }
        }
    }};
}
pub(crate) use again;
