//! Tests fencing tokens on async connections.

use std::assert_matches;

use diesel::{connection::SimpleConnection as _, sql_query, sql_types::Integer};
use diesel_async::{AsyncConnection, RunQueryDsl, SimpleAsyncConnection};
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{
        NamedLockConnection, NamedLockExt,
        fence::{self, FenceError, FencingToken},
    },
};
use testkit::{
    backend::{AsyncDbConnection, Db},
    common::{AMPLE_TIME, assert_free_soon, unique_name},
    database::{Database, database},
    interrupting::InterruptingProxy,
    nonblocking::{
        begin, number,
        polling::{connect_for_polling, connect_to, is_marked_broken, poll_at_most},
    },
};

const UP: &str = include_str!("../../migrations/00000000000001-namedlock_create_named_lock_fences/up.sql");

fn database_with_fences() -> Database {
    let database = database();
    database.connect().batch_execute(UP).expect("the table");
    database
}

/// Acquires the lock `name`, issues a token, releases the lock, and returns the token.
async fn token<C: NamedLockConnection<Db>>(conn: &mut C, name: &str) -> Result<FencingToken, FenceError> {
    conn.with_named_lock(name, AMPLE_TIME, async |conn| fence::next_token(conn, name).await).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn async_and_blocking_sections_share_one_sequence_of_tokens() {
    use diesel_named_lock::{NamedLockExt, fence};

    let (database, name) = (database_with_fences(), unique_name("alike"));
    for expected in [1, 3] {
        let (url, spawned) = (database.tcp_url(), name.clone());
        let spawned = tokio::spawn(async move { token(&mut connect_to(&url).await, &spawned).await });
        assert_eq!(spawned.await.unwrap().unwrap(), FencingToken::from(expected));
        let blocking = database.connect().with_named_lock(&*name, AMPLE_TIME, |conn| fence::next_token(conn, &*name));
        assert_eq!(blocking.unwrap(), FencingToken::from(expected + 1));
    }
}

#[tokio::test]
async fn next_token_requires_the_lock_the_table_a_valid_name_and_no_open_transaction() {
    let (database, name) = (database_with_fences(), unique_name("refused"));
    let mut conn = connect_to(&database.tcp_url()).await;
    let not_held = fence::next_token(&mut conn, &*name).await;
    assert_matches!(not_held, Err(FenceError::NotHeld { .. }));
    let no_name = fence::next_token(&mut conn, "").await;
    assert_matches!(no_name, Err(FenceError::Lock(NamedLockError::InvalidName(_))));
    let in_transaction = conn.transaction(async |conn| fence::next_token(conn, &*name).await).await;
    assert_matches!(in_transaction, Err(FenceError::InTransaction { .. }));
    let no_table = token(&mut connect_to(&testkit::database::database().tcp_url()).await, &name).await;
    assert_matches!(no_table, Err(FenceError::NoTable { .. }));
    assert!(token(&mut conn, &name).await.is_ok(), "on the same connection");
}

#[tokio::test]
async fn tokens_go_up_in_sessions_without_autocommit() {
    let (database, name) = (database_with_fences(), unique_name("uncommitted"));
    for expected in [1, 2, 3] {
        let mut conn = connect_to(&database.tcp_url()).await;
        conn.batch_execute("SET autocommit = 0").await.unwrap();
        assert_eq!(token(&mut conn, &name).await.unwrap(), FencingToken::from(expected));
    }
}

#[tokio::test]
async fn a_check_accepts_the_newest_token_only() {
    let (database, name) = (database_with_fences(), unique_name("checked"));
    let mut conn = connect_to(&database.tcp_url()).await;
    let check = async |conn: &mut AsyncDbConnection, token| {
        conn.transaction(async |conn| fence::check(conn, &*name, token).await).await
    };
    let never = check(&mut conn, 1.into()).await;
    assert_matches!(never, Err(FenceError::Unknown { current: None, .. }));
    let (old, new) = (token(&mut conn, &name).await.unwrap(), token(&mut conn, &name).await.unwrap());
    let stale = check(&mut conn, old).await;
    assert_matches!(stale, Err(FenceError::Stale { current, .. }) if current == new);
    check(&mut conn, new).await.unwrap();
    let outside = fence::check(&mut conn, &*name, new).await;
    assert_matches!(outside, Err(FenceError::NoTransaction { .. }));
}

#[tokio::test]
async fn a_token_is_issued_although_its_statements_are_interrupted_repeatedly() {
    let (database, name) = (database_with_fences(), unique_name("interrupted"));
    let proxy = InterruptingProxy::to(&database.tcp_url());
    let mut conn = connect_to(proxy.url()).await;
    // Only a session without autocommit sends a `COMMIT`.
    diesel_async::SimpleAsyncConnection::batch_execute(&mut conn, "SET autocommit = 0").await.unwrap();
    let mut last = token(&mut conn, &name).await.unwrap();
    for (statement, times) in
        ["COMMIT", "INSERT INTO named_lock_fences", "LAST_INSERT_ID()"].iter().flat_map(|it| [1, 2, 9].map(|n| (it, n)))
    {
        proxy.interrupt(times, statement);
        let token = token(&mut conn, &name).await.unwrap_or_else(|error| panic!("{statement}, {times}: {error}"));
        assert_eq!(proxy.interrupted(), times, "{statement}");
        assert!(token > last, "{statement} interrupted {times} times: {token} after {last}");
        last = token;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_next_token_at_any_await_never_issues_a_token_twice() {
    let (database, name) = (database_with_fences(), unique_name("dropped"));
    let (mut last, mut dropped) = (FencingToken::from(0), 0);
    for polls in 1.. {
        let mut conn = connect_for_polling(&database.tcp_url()).await;
        let section = conn.with_named_lock(&*name, AMPLE_TIME, async |conn| {
            Ok::<_, FenceError>(poll_at_most(polls, fence::next_token(conn, &*name)).await)
        });
        match section.await {
            Ok(token) => {
                let token = token.expect("a section whose token was dropped is lost").unwrap();
                assert!(token > last, "{token} after {last}");
                break;
            }
            Err(FenceError::Lock(NamedLockError::Lost { .. })) => dropped += 1,
            Err(error) => panic!("after {polls} polls: {error}"),
        }
        let refused = token(&mut conn, &name).await;
        assert_matches!(refused, Err(FenceError::Lock(NamedLockError::Broken { .. })));
        assert_free_soon(&name);
        let next = token(&mut connect_to(&database.tcp_url()).await, &name).await.unwrap();
        assert!(next > last, "{next} after {last}");
        last = next;
    }
    assert!(dropped >= 3, "a token takes three statements at least, and was dropped {dropped} times");
}

// This test needs a multi-threaded runtime. With a single thread, the dropped connections would still be open at the
// end, and `DROP DATABASE` would wait for their transactions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_next_token_or_check_marks_the_connection_as_broken() {
    let (database, name) = (database_with_fences(), unique_name("marked"));
    let mut conns = [connect_for_polling(&database.tcp_url()).await, connect_for_polling(&database.tcp_url()).await];
    assert!(poll_at_most(1, fence::next_token(&mut conns[0], &*name)).await.is_none());
    begin(&mut conns[1]).await.unwrap();
    assert!(poll_at_most(1, fence::check(&mut conns[1], &*name, 1.into())).await.is_none());
    for conn in &mut conns {
        assert!(is_marked_broken(conn));
        let refused = token(conn, &name).await;
        assert_matches!(refused, Err(FenceError::Lock(NamedLockError::Broken { .. })));
    }
}

/// After a query is cancelled, its response stays unread, so later statements on the connection receive the wrong
/// responses.
#[tokio::test]
async fn next_token_fails_after_the_application_has_cancelled_a_query() {
    let (database, name) = (database_with_fences(), unique_name("out_of_step"));
    let mut conn = connect_for_polling(&database.tcp_url()).await;
    token(&mut conn, &name).await.unwrap();
    let section = conn.with_named_lock(&*name, AMPLE_TIME, async |conn| {
        assert_eq!(poll_at_most(1, number(conn, "SELECT 7 AS number")).await, None);
        let none = fence::next_token(conn, &*name).await;
        assert!(none.is_err(), "{none:?}");
        Ok::<_, FenceError>(())
    });
    let lost = section.await;
    assert_matches!(lost, Err(FenceError::Lock(NamedLockError::Lost { .. })));
    assert_free_soon(&name);
}

/// An async check begins with a ping. The test's first check leaves that ping in the statement cache, so the second
/// check executes the ping without preparing it. The ping can then receive the response to the cancelled query instead
/// of its own response.
// This test needs a multi-threaded runtime. With a single thread, the dropped connections would still be open at the
// end, and `DROP DATABASE` would wait for their transactions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_does_not_accept_the_response_to_a_cancelled_query() {
    let (database, name) = (database_with_fences(), unique_name("earlier"));
    let mut conn = connect_for_polling(&database.tcp_url()).await;
    let (old, new) = (token(&mut conn, &name).await.unwrap(), token(&mut conn, &name).await.unwrap());
    for polls in 1.. {
        let mut conn = connect_for_polling(&database.tcp_url()).await;
        begin(&mut conn).await.unwrap();
        fence::check(&mut conn, &*name, new).await.unwrap();
        let query = sql_query(format!("SELECT CAST({old} AS UNSIGNED) AS token"));
        let was_dropped = poll_at_most(polls, query.execute(&mut conn)).await.is_none();
        let checked = fence::check(&mut conn, &*name, old).await;
        if !was_dropped {
            assert_matches!(checked, Err(FenceError::Stale { .. }));
            break;
        }
        assert_matches!(checked, Err(FenceError::Database(_)));
    }
}

/// The cancelled `INSERT` has as many parameters as the check's `UPDATE`, so the driver could execute the `INSERT`
/// instead of the `UPDATE`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_never_executes_a_statement_that_was_dropped_while_it_was_prepared() {
    let (database, name) = (database_with_fences(), unique_name("in_its_place"));
    let mut conn = connect_for_polling(&database.tcp_url()).await;
    let (old, _new) = (token(&mut conn, &name).await.unwrap(), token(&mut conn, &name).await.unwrap());
    conn.batch_execute("CREATE TABLE written (a TEXT, b TEXT) ENGINE = MyISAM").await.unwrap();
    begin(&mut conn).await.unwrap();
    let insert = sql_query("INSERT INTO written VALUES (?, ?)").bind::<Integer, _>(1).bind::<Integer, _>(2);
    assert!(poll_at_most(1, insert.execute(&mut conn)).await.is_none());
    let checked = fence::check(&mut conn, &*name, old).await;
    assert_matches!(checked, Err(FenceError::Database(_)));
    assert_eq!(testkit::common::number(&mut database.connect(), "SELECT COUNT(*) AS number FROM written"), Some(0));
}
