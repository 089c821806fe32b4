//! Tests sections with `deadpool-diesel`. A whole section goes into one call of `interact`, whose closure may block.

use std::{sync::mpsc::channel, time::Duration};

use deadpool_diesel::{
    Runtime,
    mysql::{Hook, HookError, Manager, Pool},
};
use diesel::{Connection, MysqlConnection, connection::CacheSize};
use diesel_named_lock::{NamedLockError, NamedLockExt};
use testkit::{
    common::{AMPLE_TIME, assert_free, assert_free_soon, holder, id, server, unique_name, wait_until},
    round_trips::{cold_round_trips_of, warm_up},
};
use tokio::{task::spawn_blocking, time::timeout};

fn pool_of_one() -> Pool {
    Pool::builder(Manager::new(server().url(), Runtime::Tokio1)).max_size(1).build().unwrap()
}

#[tokio::test]
async fn deadpool_diesel_runs_a_section_in_interact() {
    let (name, conn) = (unique_name("deadpool"), pool_of_one().get().await.unwrap());
    let section = {
        let name = name.clone();
        move |conn: &mut MysqlConnection| {
            conn.with_named_lock(&*name, AMPLE_TIME, |conn| Ok::<_, NamedLockError>((id(conn), holder(&name))))
        }
    };
    let (session, seen_holder) = conn.interact(section).await.unwrap().unwrap();
    assert_eq!(seen_holder, Some(session));
    assert_free(&name);
}

#[tokio::test]
async fn deadpool_diesel_finishes_a_section_whose_future_is_dropped() {
    let (name, pool, (finish, finished)) = (unique_name("deadpool"), pool_of_one(), channel());
    let conn = pool.get().await.unwrap();
    let section = conn.interact({
        let name = name.clone();
        move |conn| {
            conn.with_named_lock(&*name, AMPLE_TIME, |_| {
                finished.recv().unwrap();
                Ok::<_, NamedLockError>(())
            })
        }
    });
    assert!(timeout(Duration::from_millis(50), section).await.is_err());
    drop(conn);
    let is_released = move || {
        wait_until("the lock to be held", || holder(&name).is_some());
        finish.send(()).unwrap();
        assert_free_soon(&name);
    };
    spawn_blocking(is_released).await.unwrap();
    assert!(pool.get().await.unwrap().interact(id).await.is_ok());
}

#[tokio::test]
async fn a_post_create_hook_disables_the_statement_cache() {
    let disable_cache = Hook::async_fn(|conn, _| {
        Box::pin(async move {
            let disabled = conn.interact(|conn| conn.set_prepared_statement_cache_size(CacheSize::Disabled));
            disabled.await.map_err(|error| HookError::message(error.to_string()))
        })
    });
    let without_cache = Pool::builder(Manager::new(server().url(), Runtime::Tokio1)).post_create(disable_cache);
    let prepared_by_a_section = |conn: &mut MysqlConnection| {
        let name = unique_name("cache");
        let section = |conn: &mut MysqlConnection| {
            conn.with_named_lock(&*name, AMPLE_TIME, |_| Ok::<_, NamedLockError>(())).unwrap();
        };
        warm_up(|| section(conn));
        cold_round_trips_of(conn, section).1
    };
    for (pool, expected) in [(pool_of_one(), 0), (without_cache.build().unwrap(), 2)] {
        assert_eq!(pool.get().await.unwrap().interact(prepared_by_a_section).await.unwrap(), expected);
    }
}
