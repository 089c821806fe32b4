//! Tests that a section can execute a cached statement that has failed earlier.
//!
//! The crate clears the statement cache after a failure, because the client library may otherwise hang or repeat the
//! old error. Clearing takes extra round trips, so the crate must keep the cache if the closure returns an error but no
//! statement has failed. The exception is a connection with the application's own `Instrumentation` hook. On such a
//! connection, every error clears the cache.

use std::{
    assert_matches,
    cell::Cell,
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
    time::Duration,
};

use diesel::{
    connection::{CacheSize, InstrumentationEvent, LoadConnection, SimpleConnection, set_default_instrumentation},
    prelude::*,
    query_builder::{AstPass, Query as TypedQuery, QueryFragment, QueryId},
    r2d2::{Pool, PooledConnection},
    result::{
        DatabaseErrorKind::{SerializationFailure, UniqueViolation},
        Error::{DatabaseError, NotFound},
    },
    sql_types::Integer,
};
use diesel_named_lock::{LockName, NamedLock, NamedLockError, NamedLockExt, permits::Permits, pool::NamedLockPool};
use testkit::{
    backend::{Db, DbConnection},
    common::*,
    database::{Database, database},
    failing::*,
    round_trips::{round_trips_of, statement_counts, warm_up},
};

type Pooled = PooledConnection<Manager>;
type Query = fn(&mut Pooled) -> QueryResult<f64>;
pub type Method = fn(&NamedLock, &Pool<Manager>, Query) -> QueryResult<f64>;

/// The ways to run a section that let the crate see whether the closure returned `Err`.
pub const FALLIBLE_METHODS: [Method; 11] = [
    |lock, pool, query| lock.run(&mut pool.get().unwrap(), query),
    |lock, pool, query| lock.try_run(&mut pool.get().unwrap(), query).map(Option::unwrap),
    |lock, pool, query| lock.run_transaction(&mut pool.get().unwrap(), query),
    |lock, pool, query| lock.clone().prepared_transaction().run_transaction(&mut pool.get().unwrap(), query),
    |lock, pool, query| lock.run_within(&mut [pool.get().unwrap()], |all| &mut all[0], |all| query(&mut all[0])),
    |lock, pool, query| lock.acquire(pool.get().unwrap()).unwrap().transaction(query),
    |lock, pool, query| Permits::new(&lock.names()[0], 2)?.permit().run(&mut pool.get().unwrap(), query),
    |lock, pool, query| NamedLockPool::new(pool.clone()).run(lock, query),
    |lock, pool, query| NamedLockPool::new(pool.clone()).try_run(lock, query).map(Option::unwrap),
    |lock, pool, query| NamedLockPool::new(pool.clone()).run_transaction(lock, query),
    |lock, pool, query| NamedLockPool::new(pool.clone()).acquire(lock)?.transaction(query),
];

/// The ways to run a section that hide the query's result from the crate.
pub const OTHER_METHODS: [Method; 4] = [
    |lock, pool, query| lock.section(&mut pool.get().unwrap(), query)?.value,
    |lock, pool, query| query(&mut lock.acquire(pool.get().unwrap()).unwrap()),
    |lock, pool, query| NamedLockPool::new(pool.clone()).section(lock, query)?.value,
    |lock, pool, query| query(&mut *NamedLockPool::new(pool.clone()).acquire(lock)?),
];

pub fn lock() -> NamedLock {
    NamedLock::new(unique_name("failed")).unwrap().timeout(PATIENCE)
}

fn handle_failure(conn: &mut Pooled) -> QueryResult<f64> {
    assert!(failing_query(conn).is_err());
    Ok(0.0)
}

fn fail_without_sql_error(conn: &mut Pooled) -> QueryResult<f64> {
    succeeding_query(conn).and(Err(NotFound))
}

