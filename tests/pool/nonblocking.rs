//! Tests the async `NamedLockPool`. Each test runs once on bb8 and once on deadpool.

use std::{
    assert_matches,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use diesel::{QueryResult, connection::SimpleConnection as _, result::Error, sql_query};
use diesel_async::SimpleAsyncConnection as _;
use diesel_named_lock::{
    LockName, NamedLockError,
    nonblocking::{
        NamedLock,
        pool::{ConnectionPool, HandedOffEvent, HandleLockEvent, LostEvent, NamedLockPool, TimedOutEvent, WaitedEvent},
    },
};
use testkit::{
    backend::Db,
    common::{
        AMPLE_TIME, assert_free, assert_free_soon, connect, hold_elsewhere, holder, is_alive, is_in_state,
        panic_on_purpose, server, unique_name,
    },
    nonblocking::{LONG, id, number, on_either_pool, polling::poll_at_most, until},
    unfinished::Unfinished,
};
use tokio::{
    sync::{Mutex, oneshot},
    task::JoinSet,
};

#[derive(Debug, Default)]
struct EventCounts {
    handed_off: AtomicU32,
    timed_out: AtomicU32,
    lost: AtomicU32,
    /// For each section, whether it spent any time in the queue, and whether it spent any time on a checkout.
    waited: std::sync::Mutex<Vec<[bool; 2]>>,
}

impl HandleLockEvent for EventCounts {
    fn handle_waited(&self, event: WaitedEvent<'_>) {
        self.waited.lock().unwrap().push([event.in_queue, event.in_checkout].map(|time| !time.is_zero()));
    }

    fn handle_lost(&self, _: LostEvent<'_>) {
        self.lost.fetch_add(1, Ordering::Relaxed);
    }

    fn handle_handed_off(&self, _: HandedOffEvent<'_>) {
        self.handed_off.fetch_add(1, Ordering::Relaxed);
    }

    fn handle_timed_out(&self, _: TimedOutEvent<'_>) {
        self.timed_out.fetch_add(1, Ordering::Relaxed);
    }
}

fn with_event_counts<P: ConnectionPool<Db>>(pool: P) -> (NamedLockPool<P, Db>, Arc<EventCounts>) {
    let events = Arc::new(EventCounts::default());
    let builder = NamedLockPool::builder(pool).max_hand_offs(1000).max_hand_off_time(LONG);
    (builder.event_handler(Box::new(events.clone())).build(), events)
}

on_either_pool! {
    sections_never_overlap_and_most_get_the_lock_by_hand_off => contend_from_many_tasks(2);
    a_task_that_waits_needs_no_connection => queue_on_a_pool_of_one(1);
    a_dropped_task_leaves_the_queue => drop_a_queued_task(1);
    the_next_task_gets_the_lock_of_a_dropped_section => drop_the_holder(2);
    a_statement_that_runs_when_its_section_is_dropped_is_killed => drop_during_a_statement(2);
    tasks_dropped_around_their_turn_do_not_block_the_queue => drop_many_tasks(2);
    the_timeout_covers_the_queue => time_out_in_the_queue(1);
    trying_returns_none_only_while_the_lock_is_busy => try_a_busy_and_a_free_lock(2);
    several_locks_and_transactions_run_on_the_pool => run_each_kind_of_section(1);
    a_panic_of_the_closure_releases_the_lock => panic_in_the_closure(1);
    a_raw_transaction_open_at_a_panic_is_not_committed_by_the_next_user_of_the_pool => panic_in_a_raw_transaction(1);
    after_a_panic_inside_an_xa_transaction_the_session_ends => panic_in_an_xa_transaction(1);
    a_guard_hands_off_its_lock => hand_off_between_guards(2);
    a_lost_lock_is_reported => lose_the_lock(1);
    no_lock_is_handed_off_after_max_hand_off_time => release_after_max_hand_off_time(1);
    a_section_over_two_locks_also_queues_for_the_second_lock => queue_for_the_second_lock(1);
    a_section_on_an_exhausted_pool_fails_for_lack_of_a_connection => exhaust_the_pool(1);
    a_turn_taken_after_the_deadline_returns_timeout_instead_of_no_connection => take_a_turn_after_the_deadline(2);
}

async fn contend_from_many_tasks<P: ConnectionPool<Db>>(pool: P) {
    let (name, (locks, events)) = (unique_name("alone"), with_event_counts(pool));
    let inside = Arc::new(Mutex::new(()));
    let mut tasks = JoinSet::new();
    for _ in 0..40 {
        let (name, locks, inside) = (name.clone(), locks.clone(), inside.clone());
        tasks.spawn(async move {
            for _ in 0..3 {
                let section = locks.with_named_lock(&*name, LONG, async |conn| {
                    let _alone = inside.try_lock().expect("nobody else inside");
                    assert!(holder(&name) == Some(id(conn).await));
                    Ok::<_, NamedLockError>(())
                });
                section.await.unwrap();
            }
        });
    }
    tasks.join_all().await;
    assert!(events.handed_off.load(Ordering::Relaxed) > 60, "{events:?}");
    assert_eq!(locks.total_waiting(), 0);
    assert_free(&name);
}

async fn hold<P: ConnectionPool<Db>>(locks: NamedLockPool<P, Db>, name: String) {
    let section = locks.with_named_lock(&*name, AMPLE_TIME, async |_| {
        tokio::time::sleep(LONG).await;
        Ok::<_, NamedLockError>(())
    });
    section.await.unwrap();
}

async fn run_empty_section<P: ConnectionPool<Db>>(locks: NamedLockPool<P, Db>, name: String) {
    locks.with_named_lock(&*name, LONG, async |_| Ok::<_, NamedLockError>(())).await.unwrap();
}

async fn queue_on_a_pool_of_one<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks) = (unique_name("queue"), NamedLockPool::new(pool));
    let lock_name = LockName::new(&name).unwrap();
    let holds = tokio::spawn(hold(locks.clone(), name.clone()));
    until("the lock to be held", || holder(&name).is_some()).await;
    let waits = [(); 5].map(|()| tokio::spawn(run_empty_section(locks.clone(), name.clone())));
    until("all of them to wait", || locks.waiting(&lock_name) == 5).await;
    assert_eq!(locks.pool().size(), 1);
    holds.abort();
    for waits in waits {
        waits.await.unwrap();
    }
    assert_free_soon(&name);
}

