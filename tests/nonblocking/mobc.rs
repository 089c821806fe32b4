//! Tests sections on connections from a mobc pool.

use diesel_async::{AnsiTransactionManager, TransactionManager, pooled_connection::mobc};
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLockConnection, NamedLockExt},
};
use testkit::nonblocking::polling::async_driver_url;
use testkit::{
    backend::{AsyncDbConnection, Db},
    common::{AMPLE_TIME, assert_free, assert_free_soon, holder, is_alive, server, unique_name, wait_until},
    nonblocking::{LONG, Manager, drop_when, id},
};

fn mobc_of_one() -> mobc::Pool<AsyncDbConnection> {
    mobc::Builder::new()
        .max_open(1)
        .get_timeout(Some(AMPLE_TIME))
        .build(Manager::new(async_driver_url(server().tcp_url())))
}

async fn section<C: NamedLockConnection<Db>>(conn: &mut C, name: &str) -> Result<u64, NamedLockError> {
    conn.with_named_lock(name, AMPLE_TIME, async |conn| Ok(id(conn).await)).await
}

#[tokio::test]
async fn mobc_keeps_a_healthy_connection_whose_section_has_ended() {
    let (name, pool) = (unique_name("mobc"), mobc_of_one());
    let first = section(&mut pool.get().await.unwrap(), &name).await.unwrap();
    assert_free(&name);
    assert_eq!(section(&mut pool.get().await.unwrap(), &name).await.unwrap(), first);
}

/// The crate relies on this after a read-only error, when it marks the connection but does not kill its session.
#[tokio::test]
async fn mobc_replaces_a_connection_that_is_marked_as_broken() {
    let pool = mobc_of_one();
    let mut conn = pool.get().await.unwrap();
    let session = id(&mut conn).await;
    AnsiTransactionManager::transaction_manager_status_mut(&mut *conn).set_in_error();
    drop(conn);
    assert_ne!(id(&mut pool.get().await.unwrap()).await, session);
}

#[tokio::test]
async fn dropping_a_section_on_a_mobc_connection_frees_the_lock_and_ends_the_session() {
    let (name, pool) = (unique_name("mobc"), mobc_of_one());
    let mut conn = pool.get().await.unwrap();
    let session = id(&mut conn).await;
    let dropped = conn.with_named_lock(&*name, AMPLE_TIME, async |_| {
        tokio::time::sleep(LONG).await;
        Ok::<_, NamedLockError>(())
    });
    drop_when(dropped, "the lock is held", || holder(&name).is_some()).await;
    drop(conn);
    assert_free_soon(&name);
    wait_until("the session to be gone", || !is_alive(session));
    assert_ne!(section(&mut pool.get().await.unwrap(), &name).await.unwrap(), session);
}