/// Runs the query `fail` in a section, once with each of the `methods`, and checks the result with `is_expected`. After
/// each section, asserts that the same session can execute the failed statement again.
fn assert_cache_is_cleared(methods: &'static [Method], fail: Query, is_expected: fn(QueryResult<f64>) -> bool) {
    assert_no_round_hangs(move |progress| {
        let (lock, pool) = (lock(), pool_of_one());
        let session = id(&mut pool.get().unwrap());
        for method in methods {
            progress.report();
            assert!(is_expected(method(&lock, &pool, fail)));
            assert_eq!(succeeding_query(&mut pool.get().unwrap()), Ok(1.0));
            assert_eq!(method(&lock, &pool, succeeding_query), Ok(1.0));
        }
        assert_eq!(id(&mut pool.get().unwrap()), session);
    });
}

#[test]
fn every_method_that_sees_the_closures_error_clears_the_statement_cache() {
    assert_cache_is_cleared(&FALLIBLE_METHODS, failing_query, |result| matches!(result, Err(DatabaseError(..))));
}

#[test]
fn section_and_guards_clear_the_statement_cache() {
    assert_cache_is_cleared(&OTHER_METHODS, failing_query, |result| matches!(result, Err(DatabaseError(..))));
}

#[test]
fn a_failure_that_the_closure_handles_clears_the_statement_cache() {
    assert_cache_is_cleared(&FALLIBLE_METHODS, handle_failure, |result| result.is_ok());
}

#[test]
fn the_next_section_clears_the_cache_after_a_failure_and_a_caught_panic() {
    assert_no_hang(|| {
        let (mut conn, lock) = (connect(), lock());
        let panics =
            || lock.run(&mut conn, |conn| failing_query(conn).map_err(|_| -> NamedLockError { panic_on_purpose() }));
        assert!(catch_unwind(AssertUnwindSafe(panics)).is_err());
        assert_eq!(lock.run(&mut conn, succeeding_query), Ok(1.0));
    });
}

#[test]
fn the_next_section_clears_the_cache_after_a_failure_between_two_sections() {
    assert_no_round_hangs(|progress| {
        let (lock, pool) = (lock(), pool_of_one());
        assert_eq!(lock.run(&mut pool.get().unwrap(), succeeding_query), Ok(1.0));
        for method in FALLIBLE_METHODS.iter().chain(&OTHER_METHODS) {
            progress.report();
            assert!(failing_query(&mut pool.get().unwrap()).is_err());
            assert_eq!(method(&lock, &pool, succeeding_query), Ok(1.0));
        }
    });
}

/// On MySQL, a fractional timeout makes one of the crate's own statements fail. That failure must not make the crate
/// forget the closure's earlier failed statement.
#[test]
fn a_timeout_of_an_inner_section_leaves_no_failed_statement_in_the_cache() {
    assert_no_hang(|| {
        let (mut conn, busy) = (connect(), unique_name("busy"));
        let _elsewhere = hold_elsewhere(&busy);
        let section = lock().section(&mut conn, |conn| {
            assert!(failing_query(conn).is_err());
            conn.with_named_lock(&busy, Duration::from_millis(200), |_| Ok::<_, NamedLockError>(()))
        });
        assert_matches!(section.unwrap().value, Err(NamedLockError::Timeout { .. }));
        assert_eq!(succeeding_query(&mut conn), Ok(1.0));
    });
}

fn retry(conn: &mut DbConnection) -> QueryResult<f64> {
    failing_query(conn).or_else(|_| succeeding_query(conn))
}

#[test]
fn an_idle_limit_ends_the_hang_of_a_retry_inside_the_closure() {
    assert_no_hang(|| {
        let lock = lock().idle_limit(Duration::from_secs(1));
        // The result depends on the client library. With libmariadb, the retry hangs and then fails. With
        // libmysqlclient, it doesn't hang at all.
        let _ = lock.run(&mut connect(), retry);
        assert_free_soon(lock.names()[0].as_str());
    });
}