async fn drop_a_queued_task<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks) = (unique_name("leaves"), NamedLockPool::new(pool));
    let holds = tokio::spawn(hold(locks.clone(), name.clone()));
    until("the lock to be held", || holder(&name).is_some()).await;
    let [leaves, stays] = [(); 2].map(|()| tokio::spawn(run_empty_section(locks.clone(), name.clone())));
    until("both to wait", || locks.total_waiting() == 2).await;
    leaves.abort();
    until("one to be left", || locks.total_waiting() == 1).await;
    holds.abort();
    stays.await.unwrap();
    assert_free_soon(&name);
}

async fn drop_the_holder<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks) = (unique_name("followed"), NamedLockPool::new(pool));
    for _ in 0..5 {
        let holds = tokio::spawn(hold(locks.clone(), name.clone()));
        until("the lock to be held", || holder(&name).is_some()).await;
        let next = tokio::spawn(run_empty_section(locks.clone(), name.clone()));
        until("the next one to wait", || locks.total_waiting() == 1).await;
        holds.abort();
        next.await.unwrap();
    }
}

async fn drop_during_a_statement<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks) = (unique_name("killed"), NamedLockPool::new(pool));
    let sleeps = tokio::spawn({
        let (name, locks) = (name.clone(), locks.clone());
        async move {
            let section = locks.with_named_lock(&*name, AMPLE_TIME, async |conn| -> QueryResult<usize> {
                diesel_async::RunQueryDsl::execute(sql_query("SELECT SLEEP(600)"), conn).await
            });
            section.await
        }
    });
    until("it to sleep", || holder(&name).is_some_and(|id| is_in_state(id, "User sleep"))).await;
    sleeps.abort();
    // `until` times out long before the `SLEEP(600)` would end, so this wait succeeds only if the statement is killed.
    until("the lock to be free", || holder(&name).is_none()).await;
    run_empty_section(locks, name).await;
}

