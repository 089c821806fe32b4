//! The connections of `diesel-async`.

use std::{
    future::poll_fn,
    pin::pin,
    slice,
    sync::atomic::{AtomicU64, Ordering},
    task::{Context, Poll, Waker},
    time::Duration,
};

use diesel::{
    expression::QueryMetadata,
    mysql::Mysql,
    query_builder::Query,
    result::{Error, QueryResult},
    row::Row,
    sql_types::{BigInt, Unsigned},
};
use diesel_async::TransactionManager;
use futures_core::Stream;
use tokio::{
    task::{consume_budget, unconstrained},
    time::{sleep, timeout},
};

use super::{
    ANSWER_LIMIT, Driver,
    out_of_sync::OutOfSync,
    status::nonblocking::{self as status, AnyConnection},
};
use crate::{
    name::{
        LockName,
        family::FamilyKind,
        slots::{Slots, Wanted},
    },
    statement::{
        SelectWithNonce, Statement,
        acquire::{GetLock, GetLockOrAskOnce},
        backend::{FromRow, Mariadb, NamedLockBackend, Sql},
        hang_up::WithoutTypes,
        holder::WhoHolds,
        session::{KillOwn, Ping, kill_own},
        several::GetLocks,
        slots::Enter,
    },
};

/// How long a server may take for the `KILL` of the own session. After this time, the server has received it, or never will.
const KILL_LIMIT: Duration = Duration::from_secs(1);

/// The futures of an async driver wait. A dropped future leaves its connection [out of step](OutOfSync).
pub(crate) struct Nonblocking;

impl<C: AnyConnection> Driver<C> for Nonblocking {
    const IS_ASYNC: bool = true;

    async fn query<S: Statement>(conn: &mut C, statement: &S) -> QueryResult<S::Answer>
    where
        Mysql: QueryMetadata<S::SqlType>,
        Mariadb: QueryMetadata<S::SqlType>,
    {
        let number = next_number();
        let row = first_row(conn, SelectWithNonce { statement, number });
        let answer = in_time(statement.wait(), row).await.and_then(|(answered, row)| match answered == number {
            true => Ok(statement.read(row)),
            false => Err(OutOfSync::OtherAnswer.into()),
        });
        answer.inspect_err(|error| mark_if_out_of_sync(conn, error))
    }

    async fn execute<S: Sql + 'static>(conn: &mut C, statement: S) -> QueryResult<()> {
        let executed = in_time(Duration::ZERO, conn.execute_returning_count(C::Backend::statement(statement))).await;
        executed.map(drop).inspect_err(|error| mark_if_out_of_sync(conn, error))
    }

    /// Not every query can repeat a number, and a query without rows does not. But nothing can be dropped between two statements of one future.
    /// So if a question right before the query is answered in step, the query is, too.
    async fn rows<Q, R>(conn: &mut C, query: Q) -> QueryResult<Vec<R>>
    where
        Q: Query + Sql,
        R: FromRow<Q::SqlType>,
        Mysql: QueryMetadata<Q::SqlType>,
        Mariadb: QueryMetadata<Q::SqlType>,
    {
        check_in_sync(conn).await?;
        let mut rows = pin!(C::Backend::load_async(conn, query).await?);
        let mut read = Vec::new();
        // Read to the end: unread rows would be in the way of the next statement.
        while let Some(row) = poll_fn(|cx| rows.as_mut().poll_next(cx)).await {
            read.push(C::Backend::read(&row?));
        }
        read.into_iter().collect()
    }

    async fn change<S: Sql>(conn: &mut C, statement: S) -> QueryResult<usize> {
        conn.execute_returning_count(C::Backend::statement(statement)).await
    }

    async fn batch(conn: &mut C, sql: &str) -> QueryResult<()> {
        conn.batch_execute(sql).await
    }

    /// As text first: on a connection that is out of step, preparing a statement may wait for ever.
    async fn kill_own(conn: &mut C) -> bool {
        match timeout(KILL_LIMIT, conn.batch_execute(&kill_own())).await {
            Err(_) => {
                // It may never have been sent: rows that are still to be read come first.
                close(conn);
                return false;
            }
            Ok(Err(_)) => drop(Self::execute(conn, KillOwn).await),
            Ok(Ok(())) => {}
        }
        true
    }

    async fn roll_back_innermost(conn: &mut C) -> QueryResult<()> {
        C::TransactionManager::rollback_transaction(conn).await
    }

    async fn pause(time: Duration) {
        if !time.is_zero() {
            sleep(time).await;
        }
    }

    fn depth(conn: &mut C) -> QueryResult<u32> {
        status::depth(conn)
    }

    fn is_in_test_transaction(conn: &mut C) -> bool {
        status::is_in_test_transaction(conn)
    }

    fn set_no_transaction(conn: &mut C) {
        status::set_no_transaction(conn);
    }

    fn mark_broken(conn: &mut C) {
        status::mark_broken(conn);
    }
}