#[test]
fn without_a_statement_cache_a_closure_can_retry() {
    assert_no_hang(|| {
        let mut conn = connect();
        conn.set_prepared_statement_cache_size(CacheSize::Disabled);
        assert_eq!(lock().run(&mut conn, retry), Ok(1.0));
    });
}

diesel::table! { orders { id -> Integer } }

/// Inserts the ids 1, 1, 2 and 3, each in a section that handles a duplicate key.
fn assert_only_the_duplicate_is_refused(insert: fn(&mut DbConnection, i32) -> QueryResult<usize>) {
    assert_no_round_hangs(move |progress| {
        let (database, lock) = (database(), lock());
        let mut conn = database.connect();
        conn.batch_execute("CREATE TABLE orders (id INT PRIMARY KEY)").unwrap();
        let inserted = [1, 1, 2, 3].map(|id| {
            progress.report();
            lock.run(&mut conn, |conn| match insert(conn, id) {
                Err(DatabaseError(UniqueViolation, _)) => Ok(0),
                inserted => inserted,
            })
        });
        assert_eq!(inserted, [Ok(1), Ok(0), Ok(1), Ok(1)]);
        assert_eq!(orders::table.select(orders::id).order(orders::id).load(&mut conn), Ok(vec![1, 2, 3]));
    });
}

/// If the failed statement stayed in the cache, libmysqlclient would repeat its error for each later id. To test
/// with that library, use `tests/run --bundled`.
#[test]
fn a_handled_duplicate_key_does_not_fail_later_inserts() {
    assert_only_the_duplicate_is_refused(|conn, id| {
        diesel::insert_into(orders::table).values(orders::id.eq(id)).execute(conn)
    });
}

/// A hand-written `INSERT … RETURNING`, because Diesel supports `RETURNING` only with its `Mariadb` backend.
#[derive(QueryId)]
struct InsertReturning(i32);

impl TypedQuery for InsertReturning {
    type SqlType = Integer;
}

impl QueryFragment<Db> for InsertReturning {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, Db>) -> QueryResult<()> {
        out.push_sql("INSERT INTO orders VALUES (");
        out.push_bind_param::<Integer, _>(&self.0)?;
        out.push_sql(") RETURNING id");
        Ok(())
    }
}

#[test]
fn a_handled_duplicate_key_does_not_hang_later_inserts_that_return_rows() {
    if is_mysql() {
        return skip("MariaDB, for INSERT … RETURNING");
    }
    assert_only_the_duplicate_is_refused(|conn, id| conn.load(InsertReturning(id)).map(Iterator::count));
}

#[test]
fn a_failed_transaction_of_a_guard_can_be_retried() {
    assert_no_hang(|| {
        let mut guard = lock().acquire(connect()).unwrap();
        assert!(guard.transaction(failing_query).is_err());
        assert_eq!(guard.transaction(succeeding_query), Ok(1.0));
        let mut guard = NamedLockPool::new(pool_of_one()).acquire(&lock()).unwrap();
        assert!(guard.transaction(failing_query).is_err());
        assert_eq!(guard.transaction(succeeding_query), Ok(1.0));
    });
}

#[test]
fn a_query_that_failed_on_a_guard_can_be_retried_in_its_transaction() {
    assert_no_hang(|| {
        let mut guard = lock().acquire(connect()).unwrap();
        assert!(failing_query(&mut *guard).is_err());
        assert_eq!(guard.transaction(succeeding_query), Ok(1.0));
    });
}

#[test]
fn a_query_that_failed_on_a_pooled_guard_can_be_retried_in_its_transaction() {
    assert_no_hang(|| {
        let mut guard = NamedLockPool::new(pool_of_one()).acquire(&lock()).unwrap();
        assert!(failing_query(&mut *guard).is_err());
        assert_eq!(guard.transaction(succeeding_query), Ok(1.0));
    });
}