async fn drop_many_tasks<P: ConnectionPool<Db>>(pool: P) {
    let (name, (locks, _)) = (unique_name("called"), with_event_counts(pool));
    let mut tasks = JoinSet::new();
    for index in 0..300_u64 {
        let (name, locks) = (name.clone(), locks.clone());
        tasks.spawn(async move {
            let patience = Duration::from_micros(index % 7 * 300);
            let stays = index % 3 == 0;
            let empty_section = run_empty_section(locks, name);
            if stays {
                empty_section.await;
            } else {
                let _ = tokio::time::timeout(patience, empty_section).await;
            }
        });
    }
    tasks.join_all().await;
    assert_eq!(locks.total_waiting(), 0);
    assert_free_soon(&name);
    run_empty_section(locks, name).await;
}

async fn time_out_in_the_queue<P: ConnectionPool<Db>>(pool: P) {
    let (name, (locks, events)) = (unique_name("timeout"), with_event_counts(pool));
    let (held, holding) = oneshot::channel();
    let holds = tokio::spawn({
        let (locks, name) = (locks.clone(), name.clone());
        async move {
            let section = locks.with_named_lock(&*name, AMPLE_TIME, async |conn| {
                held.send(id(conn).await).unwrap();
                tokio::time::sleep(LONG).await;
                Ok::<_, NamedLockError>(())
            });
            section.await.unwrap();
        }
    });
    let session = holding.await.unwrap();
    let timeout = Duration::from_millis(50);
    let late = locks.with_named_lock(&*name, timeout, async |_| Ok::<_, NamedLockError>(())).await;
    match late {
        Err(NamedLockError::Timeout { waited, in_queue, holder: Some(found), .. }) => {
            assert!(waited >= timeout && in_queue >= timeout);
            assert_eq!(found.connection_id, session, "known without a connection: the pool has no other one");
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(events.timed_out.load(Ordering::Relaxed), 1);
    holds.abort();
}

async fn try_a_busy_and_a_free_lock<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks) = (unique_name("tries"), NamedLockPool::new(pool));
    let elsewhere = hold_elsewhere(&name);
    let tried = locks.try_with_named_lock(&*name, async |_| Ok::<_, NamedLockError>(())).await;
    assert_eq!(tried.unwrap(), None);
    drop(elsewhere);
    assert_free_soon(&name);
    let tried = locks.try_with_named_lock(&*name, async |_| Ok::<_, NamedLockError>(7)).await;
    assert_eq!(tried.unwrap(), Some(7));
}

async fn run_each_kind_of_section<P: ConnectionPool<Db>>(pool: P) {
    let (names, locks) = ([unique_name("b"), unique_name("a")], NamedLockPool::new(pool));
    let all = NamedLock::all_of(names.clone()).unwrap();
    let both = locks.run(&all, async |conn| {
        let id = id(conn).await;
        Ok::<_, NamedLockError>(names.iter().all(|name| holder(name) == Some(id)))
    });
    assert!(both.await.unwrap());
    let rolled_back: QueryResult<()> = locks.run_transaction(&all, async |_| Err(Error::RollbackTransaction)).await;
    assert_eq!(rolled_back, Err(Error::RollbackTransaction));
    let section = locks.section(&all, async |conn| number(conn, "SELECT 4 AS number").await).await.unwrap();
    assert!(section.value == 4 && section.error.is_none(), "{section:?}");
    let done: QueryResult<i64> = locks
        .with_named_lock_transaction(&*names[0], AMPLE_TIME, async |conn| Ok(number(conn, "SELECT 5 AS number").await))
        .await;
    assert_eq!(done, Ok(5));
    names.iter().for_each(|name| assert_free(name));
}

