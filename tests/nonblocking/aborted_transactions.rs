//! Tests that async calls do not hide Galera's abort of a transaction.

use std::{
    assert_matches,
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::Poll,
};

use diesel::{
    connection::{Instrumentation, SimpleConnection},
    result::{Error, QueryResult},
};
use diesel_async::{AsyncConnection, SimpleAsyncConnection, async_connection_wrapper::AsyncConnectionWrapper};
use diesel_named_lock::{
    LockName, NamedLockError,
    nonblocking::{
        NamedLock, NamedLockExt,
        job::SingletonJob,
        operator::{holder, is_free, server_report},
        permits::Permits,
    },
};
use testkit::{
    aborts::{
        Aborter, Outcome,
        Outcome::{Killed, Reported},
        assert_all, has_galera,
    },
    backend::AsyncDbConnection,
    common::{NEVER, panic_on_purpose, unique_name},
    interrupting::InterruptingProxy,
    nonblocking::{
        begin,
        polling::{async_driver_url, connect_to},
    },
};

/// Runs a transaction that writes, calls `step`, and writes again. The transaction is aborted before the step's first
/// statement, then before its second, and so on. Returns the outcome of each run.
async fn abort_each_statement(
    aborter: &Aborter,
    outer: &NamedLock,
    step: impl AsyncFn(&mut AsyncDbConnection) -> QueryResult<()>,
) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for position in 1.. {
        let mut guard = outer.acquire(connect_to(&aborter.url).await).await.unwrap();
        begin(&mut *guard).await.unwrap();
        guard.batch_execute(&aborter.first_writes()).await.unwrap();
        guard.set_instrumentation(aborter.before_statement(position));
        let mut result = step(&mut guard).await;
        guard.set_instrumentation(None::<Box<dyn Instrumentation>>);
        if result.is_ok() {
            result = guard.batch_execute(&format!("{}; COMMIT", aborter.last_write())).await;
        }
        if !aborter.has_aborted() {
            assert_eq!((result, aborter.take_stored()), (Ok(()), 2));
            let _ = guard.release().await;
            break;
        }
        assert_eq!(aborter.take_stored(), 0, "{result:?}");
        outcomes.push(Outcome::of(result, guard.still_holds().await));
        let released = guard.release().await.map(drop).map_err(NamedLockError::from);
        if outcomes.last() == Some(&Reported) {
            assert_matches!(released, Err(NamedLockError::TransactionLeftOpen { depth: Some(1), .. }));
        }
    }
    outcomes
}

fn lock() -> (LockName, NamedLock) {
    let name = LockName::new(unique_name("aborted")).unwrap();
    (name.clone(), NamedLock::new(name).unwrap().reentrant())
}

/// Replaces the error of a closure that has failed on purpose, as a caller that handles the error would.
fn handle_not_found(result: QueryResult<()>) -> QueryResult<()> {
    if result == Err(Error::NotFound) { Ok(()) } else { result }
}

#[tokio::test]
async fn a_query_about_locks_reports_the_abort() {
    if !has_galera() {
        return;
    }
    let (aborter, (name, lock)) = (Aborter::with_alter(), lock());
    let job = SingletonJob::new(&name).unwrap().per_database();
    let step = async |conn: &mut AsyncDbConnection| {
        conn.still_holds(&name).await?;
        is_free(conn, &name).await?;
        holder(conn, &name).await?;
        job.lock_name_on(conn).await?;
        server_report(conn).await.map(drop)
    };
    assert_all(Reported, &abort_each_statement(&aborter, &lock, step).await);
}

#[tokio::test]
async fn a_reentrant_section_reports_the_abort_when_it_begins_or_ends() {
    if !has_galera() {
        return;
    }
    let aborter = Aborter::with_alter();
    let permit = Permits::new(unique_name("permits"), 2).unwrap().permit().reentrant();
    for inner in [lock().1, lock().1.idle_limit(NEVER), permit] {
        let step = async |conn: &mut AsyncDbConnection| {
            inner.run_transaction(conn, async |_| QueryResult::Ok(())).await?;
            match inner.run(conn, async |conn| Ok(begin(conn).await?)).await {
                Err(NamedLockError::TransactionLeftOpen { .. }) => Ok(()),
                other => Ok(other?),
            }
        };
        assert_all(Reported, &abort_each_statement(&aborter, &inner, step).await);
    }
}