#[test]
fn set_transaction_applies_to_a_guards_transaction_that_clears_the_cache() {
    let database = database();
    let mut guard = lock().acquire(database.connect()).unwrap();
    guard.batch_execute("CREATE TABLE orders (id INT)").unwrap();
    let insert = |conn: &mut DbConnection| conn.batch_execute("INSERT INTO orders VALUES (1)");
    assert!(failing_query(&mut *guard).is_err());
    guard.batch_execute("SET TRANSACTION READ ONLY").unwrap();
    let refused = guard.transaction(insert).unwrap_err();
    assert!(refused.to_string().contains("READ ONLY"), "{refused}");
    assert_eq!(guard.transaction(insert), Ok(()));
}

#[test]
fn without_a_failure_a_guards_transaction_sends_no_more_than_diesels() {
    let (lock, pool) = (lock().wait_forever(), pool_of_one());
    let guard = || lock.acquire(pool.get().unwrap()).unwrap();
    let ours = || assert_eq!(guard().transaction(succeeding_query), Ok(1.0));
    let diesels = || assert_eq!(Connection::transaction(&mut *guard(), succeeding_query), Ok(1.0));
    warm_up(diesels);
    assert_eq!(round_trips_on(&pool, ours), round_trips_on(&pool, diesels));
}

/// Runs each query in its own section of a `NamedLockPool`. Each section hands the lock and the connection to the next
/// section. Returns the results, and the number of statements that the session has prepared.
fn hand_off_between(is_grouped: bool, queries: &[Query]) -> (Vec<QueryResult<f64>>, i64) {
    let builder = NamedLockPool::builder(pool_of_one()).max_hand_off_time(NEVER);
    let (locks, lock) = (if is_grouped { builder.group_confirmation() } else { builder }.build(), lock());
    let results = thread::scope(|scope| {
        let (locks, lock) = (&locks, &lock);
        let queue = |(index, &query): (usize, &Query)| {
            let section = scope.spawn(move || locks.run(lock, query));
            wait_until("the thread to queue", || locks.total_waiting() == index + 1);
            section
        };
        let sections = locks.run(lock, |_| QueryResult::Ok(Vec::from_iter(queries.iter().enumerate().map(queue))));
        sections.unwrap().into_iter().map(|section| section.join().unwrap()).collect()
    });
    (results, statement_counts(&mut locks.pool().get().unwrap()).1)
}

#[test]
fn the_cache_is_cleared_before_a_hand_off() {
    assert_no_round_hangs(|progress| {
        for is_grouped in [false, true] {
            progress.report();
            let (results, _) =
                hand_off_between(is_grouped, &[failing_query, succeeding_query, handle_failure, succeeding_query]);
            assert_matches!(results[..], [Err(DatabaseError(..)), Ok(1.0), Ok(0.0), Ok(1.0)]);
        }
    });
}

#[test]
fn an_error_without_a_failed_statement_keeps_the_cache_at_a_hand_off() {
    let (results, prepared) = hand_off_between(false, &[fail_without_sql_error, succeeding_query]);
    assert_eq!(results, [Err(NotFound), Ok(1.0)]);
    assert_eq!(prepared, hand_off_between(false, &[succeeding_query, succeeding_query]).1);
}

/// Returns how many statements are executed during `work`, and how many are prepared. Both numbers include the
/// statements that read the counters. `pool` must have only one connection.
fn round_trips_on(pool: &Pool<Manager>, work: impl FnOnce()) -> (i64, i64) {
    let counts = || statement_counts(&mut pool.get().unwrap());
    let before = counts();
    work();
    let after = counts();
    (after.0 - before.0, after.1 - before.1)
}

