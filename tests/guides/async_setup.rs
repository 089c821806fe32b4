//! Tests the advice on setting up an async pool in `docs/async.md`.

use std::{assert_matches, fs, net::TcpListener, time::Duration};

use diesel_async::{
    AsyncConnection, AsyncMysqlConnection,
    pooled_connection::{AsyncDieselConnectionManager, bb8, deadpool},
};
use diesel_named_lock::{NamedLockError, nonblocking::pool::NamedLockPool};
use testkit::{
    common::{NEVER, PATIENCE, process_list, server, skip, unique_name},
    nonblocking::{id, number, polling::async_driver_url},
    proxy::Proxy,
};
use tokio::time::timeout;

use crate::copied::deadpool_pool;

/// Returns the test server's URL once for each URL in `page`, with the parameters that the page gives it.
fn urls_as_in(page: &str) -> Vec<String> {
    let text = fs::read_to_string(page).unwrap();
    let printed = text.split(['"', '`', '\n']).filter_map(|word| word.strip_prefix("mysql://app@127.0.0.1/shop"));
    let urls: Vec<_> = printed.map(|parameters| format!("{}{parameters}", server().tcp_url())).collect();
    assert!(!urls.is_empty(), "{page} has no URL");
    urls
}

/// The server lists the client's port only for a session that uses TCP.
async fn stays_on_tcp(url: &str) -> bool {
    let query = format!("SELECT COUNT(*) AS number FROM {} WHERE ID = CONNECTION_ID()", process_list());
    number(&mut AsyncMysqlConnection::establish(url).await.unwrap(), &format!("{query} AND HOST LIKE '%:%'")).await == 1
}

#[tokio::test]
async fn the_manuals_urls_keep_a_session_on_tcp_whereas_a_bare_url_switches_to_the_local_socket() {
    if server().pid().is_none() {
        return skip("a private server, whose socket is on this host");
    }
    assert!(!stays_on_tcp(server().tcp_url()).await);
    for page in ["docs/async.md", "src/nonblocking.rs", "src/lock/nonblocking/guard.rs", "src/pool/nonblocking/mod.rs"]
    {
        for url in urls_as_in(page) {
            assert!(stays_on_tcp(&url).await, "{page}: {url}");
        }
    }
}

#[tokio::test]
async fn if_bb8_cannot_log_in_the_error_advises_a_call_that_names_the_cause() {
    let url = async_driver_url(&server().tcp_url().replacen('@', ":wrong@", 1));
    let manager = AsyncDieselConnectionManager::<AsyncMysqlConnection>::new(url);
    let locks = NamedLockPool::new(bb8::Pool::builder().build(manager).await.expect("bb8 has not connected yet"));

    let section = locks.with_named_lock(unique_name("login"), Duration::from_millis(100), async |_| Ok(()));
    let error: NamedLockError = section.await.unwrap_err();
    let message = error.to_string();
    assert_matches!(error, NamedLockError::NoConnection { .. });
    assert!(!message.contains("denied"), "{message}");
    let (first_advice, _) = message.split_once("make the pool larger").unwrap();
    assert!(first_advice.contains("`dedicated_connection`"), "{message}");

    let cause = locks.pool().dedicated_connection().await.map(drop).unwrap_err().to_string();
    assert!(cause.contains("Access denied"), "{cause}");
}

#[tokio::test]
async fn the_deadpool_recipe_reuses_a_young_connection_and_replaces_an_old_one_without_pinging_it() {
    let proxy = Proxy::to(server());
    let url = async_driver_url(proxy.url());
    let [young, old] = [NEVER, Duration::ZERO].map(|max_age| deadpool_pool::pool(&url, max_age).unwrap());
    let session_of = async |pool: &deadpool::Pool<AsyncMysqlConnection>| id(&mut pool.get().await.unwrap()).await;
    assert_eq!(session_of(&young).await, session_of(&young).await);

    let dropped_by_firewall = session_of(&old).await;
    // A ping would now hang forever.
    proxy.partition();
    assert_ne!(timeout(PATIENCE, session_of(&old)).await.unwrap(), dropped_by_firewall);
}

#[tokio::test]
async fn a_checkout_from_the_deadpool_recipe_ends_although_the_server_does_not_respond() {
    let proxy = Proxy::to(server());
    let with_dead_connection = deadpool_pool::pool(&async_driver_url(proxy.url()), NEVER).unwrap();
    drop(with_dead_connection.get().await.unwrap());
    proxy.partition();
    let frozen_server = TcpListener::bind("127.0.0.1:0").unwrap();
    let connecting = deadpool_pool::pool(&format!("mysql://{}", frozen_server.local_addr().unwrap()), NEVER).unwrap();

    // The clock now jumps to the next timeout whenever the checkout waits.
    tokio::time::pause();
    for pool in [with_dead_connection, connecting] {
        assert!(timeout(Duration::from_mins(10), pool.get()).await.is_ok());
    }
}
