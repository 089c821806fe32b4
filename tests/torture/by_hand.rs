//! Locking with hand-written SQL, for testing the checker.
//!
//! [`Locking::ByHand`] is correct as long as no statement or session is killed. The other hand-written variants each
//! add a mistake that applications make, which the checker must find.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    thread,
    time::{Duration, Instant},
};

use diesel::{
    Connection,
    connection::{AnsiTransactionManager, SimpleConnection, TransactionManager},
    prelude::*,
    result::QueryResult,
    sql_query,
    sql_types::{BigInt, Nullable, Text},
};

use crate::{
    history::Outcome,
    locking::{Conn, LockRequest, Locking, SectionResult, Work, WorkError, outcome_of_work_error},
    semaphore,
    subject::Subject,
};

/// A short sleep, appended to statements that `KILL QUERY` should interrupt. On MariaDB 10.5, `KILL QUERY` only
/// interrupts a statement that waits.
const SLEEP_COLUMN: &str = ", SLEEP(0.0005)";

#[derive(QueryableByName)]
struct Response {
    #[diesel(sql_type = Nullable<BigInt>)]
    response: Option<i64>,
}

pub fn section(locking: Locking, conn: &mut Conn, request: &LockRequest, work: &mut Work<'_>) -> SectionResult {
    if transaction_depth(conn) > 0 {
        return SectionResult { outcome: Outcome::OpenTransaction, alone: false };
    }
    let names = match acquire(locking, conn, request) {
        Ok(names) => names,
        Err(outcome) => return SectionResult { outcome, alone: false },
    };
    let mut held = None;
    let value = catch_unwind(AssertUnwindSafe(|| match (request.transaction, locking) {
        (false, _) => work(conn),
        (true, Locking::ReleasedBeforeCommit) => conn.transaction(|conn| {
            let value = work(conn);
            held = Some(release(locking, conn, &names));
            // Simulate an application that does more work between the release and the commit.
            thread::sleep(Duration::from_micros(500));
            value
        }),
        (true, _) => conn.transaction(work),
    }));
    let left_open = roll_back(conn);
    let held = held.unwrap_or_else(|| locking == Locking::ReleaseSkipped || release(locking, conn, &names));
    match value.unwrap_or_else(|panic| resume_unwind(panic)) {
        Ok(()) if left_open => SectionResult { outcome: Outcome::LeftOpen, alone: false },
        value => section_result(value, held),
    }
}

fn section_result(value: Result<(), WorkError>, held: bool) -> SectionResult {
    match value {
        Ok(()) if held => SectionResult { outcome: Outcome::Ok, alone: true },
        Ok(()) => SectionResult { outcome: Outcome::Lost, alone: false },
        Err(error) => SectionResult { outcome: outcome_of_work_error(&error), alone: held },
    }
}

/// Acquires the locks of `request`, and returns their names.
fn acquire(locking: Locking, conn: &mut Conn, request: &LockRequest) -> Result<Vec<String>, Outcome> {
    let timeout = request.timeout.unwrap_or(Duration::from_mins(1));
    let Subject::Locks(names) = &request.subject else {
        return semaphore::acquire(locking, conn, &request.subject, timeout);
    };
    let mut names: Vec<_> = names.iter().map(ToString::to_string).collect();
    names.sort_unstable();
    acquire_all(locking, conn, &names, timeout).map(|()| names)
}

pub fn acquire_all(locking: Locking, conn: &mut Conn, names: &[String], timeout: Duration) -> Result<(), Outcome> {
    let start = Instant::now();
    for (index, name) in names.iter().enumerate() {
        if get_lock(locking, conn, name, timeout.saturating_sub(start.elapsed())) {
            continue;
        }
        release(locking, conn, &names[..index]);
        // As long as nothing is killed, a failure before the timeout means a deadlock.
        return Err(if start.elapsed() < timeout { Outcome::Deadlock } else { Outcome::Timeout });
    }
    Ok(())
}

/// Requests the lock, and returns whether the caller should treat it as held.
pub fn get_lock(locking: Locking, conn: &mut Conn, name: &str, timeout: Duration) -> bool {
    let response = request_lock(locking, conn, name, timeout);
    let is_held = matches!(response, Ok(Some(1))) || locking == Locking::ResponsesIgnored;
    // The session may hold the lock even though `GET_LOCK` failed, so release it.
    if !is_held && !matches!(response, Ok(Some(0))) && locking != Locking::NoReleaseAfterError {
        release(locking, conn, &[name]);
    }
    is_held
}

/// Sends `GET_LOCK` with a timeout that is accurate to the millisecond.
///
/// MySQL rounds the timeout argument, but obeys the `MAX_EXECUTION_TIME` hint. MariaDB ignores the hint, and uses the
/// fractional timeout inside `/*M! */`.
fn request_lock(locking: Locking, conn: &mut Conn, name: &str, timeout: Duration) -> QueryResult<Option<i64>> {
    let millis = timeout.as_micros().div_ceil(1_000);
    // `MAX_EXECUTION_TIME(0)` sets no limit, so a timeout of zero must not be rounded up to a whole second.
    let (seconds, whole_seconds) = (millis as f64 / 1_000.0, if millis == 0 { 0 } else { millis / 1_000 + 1 });
    let pause = if locking == Locking::NoReleaseAfterError { SLEEP_COLUMN } else { "" };
    let query = format!(
        "SELECT /*+ MAX_EXECUTION_TIME({millis}) */ GET_LOCK(?, /*M! {seconds} + 0 * */ {whole_seconds}) AS response{pause}"
    );
    Ok(sql_query(query).bind::<Text, _>(name).get_result::<Response>(conn)?.response)
}

/// Releases the locks, and returns whether all of them were still held. If a release fails with an error, the lock
/// counts as held, because the error doesn't prove that the lock was lost.
pub fn release(locking: Locking, conn: &mut Conn, names: &[impl AsRef<str>]) -> bool {
    let mut held = true;
    for name in names.iter().rev() {
        let pause = if locking == Locking::KilledWhenInterrupted { SLEEP_COLUMN } else { "" };
        let query = sql_query(format!("SELECT RELEASE_LOCK(?) AS response{pause}")).bind::<Text, _>(name.as_ref());
        let response = query.get_result::<Response>(conn).map(|row| row.response);
        if response.is_err() && locking == Locking::KilledWhenInterrupted {
            let _ = conn.batch_execute("KILL CONNECTION_ID()");
        }
        held &= locking == Locking::ResponsesIgnored || !matches!(response, Ok(Some(0) | None));
    }
    held
}

fn transaction_depth(conn: &mut Conn) -> u32 {
    let status = AnsiTransactionManager::transaction_manager_status_mut(&mut **conn);
    status.transaction_depth().ok().flatten().map_or(0, Into::into)
}

/// Rolls back all open transactions, and returns whether there were any.
fn roll_back(conn: &mut Conn) -> bool {
    let left_open = transaction_depth(conn) > 0;
    while transaction_depth(conn) > 0 && AnsiTransactionManager::rollback_transaction(&mut **conn).is_ok() {}
    left_open
}