#[test]
fn an_error_without_a_failed_statement_costs_no_round_trip() {
    // Wait forever, because the remainder of a finite timeout may need a different prepared statement, which would
    // change the counts.
    let (lock, pool) = (lock().wait_forever(), pool_of_one());
    for (index, method) in FALLIBLE_METHODS.iter().chain(&OTHER_METHODS).enumerate() {
        let succeed = || assert_eq!(method(&lock, &pool, succeeding_query), Ok(1.0));
        let fail = || assert_eq!(method(&lock, &pool, fail_without_sql_error), Err(NotFound));
        warm_up(succeed);
        let (executed, prepared) = round_trips_on(&pool, succeed);
        // The method at index 3 uses `prepared_transaction`, which commits in one round trip. After an error, that
        // method uses Diesel's `ROLLBACK`, which takes three round trips.
        let rollback = if index == 3 { 2 } else { 0 };
        assert_eq!(round_trips_on(&pool, fail), (executed + rollback, prepared), "method {index}");
        assert_eq!(round_trips_on(&pool, succeed), (executed, prepared), "method {index}");
    }
}

#[test]
fn a_failed_statement_adds_three_round_trips_and_clears_the_cache() {
    let (mut conn, lock) = (connect(), lock());
    let succeed = |conn: &mut DbConnection| assert_eq!(lock.run(conn, succeeding_query), Ok(1.0));
    let fail = |conn: &mut DbConnection| assert!(lock.run(conn, failing_query).is_err());
    // The first section clears the cache after its acquire, and on MySQL also tests for a transaction.
    let first = round_trips_of(&mut conn, succeed);
    let uncached = if is_mysql() { (first.0 - 4, first.1 - 1) } else { first };
    warm_up(|| succeed(&mut conn));
    assert_eq!(round_trips_of(&mut conn, fail), (3 + 2, 1));
    assert_eq!(round_trips_of(&mut conn, succeed), uncached);
    assert_eq!(round_trips_of(&mut conn, succeed), (3, 0));

    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
    fail(&mut conn);
    succeed(&mut conn);
    assert_eq!(round_trips_of(&mut conn, succeed), uncached, "a cache that is off stays off");
}

#[test]
fn a_refused_section_sends_nothing_even_after_a_failed_statement() {
    let (mut conn, lock) = (connect(), lock());
    assert_eq!(lock.run(&mut conn, succeeding_query), Ok(1.0));
    begin(&mut conn).unwrap();
    assert!(failing_query(&mut conn).is_err());
    let refuse = |conn: &mut DbConnection| {
        assert_matches!(lock.section(conn, |_| ()), Err(NamedLockError::OpenTransaction { .. }));
    };
    assert_eq!(round_trips_of(&mut conn, refuse), (0, 0));
}

thread_local! {
    static WANTS_DEFAULT_HOOK: Cell<bool> = const { Cell::new(false) };
    static SEEN_FAILURES: Cell<usize> = const { Cell::new(0) };
}

fn application_hook(event: InstrumentationEvent<'_>) {
    if let InstrumentationEvent::FinishQuery { error: Some(_), .. } = event {
        SEEN_FAILURES.set(SEEN_FAILURES.get() + 1);
    }
}

#[test]
fn an_application_hook_is_kept_and_makes_every_error_clear_the_cache() {
    // Diesel's default hook applies to the whole process. The thread-local flag ensures that the connections of other
    // tests don't get this hook.
    set_default_instrumentation(|| WANTS_DEFAULT_HOOK.get().then(|| Box::new(application_hook) as _)).unwrap();
    assert_no_round_hangs(|progress| {
        let (lock, mut before, mut after) = (lock(), connect(), connect());
        before.set_instrumentation(application_hook);
        assert_eq!(lock.run(&mut after, succeeding_query), Ok(1.0));
        after.set_instrumentation(application_hook);
        WANTS_DEFAULT_HOOK.set(true);
        for mut conn in [before, after, connect()] {
            progress.report();
            assert!(lock.run(&mut conn, failing_query).is_err());
            assert_eq!(SEEN_FAILURES.take(), 1);
            assert_eq!(lock.run(&mut conn, succeeding_query), Ok(1.0));
            let fail = |conn: &mut DbConnection| assert_eq!(lock.run(conn, |_| Err::<(), _>(NotFound)), Err(NotFound));
            // On MySQL, such a connection is also tested for a raw transaction before and after the closure. On
            // both servers, one more query shows whether the closure has switched autocommit off.
            assert_eq!(round_trips_of(&mut conn, fail), (2 + 2 + 1 + 2 * i64::from(is_mysql()), 2));
        }
    });
}

