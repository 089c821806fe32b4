//! Tests the async recipes from the guides.

use std::{
    assert_matches,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use axum::{extract::State, http::StatusCode};
use diesel::connection::SimpleConnection;
use diesel_async::pooled_connection::bb8::Pool;
use diesel_named_lock::{
    job::{JobOutcome, JobState},
    migration::{MIGRATIONS, MigrationExt},
    nonblocking::{job::SingletonJob, pool::NamedLockPool},
};
use testkit::nonblocking::polling::async_driver_url;
use testkit::{
    backend::AsyncDbConnection,
    common::{AMPLE_TIME, hold_elsewhere, holder},
    database::{Database, database},
    logged::logged,
    nonblocking::{Manager, connect, drop_when, id, polling::connect_to},
};
use tokio::{runtime::Runtime, sync::oneshot, time::timeout};

use crate::copied::{async_helper::with_stock, handler::sell, payment::pay};

async fn locks(database: &Database) -> NamedLockPool<Pool<AsyncDbConnection>> {
    NamedLockPool::new(Pool::builder().build(Manager::new(async_driver_url(&database.tcp_url()))).await.unwrap())
}

/// This test covers two recipes, because both use the lock `shop:stock` and so can't be tested in parallel.
#[test]
fn the_async_helper_can_be_spawned_and_the_handler_logs_the_holder_of_a_busy_lock() {
    let (database, runtime) = (database(), Runtime::new().unwrap());
    let task = runtime.spawn(async {
        with_stock(&mut connect().await, async |conn| Ok(Some(id(conn).await) == holder("shop:stock"))).await
    });
    assert_eq!(runtime.block_on(task).unwrap(), Ok(true));

    let locks = runtime.block_on(locks(&database));
    let request = || runtime.block_on(sell(State(locks.clone())));
    assert_eq!(request(), StatusCode::INTERNAL_SERVER_ERROR);
    database.connect().batch_execute("CREATE TABLE stock AS SELECT 5 AS amount").unwrap();
    assert_eq!(request(), StatusCode::OK);
    let elsewhere = hold_elsewhere("shop:stock");
    let entries = logged(|| assert_eq!(request(), StatusCode::SERVICE_UNAVAILABLE));
    let expected = format!("held by connection {}", elsewhere.id);
    assert!(
        entries.iter().any(|entry| entry.level == log::Level::Error && entry.text.contains(&expected)),
        "{entries:?}"
    );
}

#[tokio::test]
async fn a_client_that_hangs_up_and_repeats_its_request_is_charged_once() {
    let (database, charges) = (database(), Arc::new(AtomicU32::new(0)));
    database.connect().batch_execute("CREATE TABLE orders AS SELECT 7 AS id, FALSE AS paid").unwrap();
    let locks = locks(&database).await;
    let request = |response: oneshot::Receiver<()>| {
        let charges = charges.clone();
        pay(locks.clone(), 7, async move {
            charges.fetch_add(1, Ordering::Relaxed);
            Ok(response.await?)
        })
    };
    let (provider, response) = oneshot::channel();
    drop_when(request(response), "the charge", || charges.load(Ordering::Relaxed) == 1).await;
    provider.send(()).expect("the section still waits for the provider");
    request(oneshot::channel().1).await.unwrap();
    assert_eq!(charges.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_timeout_in_the_closure_fails_a_job_that_hangs_and_another_host_retries_it() {
    let database = database();
    database.connect().run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    let (mut here, mut there) = (connect_to(&database.tcp_url()).await, connect_to(&database.tcp_url()).await);
    let job = SingletonJob::new("shop:report").unwrap().per_database().once_for("today");
    let limit = Duration::from_millis(100);
    let hung = job.run_kept_alive(&mut here, async move |_, _| anyhow::Ok(timeout(limit, pending::<()>()).await?));
    assert_eq!(hung.await.unwrap_err().to_string(), "deadline has elapsed");
    let state = job.status(&mut there).await.unwrap().unwrap().state;
    assert_matches!(state, JobState::Failed { .. });
    assert_eq!(job.run(&mut there, async |_| anyhow::Ok(())).await.unwrap(), JobOutcome::Ran(()));
}
