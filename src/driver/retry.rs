//! Repeats statements that `KILL QUERY` has struck.

use std::time::Duration;

use diesel::{
    expression::QueryMetadata,
    mysql::Mysql,
    query_builder::{QueryFragment, QueryId},
    result::{DatabaseErrorKind, Error, QueryResult},
};

use super::{Driver, out_of_step::OutOfStep};
use crate::statement::{
    Statement,
    session::{ErrorNumber, GET_DIAGNOSTICS, NOT_RECORDED},
};

/// The pauses between the attempts at one statement: 20 attempts within some 20 ms.
///
/// `KILL QUERY` may strike several statements in a row, and attempts without a pause are over within 3 ms. A connection
/// that is gone fails without I/O, and so costs these 20 ms: Diesel does not tell the two apart.
pub(crate) fn pauses() -> impl Iterator<Item = Duration> {
    const ATTEMPTS: u32 = 20;
    const AT_ONCE: u32 = 3;
    const STEP: Duration = Duration::from_micros(150);

    (1..ATTEMPTS).map(|failed| STEP * failed.saturating_sub(AT_ONCE))
}

/// The attempts at one statement, which may be sent twice. Each caller has its own loop, because a closure would make the futures of async
/// callers not `Send`.
pub(crate) struct Attempts<P> {
    first: Option<Error>,
    pauses: P,
}

impl Attempts<()> {
    pub(crate) fn new() -> Attempts<impl Iterator<Item = Duration>> {
        Attempts { first: None, pauses: pauses() }
    }
}

impl<P: Iterator<Item = Duration>> Attempts<P> {
    /// Pauses before the next attempt.
    ///
    /// # Errors
    ///
    /// Returns the first error if this was the last attempt, or the connection is out of step.
    pub(crate) async fn failed<D: Driver<C>, C>(&mut self, error: Error) -> QueryResult<()> {
        if OutOfStep::is(&error) {
            return Err(error);
        }
        let first = self.first.get_or_insert(error);
        let Some(pause) = self.pauses.next() else {
            return Err(std::mem::replace(first, Error::NotFound));
        };
        D::pause(pause).await;
        Ok(())
    }
}

/// Repeats the question until there is an answer.
pub(crate) async fn ask_again<D: Driver<C>, C, S: Statement>(conn: &mut C, question: &S) -> QueryResult<S::Answer>
where
    Mysql: QueryMetadata<S::SqlType>,
{
    let mut attempts = Attempts::new();
    loop {
        match D::ask(conn, question).await {
            Err(error) => attempts.failed::<D, C>(error).await?,
            answer => return answer,
        }
    }
}

/// Repeats a statement without an answer until it succeeds.
pub(crate) async fn execute_again<D, C, S>(conn: &mut C, statement: S) -> QueryResult<()>
where
    D: Driver<C>,
    S: QueryFragment<Mysql> + QueryId + Copy + 'static,
{
    let mut attempts = Attempts::new();
    while let Err(error) = D::execute(conn, statement).await {
        D::clear_cache(conn);
        attempts.failed::<D, C>(error).await?;
    }
    Ok(())
}

/// Repeats text until it succeeds.
pub(crate) async fn batch_again<D: Driver<C>, C>(conn: &mut C, sql: &str) -> QueryResult<()> {
    let mut attempts = Attempts::new();
    while let Err(error) = D::batch(conn, sql).await {
        attempts.failed::<D, C>(error).await?;
    }
    Ok(())
}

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
pub(crate) struct Retry<P> {
    unless: Unless,
    attempts: Attempts<P>,
}

impl Retry<()> {
    pub(crate) fn new(unless: Unless) -> Retry<impl Iterator<Item = Duration>> {
        Retry { unless, attempts: Attempts::new() }
    }
}

impl<P: Iterator<Item = Duration>> Retry<P> {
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
        let mut attempts = $crate::driver::retry::Retry::new($unless);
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

pub(crate) const UNKNOWN_COLUMN: i32 = 1054;
pub(crate) const DEADLOCK: i32 = 1213;
/// A write was refused because of `read_only`, `super_read_only` or `innodb_read_only`.
pub(crate) const READ_ONLY: [i32; 4] = [1036, 1290, 1836, 1874];

/// Returns the number of `error`, with which the last statement of this session failed, if the server can still be asked. Call it right after
/// the failure.
pub(crate) async fn error_number<D: Driver<C>, C>(conn: &mut C, error: &Error) -> Option<i32> {
    // The next answers on this connection are those to earlier statements, which may wait for a lock.
    if OutOfStep::is(error) {
        return None;
    }
    // The only one that Diesel tells. A session with `max_error_count = 0` tells none.
    if matches!(error, Error::DatabaseError(DatabaseErrorKind::SerializationFailure, _)) {
        return Some(DEADLOCK);
    }
    for get in GET_DIAGNOSTICS {
        D::batch(conn, get).await.ok()?;
    }
    ask_again::<D, C, _>(conn, &ErrorNumber).await.ok()?
}

#[cfg(test)]
mod tests {
    use diesel::result::DatabaseErrorKind;

    use super::*;
    use crate::driver::{
        blocking::ready,
        script::{Play, Script},
    };

    /// Without a pause, all attempts lie within the time of a few strikes.
    #[test]
    fn attempts_follow_at_once_at_first_and_then_at_growing_intervals_of_twenty_milliseconds_in_all() {
        let pauses: Vec<_> = pauses().collect();
        assert_eq!(pauses.len(), 19);
        assert!(pauses[..3].iter().all(Duration::is_zero), "{pauses:?}");
        assert!(pauses[2..].is_sorted_by(|before, after| before < after), "{pauses:?}");
        let all: Duration = pauses.iter().sum();
        assert!((Duration::from_millis(15)..Duration::from_millis(30)).contains(&all), "{all:?}");
    }

    #[test]
    fn the_error_that_is_told_in_the_end_is_the_first() {
        let error = |text: &str| Error::DatabaseError(DatabaseErrorKind::Unknown, Box::new(text.to_owned()));
        let mut attempts = Attempts::new();
        let mut failed = |text| ready(attempts.failed::<Script, Play>(error(text)));
        failed("the cause").unwrap();
        let told = std::iter::repeat_with(|| failed("a consequence")).find_map(Result::err);
        assert_eq!(told.expect("the attempts are bounded").to_string(), "the cause");
    }
}