#[tokio::test]
async fn a_ping_kills_the_session() {
    if !has_galera() {
        return;
    }
    let step = async |conn: &mut AsyncDbConnection| {
        conn.keep_alive_while(NEVER, async |_| ()).await;
        Ok(())
    };
    assert_all(Killed, &abort_each_statement(&Aborter::with_alter(), &lock().1, step).await);
}

#[tokio::test]
async fn an_inner_section_that_fails_or_panics_kills_the_session() {
    if !has_galera() {
        return;
    }
    let (aborter, (_, lock)) = (Aborter::with_alter(), lock());
    let fail = async |_: &mut AsyncDbConnection| QueryResult::<()>::Err(Error::NotFound);
    let run = async |conn: &mut AsyncDbConnection| handle_not_found(lock.run(conn, fail).await);
    let try_run = async |conn: &mut AsyncDbConnection| handle_not_found(lock.try_run(conn, fail).await.map(drop));
    let within = async |conn: &mut AsyncDbConnection| handle_not_found(lock.run_within(conn, |conn| conn, fail).await);
    let panicked = async |conn: &mut AsyncDbConnection| {
        let mut section = pin!(lock.run(conn, async |_| -> QueryResult<()> { panic_on_purpose() }));
        poll_fn(|cx| catch_unwind(AssertUnwindSafe(|| section.as_mut().poll(cx))).unwrap_or(Poll::Ready(Ok(())))).await
    };
    // The first statement precedes the closure, so the section can still return its error.
    assert_eq!(abort_each_statement(&aborter, &lock, run).await, [Reported, Killed]);
    assert_eq!(abort_each_statement(&aborter, &lock, try_run).await, [Reported, Killed]);
    assert_eq!(abort_each_statement(&aborter, &lock, within).await, [Reported, Killed]);
    assert_eq!(abort_each_statement(&aborter, &lock, panicked).await, [Reported, Killed]);
}

#[tokio::test]
async fn an_abort_after_an_interruption_is_not_lost_in_the_retry() {
    if !has_galera() {
        return;
    }
    let (mut aborter, (name, lock)) = (Aborter::with_alter(), lock());
    let proxy = InterruptingProxy::to(&aborter.url);
    aborter.url = proxy.url().to_owned();
    let job = SingletonJob::new(&name).unwrap().per_database();
    let step = async |conn: &mut AsyncDbConnection| {
        proxy.interrupt(1, "IS_USED_LOCK");
        conn.still_holds(&name).await?;
        proxy.interrupt(1, "DATABASE()");
        Ok(job.lock_name_on(conn).await.map(drop)?)
    };
    assert_all(Reported, &abort_each_statement(&aborter, &lock, step).await);
}

/// Before the crate reports an abort, it checks with a ping that the connection is in sync.
#[tokio::test]
async fn an_interruption_after_the_abort_does_not_kill_the_session() {
    if !has_galera() {
        return;
    }
    let (aborter, (name, lock)) = (Aborter::with_alter(), lock());
    let proxy = InterruptingProxy::to(&aborter.url);
    let mut guard = lock.acquire(connect_to(proxy.url()).await).await.unwrap();
    let result = guard.transaction(async |conn| {
        conn.batch_execute(&aborter.first_writes()).await?;
        aborter.abort();
        proxy.interrupt(3, "nonce, 1 ");
        conn.still_holds(&name).await?;
        conn.batch_execute(&aborter.last_write()).await
    });
    assert_eq!((Outcome::of(result.await, guard.still_holds().await), aborter.take_stored()), (Reported, 0));
}

#[test]
fn a_wrapped_connection_reports_the_abort() {
    use diesel::Connection;
    use diesel_named_lock::{NamedLock, NamedLockExt};

    if !has_galera() {
        return;
    }
    let (aborter, name) = (Aborter::with_alter(), unique_name("wrapped"));
    let conn: AsyncConnectionWrapper<AsyncDbConnection> =
        Connection::establish(&async_driver_url(&aborter.url)).unwrap();
    let mut guard = NamedLock::new(&*name).unwrap().acquire(conn).unwrap();
    let result = guard.transaction(|conn| {
        SimpleConnection::batch_execute(conn, &aborter.first_writes())?;
        aborter.abort();
        NamedLockExt::still_holds(conn, &*name)?;
        SimpleConnection::batch_execute(conn, &aborter.last_write())
    });
    assert_eq!((Outcome::of(result, guard.still_holds()), aborter.take_stored()), (Reported, 0));
}