#[test]
fn with_an_application_hook_every_method_that_sees_the_error_clears_the_cache() {
    fn fail_with_application_hook(conn: &mut Pooled) -> QueryResult<f64> {
        conn.set_instrumentation(application_hook);
        failing_query(conn)
    }
    assert_cache_is_cleared(&FALLIBLE_METHODS, fail_with_application_hook, |result| {
        matches!(result, Err(DatabaseError(..)))
    });
}

diesel::table! { members { id -> Integer, email -> Text, visits -> Integer } }

fn lock_member(conn: &mut DbConnection, email: &str) -> QueryResult<Vec<i32>> {
    members::table.filter(members::email.eq(email)).select(members::id).for_update().load(conn)
}

#[test]
fn a_default_pool_stays_usable_through_200_row_deadlocks_and_row_lock_timeouts() {
    assert_no_round_hangs(|progress| {
        let database = database();
        let rows = Vec::from_iter((0..200).map(|id| format!("({id}, '{id}@example.org', 0)"))).join(", ");
        let table = "CREATE TABLE members (id INT PRIMARY KEY, email VARCHAR(50), visits INT, KEY (email))";
        database.connect().batch_execute(&format!("{table}; INSERT INTO members VALUES {rows}")).unwrap();
        let pool = Pool::new(Manager::new(&database.url)).unwrap();
        thread::scope(|scope| {
            for client in 0..10 {
                let (database, pool) = (&database, &pool);
                scope.spawn(move || provoke_20_conflicts(database, pool, 20 * client, progress));
            }
        });
    });
}

/// Provokes ten row deadlocks and ten row lock timeouts inside sections, and checks that the next section works after
/// each one. Each call uses its own lock name, and only the 20 rows of `members` whose ids start at `first`.
fn provoke_20_conflicts(database: &Database, pool: &Pool<Manager>, first: i32, progress: &Progress) {
    let (name, mut rival) = (LockName::new(unique_name("members")).unwrap(), database.connect());
    let [ours, theirs] = [first, first + 1].map(|id| format!("{id}@example.org"));
    for is_deadlock in [true, false].repeat(10) {
        progress.report();
        // In a deadlock, the server rolls back the transaction that has changed fewer rows. The rival changes ten rows,
        // so that the section is the victim.
        rival.batch_execute("BEGIN").unwrap();
        for id in first + 2..first + 12 {
            rival.batch_execute(&format!("UPDATE members SET visits = visits + 1 WHERE id = {id}")).unwrap();
        }
        lock_member(&mut rival, &theirs).unwrap();
        let failed = thread::scope(|scope| {
            pool.get().unwrap().with_named_lock_transaction(&name, AMPLE_TIME, |conn| {
                let seconds = if is_deadlock { PATIENCE.as_secs() } else { 1 };
                conn.batch_execute(&format!("SET innodb_lock_wait_timeout = {seconds}"))?;
                lock_member(conn, &ours)?;
                if is_deadlock {
                    scope.spawn(|| lock_member(&mut rival, &ours).unwrap());
                }
                lock_member(conn, &theirs)
            })
        });
        let Err(DatabaseError(kind, cause)) = failed else { panic!("{failed:?}") };
        assert!(
            if is_deadlock { matches!(kind, SerializationFailure) } else { cause.message().contains("timeout") },
            "{cause:?}"
        );
        rival.batch_execute("ROLLBACK").unwrap();
        let next = pool.get().unwrap().with_named_lock(&name, AMPLE_TIME, |conn| lock_member(conn, &theirs));
        assert_eq!(next, Ok(vec![first + 1]));
    }
}
