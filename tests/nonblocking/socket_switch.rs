//! Tests the refusal of a connection that mysql_async has switched to a local socket. These tests fail if a new version
//! of the driver sends other statements while it connects, and so defeats the detection.

use std::assert_matches;

use diesel::QueryResult;
use diesel_async::{AsyncConnection, SimpleAsyncConnection, async_connection_wrapper::AsyncConnectionWrapper};
use diesel_named_lock::{NamedLockError, nonblocking::NamedLock};
use testkit::{
    backend::AsyncDbConnection,
    common::{NEVER, assert_free, server, skip, unique_name},
    hooks::before_each_statement,
    nonblocking::{connect, number},
};

const FOUR_SETS: &str = "SET @a = 1; SET @b = 1; SET @c = 1; SET @d = 1";

async fn section(conn: &mut AsyncDbConnection) -> Result<(), NamedLockError> {
    let name = unique_name("socket");
    let ran = NamedLock::new(&name)?.idle_limit(NEVER).run(conn, async |_| Ok(())).await;
    assert_free(&name);
    ran
}

#[track_caller]
fn assert_refused(ran: Result<(), NamedLockError>) {
    let error = ran.unwrap_err();
    assert_matches!(error, NamedLockError::SwitchedToSocket { .. });
    assert!(!error.is_transient(), "{error:?}");
    assert!(error.to_string().contains("prefer_socket=false"), "{error}");
}

#[tokio::test]
async fn a_switched_connection_is_refused_every_time() {
    if server().pid().is_none() {
        return skip("a private server, whose socket is on this host");
    }
    for has_own_hook in [false, true] {
        let mut conn = AsyncDbConnection::establish(server().tcp_url()).await.unwrap();
        if has_own_hook {
            conn.set_instrumentation(before_each_statement(|_| {}));
        }
        assert_refused(section(&mut conn).await);
        assert_refused(section(&mut conn).await);
    }
}

#[test]
fn a_switched_connection_is_refused_inside_the_blocking_wrapper() {
    if server().pid().is_none() {
        return skip("a private server, whose socket is on this host");
    }
    let mut conn: AsyncConnectionWrapper<AsyncDbConnection> =
        diesel::Connection::establish(server().tcp_url()).unwrap();
    assert_refused(diesel_named_lock::NamedLock::new(unique_name("socket")).unwrap().run(&mut conn, |_| Ok(())));
}

#[tokio::test]
async fn a_named_socket_works_and_can_be_declared_after_the_applications_own_sets() -> QueryResult<()> {
    let Some((_, socket)) = server().url().split_once("unix_socket=") else {
        skip("a server with a socket on this host");
        return Ok(());
    };
    let url = format!("{}?socket={socket}", server().tcp_url());
    let mut conn = AsyncDbConnection::establish(&url).await.unwrap();
    conn.batch_execute("SET @a = 1; SET @b = 1; SET @c = 1").await?;
    section(&mut conn).await?;
    conn.batch_execute(FOUR_SETS).await?;
    section(&mut conn).await?;

    let mut conn = AsyncDbConnection::establish(&url).await.unwrap();
    conn.batch_execute(FOUR_SETS).await?;
    let advice = "SET @diesel_named_lock_socket = 1";
    let refusal = section(&mut conn).await.unwrap_err().to_string();
    assert!(refusal.contains(advice) && refusal.contains("proxy"), "{refusal}");
    conn.batch_execute(advice).await?;
    Ok(section(&mut conn).await?)
}

#[tokio::test]
async fn a_tcp_connection_is_accepted_after_any_number_of_sets() -> QueryResult<()> {
    let mut conn = connect().await;
    conn.batch_execute(FOUR_SETS).await?;
    section(&mut conn).await?;
    assert_eq!(number(&mut conn, "SELECT @diesel_named_lock_socket AS number").await, 1);
    Ok(())
}
