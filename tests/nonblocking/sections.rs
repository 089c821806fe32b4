//! Tests async sections that run to their end without being dropped.

use std::{
    assert_matches,
    future::{Ready, poll_fn},
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
    task::Poll,
    time::{Duration, Instant},
};

use diesel::{QueryResult, result::Error, sql_query};
use diesel_async::{RunQueryDsl, SimpleAsyncConnection};
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLock, NamedLockConnection, NamedLockExt},
};
use testkit::{
    backend::Db,
    common::{
        AMPLE_TIME, PATIENCE, assert_free, assert_free_soon, hold_elsewhere, holder, is_alive, is_mysql, kill,
        panic_on_purpose, unique_name,
    },
    nonblocking::{bb8_of, begin, connect, deadpool_of, id, number, panics, until},
};
use tokio::sync::Barrier;

#[tokio::test]
async fn the_closure_runs_on_the_session_that_holds_the_lock() {
    let (name, mut conn) = (unique_name("held"), connect().await);
    let (inside, seen) = conn
        .with_named_lock(&*name, AMPLE_TIME, async |conn| Ok::<_, NamedLockError>((id(conn).await, holder(&name))))
        .await
        .unwrap();
    assert_eq!(seen, Some(inside));
    assert_free(&name);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sections_run_in_spawned_tasks_on_connections_of_either_pool() {
    let name = unique_name("spawned");
    let (bb8, deadpool) = (bb8_of(1).await, deadpool_of(1));
    let of_bb8 = tokio::spawn({
        let name = name.clone();
        async move {
            let mut conn = bb8.get_owned().await.unwrap();
            conn.with_named_lock(&*name, AMPLE_TIME, async |conn| Ok::<_, NamedLockError>(id(conn).await)).await
        }
    });
    let of_deadpool = tokio::spawn({
        let name = name.clone();
        async move {
            let mut conn = deadpool.get().await.unwrap();
            conn.with_named_lock(&*name, AMPLE_TIME, async |conn| Ok::<_, NamedLockError>(id(conn).await)).await
        }
    });
    assert_ne!(of_bb8.await.unwrap().unwrap(), of_deadpool.await.unwrap().unwrap());
    assert_free(&name);
}

async fn in_generic_code<C: NamedLockConnection<Db>>(conn: &mut C, name: &str) -> QueryResult<i64> {
    conn.with_named_lock(name, AMPLE_TIME, async |conn| {
        conn.transaction(async |conn| Ok(number(conn, "SELECT 7 AS number").await)).await
    })
    .await
}

#[tokio::test]
async fn a_section_in_a_generic_function_can_borrow_its_name_and_run_a_transaction() {
    let name = unique_name("generic");
    assert_eq!(in_generic_code(&mut connect().await, &name).await, Ok(7));
    assert_free(&name);
}

#[tokio::test]
async fn the_error_of_the_closure_is_returned_and_the_lock_is_free() {
    let (name, mut conn) = (unique_name("failed"), connect().await);
    let outcome = conn.with_named_lock(&*name, AMPLE_TIME, async |_| Err::<(), _>(Error::NotFound)).await;
    assert_eq!(outcome, Err(Error::NotFound));
    assert_free(&name);
}

#[tokio::test]
async fn a_panic_of_the_closure_releases_the_lock_and_is_resumed() {
    let name = unique_name("panicked");
    let task = tokio::spawn({
        let name = name.clone();
        async move {
            let mut conn = connect().await;
            let section = conn
                .with_named_lock(&*name, AMPLE_TIME, async |_| -> Result<(), NamedLockError> { panic_on_purpose() });
            section.await
        }
    });
    let panic = task.await.unwrap_err().into_panic();
    assert_eq!(panic.downcast_ref(), Some(&"on purpose"));
    assert_free(&name);
}

#[tokio::test]
async fn a_lock_that_is_held_elsewhere_times_out_and_its_holder_is_named() {
    let (name, mut conn) = (unique_name("busy"), connect().await);
    let elsewhere = hold_elsewhere(&name);
    for timeout in [Duration::ZERO, Duration::from_millis(300), Duration::from_secs(1)] {
        let start = Instant::now();
        match conn.with_named_lock(&*name, timeout, async |_| Ok::<_, NamedLockError>(())).await {
            Err(NamedLockError::Timeout { holder: Some(holder), .. }) => {
                assert_eq!(holder.connection_id.get(), elsewhere.id);
            }
            other => panic!("{other:?}"),
        }
        assert!(start.elapsed() >= timeout);
    }
    let tried = conn.try_with_named_lock(&*name, async |_| Ok::<_, NamedLockError>(())).await;
    assert_eq!(tried.unwrap(), None);
}

#[tokio::test]
async fn a_transaction_is_committed_before_the_release_and_rolled_back_for_an_error() {
    let (name, table, mut conn) = (unique_name("transaction"), unique_name("rows"), connect().await);
    conn.batch_execute(&format!("CREATE TABLE {table} (n INT)")).await.unwrap();
    let count = format!("SELECT COUNT(*) AS number FROM {table}");
    let insert = format!("INSERT INTO {table} VALUES (1)");
    let outcome = conn
        .with_named_lock_transaction(&*name, AMPLE_TIME, async |conn| {
            sql_query(&insert).execute(conn).await?;
            Err::<(), _>(Error::NotFound)
        })
        .await;
    assert_eq!(outcome, Err(Error::NotFound));
    assert_eq!(number(&mut conn, &count).await, 0);
    let outcome =
        conn.with_named_lock_transaction(&*name, AMPLE_TIME, async |conn| sql_query(&insert).execute(conn).await).await;
    assert_eq!(outcome, Ok(1));
    assert_eq!(number(&mut connect().await, &count).await, 1);
    conn.batch_execute(&format!("DROP TABLE {table}")).await.unwrap();
}

#[tokio::test]
async fn a_transaction_left_open_is_rolled_back_and_reported() {
    let (name, mut conn) = (unique_name("left_open"), connect().await);
    let lock = NamedLock::new(&*name).unwrap();
    let outcome = lock.run(&mut conn, async |conn| Ok(begin(conn).await?)).await;
    assert_matches!(outcome, Err(NamedLockError::TransactionLeftOpen { depth: Some(1), .. }));
    assert_free(&name);
    conn.with_named_lock(&*name, AMPLE_TIME, async |_| Ok::<_, NamedLockError>(())).await.unwrap();
}

#[tokio::test]
async fn a_section_whose_session_is_killed_is_lost() {
    let (name, mut conn) = (unique_name("killed"), connect().await);
    let outcome = conn
        .with_named_lock(&*name, AMPLE_TIME, async |conn| {
            kill(id(conn).await);
            Ok::<_, NamedLockError>(())
        })
        .await;
    assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
    assert_free_soon(&name);
}

#[tokio::test]
async fn a_section_over_the_same_lock_is_refused_unless_it_is_reentrant() {
    let (name, mut conn) = (unique_name("nested"), connect().await);
    let lock = NamedLock::new(&*name).unwrap();
    lock.run(&mut conn, async |conn| {
        let refused = lock.run(conn, async |_| Ok::<_, NamedLockError>(())).await;
        assert_matches!(refused, Err(NamedLockError::AlreadyHeld { .. }));
        lock.clone().reentrant().run(conn, async |_| Ok::<_, NamedLockError>(())).await?;
        assert!(conn.still_holds(&*name).await?);
        Ok::<_, NamedLockError>(())
    })
    .await
    .unwrap();
    assert_free(&name);
}

#[tokio::test]
async fn several_locks_are_held_together() {
    let (names, mut conn) = ([unique_name("b"), unique_name("a")], connect().await);
    let lock = NamedLock::all_of(names.clone()).unwrap();
    lock.run(&mut conn, async |conn| {
        let id = id(conn).await;
        assert_eq!(names.each_ref().map(|name| holder(name)), [Some(id); 2]);
        Ok::<_, NamedLockError>(())
    })
    .await
    .unwrap();
    names.iter().for_each(|name| assert_free(name));
}

#[tokio::test]
async fn a_section_returns_its_value_and_a_lost_error_if_the_closure_releases_the_lock_with_raw_sql() {
    let (name, mut conn) = (unique_name("by_hand"), connect().await);
    let section = NamedLock::new(&*name)
        .unwrap()
        .section(&mut conn, async |conn| number(conn, &format!("SELECT RELEASE_LOCK('{name}') AS number")).await);
    let section = section.await.unwrap();
    assert_eq!(section.value, 1);
    assert_matches!(section.error, Some(NamedLockError::Lost { .. }));
}

#[tokio::test]
async fn an_idle_session_is_kept_alive_while_the_closure_computes() {
    // The idle limit is long because pings may be seconds late on a busy machine.
    let (name, limit, mut conn) = (unique_name("idle"), Duration::from_secs(6), connect().await);
    let lock = NamedLock::new(&*name).unwrap().idle_limit(limit);
    let kept = lock.run(&mut conn, async |conn| {
        let pings = Duration::from_millis(200);
        Ok::<_, NamedLockError>(
            conn.keep_alive_while(pings, async |watch| {
                tokio::time::sleep(limit + limit / 3).await;
                watch.is_lost()
            })
            .await,
        )
    });
    assert!(!kept.await.unwrap());
    let lost = lock.run(&mut conn, async |conn| {
        let own = id(conn).await;
        tokio::time::sleep(limit).await;
        until("the idle session to be gone", || !is_alive(own)).await;
        Ok::<_, NamedLockError>(())
    });
    assert_matches!(lost.await, Err(NamedLockError::Lost { .. }));
}

#[tokio::test]
async fn cancelling_a_computation_between_two_pings_keeps_the_lock_and_the_session() {
    let (name, mut conn) = (unique_name("between_pings"), connect().await);
    let own = id(&mut conn).await;
    let section = conn.with_named_lock(&*name, AMPLE_TIME, async |conn| {
        let has_response = AtomicBool::new(false);
        {
            let computing = conn.keep_alive_while(Duration::from_millis(10), async |watch| {
                let start = Instant::now();
                // This future is polled right after the future that sends the pings. If `silent_for()` is less than the
                // time since `start`, a ping has been answered and no other ping is in flight.
                poll_fn(|_| -> Poll<()> {
                    let elapsed = start.elapsed();
                    has_response.store(watch.silent_for() < elapsed, Ordering::Relaxed);
                    Poll::Pending
                })
                .await
            });
            let mut computing = pin!(computing);
            let responded = poll_fn(|cx| {
                let _ = computing.as_mut().poll(cx);
                if AtomicBool::load(&has_response, Ordering::Relaxed) { Poll::Ready(()) } else { Poll::Pending }
            });
            tokio::time::timeout(PATIENCE, responded).await.expect("a response to a ping");
        }
        Ok::<_, NamedLockError>(())
    });
    section.await.unwrap();
    conn.with_named_lock(&*name, AMPLE_TIME, async |_| Ok::<_, NamedLockError>(()))
        .await
        .expect("a healthy connection");
    assert_eq!(id(&mut conn).await, own);
}

#[tokio::test]
async fn an_invalid_name_is_refused_and_the_connection_stays_usable() {
    let mut conn = connect().await;
    let outcome = conn.with_named_lock("", AMPLE_TIME, async |_| Ok::<_, NamedLockError>(())).await;
    assert_matches!(outcome, Err(NamedLockError::InvalidName(_)));
    assert_eq!(number(&mut conn, "SELECT 3 AS number").await, 3);
    let section = conn.with_named_lock(unique_name("asked"), AMPLE_TIME, async |conn| {
        let checked = conn.still_holds("").await;
        assert_matches!(checked, Err(NamedLockError::InvalidName(_)));
        Ok::<_, NamedLockError>(())
    });
    section.await.unwrap();
}

fn panics_before_its_future<C>(_: &mut C) -> Ready<QueryResult<()>> {
    panic_on_purpose()
}

#[tokio::test]
async fn a_panic_before_the_closure_returns_its_future_releases_the_lock_and_keeps_the_session() {
    let (name, mut conn) = (unique_name("called"), connect().await);
    let before = id(&mut conn).await;
    assert!(panics(conn.with_named_lock(&*name, AMPLE_TIME, panics_before_its_future)).await);
    assert_free(&name);
    let after = conn.with_named_lock(&*name, AMPLE_TIME, async |conn| Ok::<_, NamedLockError>(id(conn).await)).await;
    assert_eq!(after.unwrap(), before);
}

/// With `max_error_count = 0`, the crate can't read error numbers. diesel-async recognises MariaDB's error for a
/// deadlock, but not MySQL's.
#[tokio::test]
async fn a_deadlock_is_recognised_on_mariadb_with_max_error_count_zero() {
    let (a, b) = (unique_name("no_errors_a"), unique_name("no_errors_b"));
    let both_hold = Barrier::new(2);
    let lock_both = async |first: &str, second: &str| {
        let mut conn = connect().await;
        conn.batch_execute("SET max_error_count = 0").await.unwrap();
        conn.with_named_lock(first, AMPLE_TIME, async |conn| {
            both_hold.wait().await;
            conn.with_named_lock(second, AMPLE_TIME, async |_| Ok::<_, NamedLockError>(())).await
        })
        .await
    };
    let (one, other) = tokio::join!(lock_both(&a, &b), lock_both(&b, &a));
    // If both sessions begin to wait at the same moment, the server may report a deadlock to both.
    assert!(one.is_err() || other.is_err());
    for error in [one, other].into_iter().filter_map(Result::err) {
        match error {
            NamedLockError::Deadlock { .. } => {}
            NamedLockError::Interrupted { .. } if is_mysql() => {}
            other => panic!("{other:?}"),
        }
    }
}
