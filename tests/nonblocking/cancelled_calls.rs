//! Tests that after one of the crate's calls was cancelled or has timed out, the application's next statement fails
//! instead of reading the response that the call has left unread.

use diesel::{
    IntoSql, QueryResult, select,
    sql_types::{BigInt, Unsigned},
};
use diesel_async::{RunQueryDsl, SimpleAsyncConnection, pooled_connection::bb8};
use diesel_named_lock::nonblocking::{NamedLock, NamedLockExt};
use testkit::{
    backend::AsyncDbConnection,
    common::{assert_free_soon, server, unique_name},
    nonblocking::{
        Manager,
        polling::{async_driver_url, connect_for_polling, connect_to, poll_at_most},
    },
    proxy::Proxy,
};
use tokio::time;

/// The application's query. Once it is prepared, it accepts any response that begins with a number.
async fn query(conn: &mut AsyncDbConnection) -> QueryResult<u64> {
    select(7_u64.into_sql::<Unsigned<BigInt>>()).get_result(conn).await
}

async fn assert_statements_fail(conn: &mut AsyncDbConnection) {
    conn.batch_execute("DO 0").await.expect_err("a statement as text");
    query(conn).await.expect_err("a prepared statement");
}

/// Drops `call` at each of its awaits in turn, on a connection that has already sent one of the crate's queries.
async fn cancel_at_each_await(call: impl AsyncFn(&mut AsyncDbConnection)) {
    for (polls, queries_first) in (1..).flat_map(|polls| [(polls, false), (polls, true)]) {
        let mut conn = connect_for_polling(server().tcp_url()).await;
        query(&mut conn).await.unwrap();
        conn.still_holds("earlier").await.unwrap();
        if poll_at_most(polls, call(&mut conn)).await.is_some() {
            return assert!(polls > 1);
        }
        if queries_first {
            query(&mut conn).await.expect_err("the first statement");
        }
        assert_statements_fail(&mut conn).await;
    }
}

#[tokio::test]
async fn statements_fail_after_a_cancelled_still_holds() {
    cancel_at_each_await(async |conn| drop(conn.still_holds("cancelled").await)).await;
}

#[tokio::test]
async fn statements_fail_after_a_section_was_cancelled_at_any_await() {
    let lock = || NamedLock::new(unique_name("cancelled")).unwrap();
    cancel_at_each_await(async |conn| lock().run(conn, async |_| QueryResult::Ok(())).await.unwrap()).await;
}

#[cfg(all(feature = "fence", feature = "job", feature = "operator"))]
#[tokio::test]
async fn statements_fail_after_a_cancelled_call_for_operators_jobs_or_tokens() {
    use diesel_named_lock::{
        LockName,
        nonblocking::{fence, job, operator},
    };

    let name = LockName::new(unique_name("cancelled")).unwrap();
    cancel_at_each_await(async |conn| drop(operator::holder(conn, &name).await)).await;
    cancel_at_each_await(async |conn| drop(job::server_time(conn).await)).await;
    cancel_at_each_await(async |conn| drop(fence::next_token(conn, &name).await)).await;
}

#[tokio::test]
async fn statements_on_a_guard_fail_after_its_still_holds_or_transaction_was_cancelled() {
    for is_transaction in [false, true] {
        for polls in 1.. {
            let conn = connect_for_polling(server().tcp_url()).await;
            let mut guard = NamedLock::new(unique_name("cancelled")).unwrap().acquire(conn).await.unwrap();
            let call = async {
                match is_transaction {
                    true => guard.transaction(async |conn| conn.batch_execute("DO 1").await).await.unwrap(),
                    false => assert!(guard.still_holds().await.unwrap()),
                }
            };
            if poll_at_most(polls, call).await.is_some() {
                break;
            }
            assert_statements_fail(&mut guard).await;
        }
    }
}

/// None of the crate's queries is prepared yet, so only the pool's ping can be used to close the socket.
#[tokio::test]
async fn statements_fail_after_the_first_call_on_a_pooled_connection_was_cancelled() {
    let proxy = Proxy::to(server());
    let pool = bb8::Pool::builder().build_unchecked(Manager::new(async_driver_url(proxy.url())));
    let mut conn = pool.get().await.unwrap();
    proxy.partition();
    assert!(poll_at_most(1, conn.still_holds("cancelled")).await.is_none());
    proxy.resume();
    assert_statements_fail(&mut conn).await;
}

#[tokio::test]
async fn statements_fail_after_a_call_has_reached_its_time_limit() {
    let proxy = Proxy::to(server());
    let mut conn = connect_to(proxy.url()).await;
    query(&mut conn).await.unwrap();
    conn.still_holds("earlier").await.unwrap();
    proxy.partition();
    time::pause();
    conn.still_holds("late").await.unwrap_err();
    time::resume();
    proxy.resume();
    query(&mut conn).await.expect_err("the first statement");
    assert_statements_fail(&mut conn).await;
}

/// No statement is prepared yet, so the crate can't close the socket, and has the session kill itself instead.
#[tokio::test]
async fn the_session_ends_after_the_first_call_on_a_new_connection_was_cancelled() {
    let (mut conn, name) = (connect_for_polling(server().tcp_url()).await, unique_name("cancelled"));
    conn.batch_execute(&format!("DO GET_LOCK('{name}', 0)")).await.unwrap();
    assert!(poll_at_most(1, conn.still_holds(&name)).await.is_none());
    assert_free_soon(&name);
}