/// Spawns a section whose closure executes `sql` and then panics, and asserts that the task has panicked.
async fn execute_and_panic<P: ConnectionPool<Db>>(locks: NamedLockPool<P, Db>, name: String, sql: String) {
    let panics = tokio::spawn(async move {
        let work = async |conn: &mut P::Connection| -> QueryResult<()> {
            conn.batch_execute(&sql).await?;
            panic_on_purpose()
        };
        locks.with_named_lock(&*name, AMPLE_TIME, work).await
    });
    assert!(panics.await.unwrap_err().is_panic());
}

async fn panic_in_a_raw_transaction<P: ConnectionPool<Db>>(pool: P) {
    let (name, table, locks) = (unique_name("raw_panic"), unique_name("raw_panic"), NamedLockPool::new(pool));
    connect().batch_execute(&format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).unwrap();
    execute_and_panic(locks.clone(), name.clone(), format!("BEGIN; INSERT INTO {table} VALUES (1)")).await;
    assert_free(&name);
    // `FOR UPDATE` would block if the inserted row were still locked. So this also checks that the transaction has
    // ended before the pool's next checkout.
    let rows = format!("SELECT COUNT(*) AS number FROM {table} FOR UPDATE");
    assert_eq!(testkit::common::number(&mut connect(), &rows), Some(0));
    let next = async |conn: &mut P::Connection| conn.batch_execute("BEGIN; COMMIT").await;
    locks.with_named_lock(&*name, AMPLE_TIME, next).await.unwrap();
    assert_eq!(testkit::common::number(&mut connect(), &format!("SELECT COUNT(*) AS number FROM {table}")), Some(0));
}

async fn panic_in_an_xa_transaction<P: ConnectionPool<Db>>(pool: P) {
    let (name, table, locks) = (unique_name("xa_panic"), Unfinished::on(server()), NamedLockPool::new(pool));
    let session = locks.with_named_lock(&*name, AMPLE_TIME, async |conn| QueryResult::Ok(id(conn).await)).await;
    execute_and_panic(locks.clone(), name.clone(), format!("XA START '{name}'; {}", table.insert())).await;
    let session = session.unwrap();
    until("the session to be gone", || !is_alive(session)).await;
    assert_eq!(table.stored(), 0);
    run_empty_section(locks, name).await;
}

async fn panic_in_the_closure<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks) = (unique_name("panic"), NamedLockPool::new(pool));
    let panics = tokio::spawn({
        let (name, locks) = (name.clone(), locks.clone());
        async move { locks.with_named_lock(&*name, AMPLE_TIME, async |_| -> QueryResult<()> { panic_on_purpose() }).await }
    });
    assert!(panics.await.unwrap_err().is_panic());
    assert_free(&name);
    assert_eq!(locks.pool().size(), 0, "its connection is closed at once");
    run_empty_section(locks, name).await;
}