fn mark_if_out_of_sync<C: AnyConnection>(conn: &mut C, error: &Error) {
    if OutOfSync::is(error) {
        status::mark_broken(conn);
    }
}

/// Returns a number that no question of this process has had, and that is too large for the answer to another `SELECT`.
fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1 << 48);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

async fn check_in_sync<C: AnyConnection>(conn: &mut C) -> QueryResult<()> {
    Nonblocking::query(conn, &Ping).await
}

async fn first_row<C: AnyConnection, S: Statement>(
    conn: &mut C,
    question: SelectWithNonce<'_, S>,
) -> QueryResult<(u64, S::Row)> {
    let mut rows = pin!(C::Backend::load_async(conn, question).await?);
    let mut answer = Err(Error::NotFound);
    // Read to the end: unread rows would be in the way of the next statement.
    while let Some(row) = poll_fn(|cx| rows.as_mut().poll_next(cx)).await {
        answer = read::<S, _>(&row?);
    }
    answer
}

fn read<'a, S: Statement, DB: NamedLockBackend>(row: &impl Row<'a, DB>) -> QueryResult<(u64, S::Row)> {
    Ok((DB::read::<Unsigned<BigInt>, _>(&row.partial_row(0..1))?, DB::read(&row.partial_row(1..row.field_count()))?))
}

/// Awaits the answer to a statement that waits on the server for at most `wait`. Of two consecutive timeouts, a process that was suspended
/// still gets the second, to read an answer that has arrived.
async fn in_time<T>(wait: Duration, answer: impl Future<Output = QueryResult<T>>) -> QueryResult<T> {
    const LAST: Duration = Duration::from_secs(1);
    let mut answer = pin!(answer);
    for limit in [wait + ANSWER_LIMIT - LAST, LAST] {
        if let Ok(answer) = timeout(limit, &mut answer).await {
            return answer;
        }
    }
    Err(OutOfSync::Silent.into())
}

/// Closes a connection in any state, without waiting.
///
/// This works if one of the statements of an acquire is prepared. Otherwise, the server is asked to kill the session. But that can't be sent
/// while rows arrive, and is not read while the session waits for a lock.
pub(crate) fn close<C: AnyConnection>(conn: &mut C) {
    let name = LockName::new("closed").expect("it is short");
    let (lock, names) = (GetLock { name: &name, seconds: 0 }, slice::from_ref(&name));
    let slots = Slots::new(FamilyKind::Permits, &name, 1, Wanted::All);
    block_socket_io();
    // The first poll may be used up by the rest of a dropped statement.
    hang_up(conn, &lock);
    hang_up(conn, &lock);
    hang_up(conn, &GetLockOrAskOnce { name: &name, seconds: 0.0 });
    hang_up(conn, &GetLocks { names });
    hang_up(conn, &WhoHolds { name: &name });
    hang_up(conn, &Enter::<4, true>(&slots));
    hang_up(conn, &Enter::<4, false>(&slots));
    hang_up(conn, &Enter::<16, true>(&slots));
    hang_up(conn, &Enter::<16, false>(&slots));
    hang_up(conn, &Enter::<64, true>(&slots));
    hang_up(conn, &Enter::<64, false>(&slots));
    let _ = poll_once(unconstrained(conn.batch_execute(&kill_own())));
}

fn hang_up<C: AnyConnection, S: Statement>(conn: &mut C, prepared: &S) {
    let _ = poll_once(conn.execute_returning_count(C::Backend::statement(WithoutTypes(prepared))));
}

/// Uses up the task's budget, so that tokio writes nothing to a socket until the task has yielded. Has no effect outside a runtime.
///
/// A waiting session notices a closed socket only if no unread byte precedes the end, not even the closing alert of TLS.
fn block_socket_io() {
    const MORE_THAN_THE_BUDGET: usize = 1024;
    (0..MORE_THAN_THE_BUDGET).find(|_| poll_once(consume_budget()).is_pending());
}

fn poll_once<F: Future>(future: F) -> Poll<F::Output> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn a_process_that_was_stopped_still_reads_what_has_arrived() {
        let answer = in_time(Duration::ZERO, async {
            sleep(ROUND_TRIP).await;
            advance(10 * ANSWER_LIMIT).await;
            sleep(ROUND_TRIP).await;
            Ok("read")
        });
        assert_eq!(answer.await, Ok("read"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_server_is_given_up() {
        let answer = in_time(Duration::ZERO, async {
            sleep(2 * ANSWER_LIMIT).await;
            Ok(())
        });
        assert!(OutOfSync::is(&answer.await.unwrap_err()));
    }
}
