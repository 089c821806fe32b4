//! Tests sections with `deadpool-diesel`. A whole section goes into one call of `interact`, whose closure may block.

use std::{sync::mpsc::channel, time::Duration};

use deadpool_diesel::{
    Runtime,
    mysql::{Manager, Pool},
};
use diesel_named_lock::{NamedLockError, NamedLockExt};
use testkit::common::{AMPLE_TIME, assert_free, assert_free_soon, holder, id, server, unique_name, wait_until};
use tokio::{task::spawn_blocking, time::timeout};

fn pool_of_one() -> Pool {
    Pool::builder(Manager::new(server().url(), Runtime::Tokio1)).max_size(1).build().unwrap()
}

#[tokio::test]
async fn deadpool_diesel_runs_a_section_in_interact() {
    let (name, conn) = (unique_name("deadpool"), pool_of_one().get().await.unwrap());
    let section = {
        let name = name.clone();
        move |conn: &mut diesel::MysqlConnection| {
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