async fn hand_off_between_guards<P: ConnectionPool<Db>>(pool: P) {
    let (name, (locks, events)) = (unique_name("guard"), with_event_counts(pool));
    let lock = NamedLock::new(&*name).unwrap().timeout(LONG);
    let mut guard = locks.acquire(&lock).await.unwrap();
    let session = guard.connection_id();
    assert!(guard.still_holds().await.unwrap());
    assert_eq!(number(&mut *guard, "SELECT 6 AS number").await, 6);
    let next = tokio::spawn({
        let (locks, lock) = (locks.clone(), lock.clone());
        async move { locks.acquire(&lock).await.unwrap() }
    });
    until("the next one to wait", || locks.total_waiting() == 1).await;
    guard.release().await.unwrap();
    let next = tokio::time::timeout(AMPLE_TIME, next).await.expect("the hand-off wakes it").unwrap();
    assert_eq!(next.connection_id(), session);
    assert_eq!(events.handed_off.load(Ordering::Relaxed), 1);
    assert_matches!(events.waited.lock().unwrap()[..], [[_, true], [true, false]], "{events:?}");
    drop(next);
    assert_free_soon(&name);
    run_empty_section(locks, name).await;
}

async fn lose_the_lock<P: ConnectionPool<Db>>(pool: P) {
    let (name, (locks, events)) = (unique_name("lost"), with_event_counts(pool));
    let mut guard = locks.acquire(&NamedLock::new(&*name).unwrap()).await.unwrap();
    guard.batch_execute(&format!("DO RELEASE_LOCK('{name}')")).await.unwrap();
    guard.release().await.unwrap_err();
    assert_eq!(events.lost.load(Ordering::Relaxed), 1);
}

async fn release_after_max_hand_off_time<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks) =
        (unique_name("in_time"), NamedLockPool::builder(pool).max_hand_off_time(Duration::ZERO).build());
    let guard = locks.acquire(&NamedLock::new(&*name).unwrap()).await.unwrap();
    let mut next = pin!(run_empty_section(locks.clone(), name.clone()));
    assert!(poll_at_most(1, next.as_mut()).await.is_none(), "it is in line");
    guard.release().await.unwrap();
    assert_free(&name);
    next.await;
}

async fn queue_for_the_second_lock<P: ConnectionPool<Db>>(pool: P) {
    let (both, (locks, events)) =
        (NamedLock::all_of([unique_name("a"), unique_name("b")]).unwrap().timeout(LONG), with_event_counts(pool));
    let guard = locks.acquire(&NamedLock::new(&both.names()[1]).unwrap()).await.unwrap();
    let mut section = pin!(locks.run(&both, async |_| Ok::<_, NamedLockError>(())));
    assert!(poll_at_most(1, section.as_mut()).await.is_none());
    assert_eq!(locks.waiting(&both.names()[1]), 1);
    guard.release().await.unwrap();
    section.await.unwrap();
    assert_eq!(events.handed_off.load(Ordering::Relaxed), 0);
}

/// A timeout that the test lets expire. It is long enough for the section to enter the queue first, even on a busy
/// machine.
const EXPIRING_TIMEOUT: Duration = Duration::from_secs(5);

async fn exhaust_the_pool<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks) = (unique_name("exhausted"), NamedLockPool::new(pool));
    let taken = locks.pool().get().await.unwrap();
    let refused = locks.with_named_lock(&*name, EXPIRING_TIMEOUT, async |_| Ok::<_, NamedLockError>(())).await;
    assert_matches!(refused, Err(NamedLockError::NoConnection { .. }));
    drop(taken);
    run_empty_section(locks, name).await;
}

async fn take_a_turn_after_the_deadline<P: ConnectionPool<Db>>(pool: P) {
    let (name, locks) = (unique_name("too_late"), NamedLockPool::builder(pool).max_hand_offs(0).build());
    let guard = locks.acquire(&NamedLock::new(&*name).unwrap()).await.unwrap();
    let mut late = pin!(locks.with_named_lock(&*name, EXPIRING_TIMEOUT, async |_| Ok::<_, NamedLockError>(())));
    assert!(poll_at_most(1, late.as_mut()).await.is_none(), "it is in line");
    guard.release().await.unwrap();
    tokio::time::sleep(EXPIRING_TIMEOUT).await;
    let late = late.await;
    assert_matches!(late, Err(NamedLockError::Timeout { .. }));
    run_empty_section(locks.clone(), name.clone()).await;
}
