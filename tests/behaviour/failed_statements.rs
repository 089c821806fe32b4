//! After a closure has returned the error of a cached statement, the next section can execute that statement.

use std::thread;

use diesel::{
    connection::{CacheSize, SimpleConnection},
    prelude::*,
    r2d2::{Pool, PooledConnection},
    result::{DatabaseErrorKind::SerializationFailure, Error::DatabaseError},
};
use diesel_named_lock::{LockName, NamedLock, NamedLockExt, permits::Permits, pool::NamedLockPool};
use testkit::{
    backend::DbConnection,
    database::{Database, database},
    failing::*,
    round_trips::round_trips_of,
    world::*,
};

type Query = fn(&mut PooledConnection<Manager>) -> QueryResult<f64>;
type Form = fn(&NamedLock, &Pool<Manager>, Query) -> QueryResult<f64>;

fn lock() -> NamedLock {
    NamedLock::new(fresh("failed")).unwrap().timeout(PATIENCE)
}

#[test]
fn every_form_that_sees_the_error_clears_the_statement_cache() {
    let forms: [Form; 9] = [
        |lock, pool, query| lock.run(&mut pool.get().unwrap(), query),
        |lock, pool, query| lock.try_run(&mut pool.get().unwrap(), query).map(Option::unwrap),
        |lock, pool, query| lock.run_transaction(&mut pool.get().unwrap(), query),
        |lock, pool, query| lock.clone().prepared_transaction().run_transaction(&mut pool.get().unwrap(), query),
        |lock, pool, query| lock.run_within(&mut [pool.get().unwrap()], |all| &mut all[0], |all| query(&mut all[0])),
        |lock, pool, query| Permits::new(&lock.names()[0], 2)?.permit().run(&mut pool.get().unwrap(), query),
        |lock, pool, query| NamedLockPool::new(pool.clone()).run(lock, query),
        |lock, pool, query| NamedLockPool::new(pool.clone()).try_run(lock, query).map(Option::unwrap),
        |lock, pool, query| NamedLockPool::new(pool.clone()).run_transaction(lock, query),
    ];
    assert_no_hang(move || {
        let (lock, pool) = (lock(), pool_of_one());
        let session = id(&mut pool.get().unwrap());
        for form in forms {
            assert!(matches!(form(&lock, &pool, failing_query), Err(DatabaseError(..))));
            assert_eq!(form(&lock, &pool, same_query), Ok(1.0));
        }
        assert_eq!(id(&mut pool.get().unwrap()), session);
    });
}

#[test]
fn a_failed_transaction_of_a_guard_can_be_retried() {
    assert_no_hang(|| {
        let mut guard = lock().acquire(connect()).unwrap();
        assert!(guard.transaction(failing_query).is_err());
        assert_eq!(guard.transaction(same_query), Ok(1.0));
        let mut guard = NamedLockPool::new(pool_of_one()).acquire(&lock()).unwrap();
        assert!(guard.transaction(failing_query).is_err());
        assert_eq!(guard.transaction(same_query), Ok(1.0));
    });
}

#[test]
fn the_cache_is_cleared_before_a_hand_off() {
    assert_no_hang(|| {
        let builder = || NamedLockPool::builder(pool_of_one()).max_hand_off_time(PATIENCE);
        for locks in [builder().build(), builder().group_confirmation().build()] {
            let lock = lock();
            thread::scope(|scope| {
                let failed = locks.run(&lock, |conn| {
                    scope.spawn(|| assert_eq!(locks.run(&lock, same_query), Ok(1.0)));
                    wait_until("the next thread to queue", || locks.total_waiting() == 1);
                    failing_query(conn)
                });
                assert!(failed.is_err());
            });
        }
    });
}

/// `round_trips_of` counts executions and prepares. Each is a round trip.
#[test]
fn an_error_costs_three_round_trips_and_the_cached_statements() {
    let (mut conn, lock) = (connect(), lock());
    let succeed = |conn: &mut DbConnection| lock.run(conn, |_| QueryResult::Ok(())).unwrap();
    let fail = |conn: &mut DbConnection| assert!(lock.run(conn, |_| Err::<(), _>(diesel::NotFound)).is_err());
    let uncached = round_trips_of(&mut conn, succeed);
    assert_eq!(round_trips_of(&mut conn, |conn| drop(lock.section(conn, |_| Err::<(), ()>(())))), (2, 0));
    assert_eq!(round_trips_of(&mut conn, fail), (4, 1));
    assert_eq!(round_trips_of(&mut conn, succeed), uncached);
    assert_eq!(round_trips_of(&mut conn, succeed), (2, 0));

    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
    fail(&mut conn);
    succeed(&mut conn);
    assert_eq!(round_trips_of(&mut conn, succeed), uncached, "a cache that is off stays off");
}

diesel::table! { members { id -> Integer, email -> Text, visits -> Integer } }

fn lock_member(conn: &mut DbConnection, email: &str) -> QueryResult<Vec<i32>> {
    members::table.filter(members::email.eq(email)).select(members::id).for_update().load(conn)
}

#[test]
fn a_service_on_a_default_pool_survives_200_deadlocks_and_timeouts_on_rows() {
    assert_no_hang(|| {
        let database = database();
        let rows = Vec::from_iter((0..200).map(|id| format!("({id}, '{id}@example.org', 0)"))).join(", ");
        let table = "CREATE TABLE members (id INT PRIMARY KEY, email VARCHAR(50), visits INT, KEY (email))";
        database.connect().batch_execute(&format!("{table}; INSERT INTO members VALUES {rows}")).unwrap();
        let pool = Pool::new(Manager::new(&database.url)).unwrap();
        thread::scope(|scope| {
            for client in 0..10 {
                let (database, pool) = (&database, &pool);
                scope.spawn(move || provoke_20_conflicts(database, pool, 20 * client));
            }
        });
    });
}

/// Each client has a name of its own, and the 20 members from the id `first` on.
fn provoke_20_conflicts(database: &Database, pool: &Pool<Manager>, first: i32) {
    let (name, mut rival) = (LockName::new(fresh("members")).unwrap(), database.connect());
    let [ours, theirs] = [first, first + 1].map(|id| format!("{id}@example.org"));
    for is_deadlock in [true, false].repeat(10) {
        // The server rolls back the transaction that has changed fewer rows.
        rival.batch_execute("BEGIN").unwrap();
        for id in first + 2..first + 12 {
            rival.batch_execute(&format!("UPDATE members SET visits = visits + 1 WHERE id = {id}")).unwrap();
        }
        lock_member(&mut rival, &theirs).unwrap();
        let failed = thread::scope(|scope| {
            pool.get().unwrap().with_named_lock_transaction(&name, SOON, |conn| {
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
        let next = pool.get().unwrap().with_named_lock(&name, SOON, |conn| lock_member(conn, &theirs));
        assert_eq!(next, Ok(vec![first + 1]));
    }
}
