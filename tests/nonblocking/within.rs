//! Tests `run_within`, whose closure receives an application's value that contains the connection.

use std::{assert_matches, future::pending, sync::Arc};

use diesel::QueryResult;
use diesel_named_lock::{NamedLockError, nonblocking::NamedLock};
use testkit::{
    backend::AsyncDbConnection,
    common::{assert_free, holder, panic_on_purpose, unique_name},
    nonblocking::*,
};
use tokio::sync::Mutex;

struct Shop(Vec<AsyncDbConnection>);

fn first(shop: &mut Shop) -> &mut AsyncDbConnection {
    &mut shop.0[0]
}

async fn shop() -> (Shop, NamedLock, String) {
    let name = unique_name("within");
    (Shop(vec![connect().await, connect().await]), NamedLock::new(&name).unwrap(), name)
}

#[tokio::test]
async fn the_inner_connection_holds_the_lock_until_the_closure_returns() {
    let (mut shop, lock, name) = shop().await;
    let task = tokio::spawn(async move {
        let seen = lock.run_within(&mut shop, |shop| &mut shop.0[0], async |_| QueryResult::Ok(holder(&name))).await;
        assert_eq!(seen, Ok(Some(id(first(&mut shop)).await)));
        assert_free(&name);
    });
    task.await.unwrap();
}

#[tokio::test]
async fn a_transaction_left_open_and_a_swapped_connection_are_reported() {
    let (mut shop, lock, name) = shop().await;
    let outcome = lock.run_within(&mut shop, first, async |shop| Ok(begin(first(shop)).await?)).await;
    assert_matches!(outcome, Err(NamedLockError::TransactionLeftOpen { .. }));
    let swap = async |shop: &mut Shop| {
        shop.0.reverse();
        Ok(())
    };
    let outcome = lock.run_within(&mut shop, first, swap).await;
    assert_matches!(outcome, Err(NamedLockError::ConnectionSwapped { ended: true, .. }));
    assert_free(&name);
}

#[tokio::test]
async fn a_cancelled_section_frees_the_lock_while_the_outer_value_lives() {
    let (mut shop, lock, name) = shop().await;
    let section = lock.run_within(&mut shop, first, async |_| pending::<QueryResult<()>>().await);
    drop_when(section, "the grant", || holder(&name).is_some()).await;
    until("the lock to be free", || holder(&name).is_none()).await;
}

#[tokio::test]
async fn a_panic_frees_the_lock_even_if_the_closure_has_removed_the_connection() {
    for connections_left in [2, 0] {
        let (shop, lock, name) = shop().await;
        let shop = Arc::new(Mutex::new(shop));
        let mut lent = shop.clone().lock_owned().await;
        let work = async move |shop: &mut Shop| -> QueryResult<()> {
            shop.0.truncate(connections_left);
            panic_on_purpose()
        };
        let task = tokio::spawn(async move { lock.run_within(&mut *lent, first, work).await });
        assert!(task.await.unwrap_err().is_panic());
        until("the lock to be free", || holder(&name).is_none()).await;
    }
}
