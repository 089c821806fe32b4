//! Tests the guides' recipes for blocking sections.

use std::{
    assert_matches,
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Duration,
};

use diesel::{QueryResult, connection::SimpleConnection, r2d2::Pool};
use diesel_named_lock::{
    NamedLock, NamedLockError, NamedLockExt,
    job::{JobError, SingletonJob},
    pool::NamedLockPool,
};
use testkit::{common::*, database::database, failing::*, round_trips::cold_round_trips_of};

use crate::copied::{
    email::lock_of_email, error_type::ShopError, name_from_read::pay, no_statement_cache, rebuild::rebuild,
    retry::run_with_retry, statement_cache::clear_statement_cache, test_transaction::test_transaction,
};

#[test]
fn a_failed_wait_is_retried_but_not_a_closure_whose_nested_section_timed_out() {
    let (outer, inner, runs) = (unique_name("outer"), unique_name("inner"), AtomicU32::new(0));
    let (outer_holder, _inner_holder) = (hold_elsewhere(&outer), hold_elsewhere(&inner));
    let (locks, lock) = (NamedLockPool::new(pool_of_one()), NamedLock::new(&outer).unwrap().timeout(PATIENCE));
    let waiter = id(&mut locks.pool().get().unwrap());
    let interrupter = thread::spawn(move || {
        wait_until_waiting(waiter);
        kill_query(waiter);
        drop(outer_holder);
    });
    let outcome = run_with_retry(&locks, &lock, |conn| {
        runs.fetch_add(1, Ordering::Relaxed);
        conn.with_named_lock(&inner, Duration::ZERO, |_| Ok(()))
    });
    interrupter.join().unwrap();
    assert_matches!(outcome, Err(NamedLockError::Timeout { name, .. }) if name == *inner);
    assert_eq!(runs.into_inner(), 1);
}

#[test]
fn the_request_after_a_failed_statement_works_with_the_retry_recipe() {
    assert_no_hang(|| {
        let (locks, lock) = (NamedLockPool::new(pool_of_one()), NamedLock::new(unique_name("retry")).unwrap());
        assert!(run_with_retry(&locks, &lock, |conn| Ok(failing_query(conn)?)).is_err());
        assert_eq!(run_with_retry(&locks, &lock, |conn| Ok(succeeding_query(conn)?)).unwrap(), 1.0);
    });
}

#[test]
fn a_closure_that_clears_the_cache_can_retry_a_failed_statement() {
    assert_no_hang(|| {
        let retried = connect().with_named_lock(unique_name("swallowed"), AMPLE_TIME, |conn| {
            failing_query(conn).or_else(|_| {
                clear_statement_cache(conn);
                succeeding_query(conn)
            })
        });
        assert_eq!(retried, Ok(1.0));
    });
}

#[test]
fn a_pool_without_a_statement_cache_can_retry_a_failed_statement_inside_and_outside_sections() {
    assert_no_hang(|| {
        let pool = no_statement_cache::pool(server().url()).unwrap();
        let retry = |conn: &mut _| failing_query(conn).or_else(|_| succeeding_query(conn));
        for mut conn in Vec::from_iter((0..pool.max_size()).map(|_| pool.get().unwrap())) {
            assert_eq!(retry(&mut conn), Ok(1.0));
            assert_eq!(conn.with_named_lock(unique_name("uncached"), AMPLE_TIME, retry), Ok(1.0));
            assert_eq!(retry(&mut conn), Ok(1.0));
        }
    });
}

#[test]
fn a_pool_without_a_statement_cache_takes_four_round_trips_for_a_section_even_after_a_reconnect() {
    let pool = no_statement_cache::pool(server().url()).unwrap();
    let check_out_all = || Vec::from_iter((0..pool.max_size()).map(|_| pool.get().unwrap()));
    for session in check_out_all().iter_mut().map(id) {
        kill(session);
        wait_until("the session to end", || !is_alive(session));
    }
    let lock = NamedLock::new(unique_name("uncached")).unwrap();
    let section = |conn: &mut _| lock.run(conn, |_| QueryResult::Ok(())).unwrap();
    for mut conn in check_out_all() {
        section(&mut conn);
        assert_eq!(cold_round_trips_of(&mut conn, |conn| (0..3).for_each(|_| section(conn))), (3 * 2, 3 * 2));
    }
}

#[test]
fn an_applications_error_type_covers_a_job_and_its_work() {
    let (database, job) = (database(), SingletonJob::new(unique_name("job")).unwrap());
    let run = |job: SingletonJob| job.run(&mut database.connect(), |conn| Ok(failing_query(conn)?));
    assert_matches!(run(job.clone()), Err(ShopError::Database(_)));
    assert_matches!(run(job.once_per(NEVER)), Err(ShopError::Job(JobError::NoLedger { .. })));
}

#[test]
fn an_applications_error_type_allows_a_retry_only_after_a_transient_error() {
    let (busy, free) = (unique_name("busy"), unique_name("free"));
    let _holder = hold_elsewhere(&busy);
    let sell =
        |name: &str| connect().with_named_lock_transaction(name, Duration::ZERO, |conn| Ok(failing_query(conn)?));
    assert_matches!(sell(&busy), Err(error @ ShopError::Lock(NamedLockError::Timeout { .. })) if error.may_retry());
    assert_matches!(sell(""), Err(error @ ShopError::Lock(NamedLockError::InvalidName { .. })) if !error.may_retry());
    assert_matches!(sell(&free), Err(error @ ShopError::Database(_)) if !error.may_retry());

    let locks = NamedLockPool::new(pool_of_one());
    let _only_connection = locks.pool().get().unwrap();
    let exhausted = locks.with_named_lock(&free, Duration::from_millis(100), |_| Ok(()));
    assert_matches!(exhausted, Err(error @ ShopError::Lock(NamedLockError::NoConnection { .. })) if error.may_retry());
}

#[test]
fn an_applications_error_type_allows_no_retry_for_a_nested_section_after_the_outer_closure_has_written() {
    let (database, inner) = (database(), unique_name("inner"));
    let _holder = hold_elsewhere(&inner);
    let nested = database.connect().with_named_lock(unique_name("outer"), AMPLE_TIME, |conn| {
        conn.batch_execute("CREATE TABLE written (id INT)")?;
        conn.with_named_lock(&inner, Duration::ZERO, |_| Ok(()))
    });
    assert_matches!(&nested, Err(error @ ShopError::Lock(NamedLockError::Timeout { .. })) if !error.may_retry());
    assert!(database.has_table("written"), "{nested:?}");
}

#[test]
fn email_addresses_that_a_column_treats_as_equal_share_a_lock_or_are_refused() {
    let database = database();
    let mut conn = database.connect();
    let table = "CREATE TABLE members (email VARCHAR(50)) CHARSET utf8mb4 COLLATE utf8mb4_general_ci";
    conn.batch_execute(&format!("{table}; INSERT INTO members VALUES ('ann@example.org')")).unwrap();
    let lock = lock_of_email("ann@example.org");
    for (email, expected) in [("Ann@Example.org", &lock), ("änn@example.org", &None), ("ann@example.org ", &None)] {
        assert_eq!(
            number(&mut conn, &format!("SELECT COUNT(*) AS number FROM members WHERE email = '{email}'")),
            Some(1)
        );
        assert_eq!(lock_of_email(email), *expected);
    }
    assert_ne!(lock_of_email("bob@example.org"), lock);
    assert!(!lock.unwrap().as_str().contains("ann"));
}

#[test]
fn tests_that_use_test_transaction_work_in_sequence_but_block_each_other_in_parallel() {
    let (database, name) = (database(), unique_name("stock"));
    database.connect().batch_execute("CREATE TABLE stock AS SELECT 5 AS amount").unwrap();
    let sell = |conn: &mut diesel::MysqlConnection, timeout| {
        conn.with_named_lock_transaction(&name, timeout, |conn| {
            conn.batch_execute("UPDATE stock SET amount = amount - 1")?;
            QueryResult::Ok(number(conn, "SELECT amount AS number FROM stock"))
        })
    };
    for _ in 0..2 {
        assert_eq!(test_transaction(&database.url, |conn| sell(conn, AMPLE_TIME)), Some(4));
    }
    thread::scope(|scope| {
        let second_section = test_transaction(&database.url, |conn| {
            sell(conn, AMPLE_TIME)?;
            scope.spawn(|| test_transaction(&database.url, |conn| sell(conn, AMPLE_TIME)));
            wait_until("the other test to hold the lock", || holder(&name).is_some());
            QueryResult::Ok(sell(conn, Duration::ZERO))
        });
        assert!(NamedLockError::from(second_section.unwrap_err()).is_timeout());
    });
}

#[test]
fn an_order_that_moves_during_the_wait_is_paid_under_the_lock_of_its_new_customer() {
    let database = database();
    let (mut payer, mut other) = (database.connect(), database.connect());
    other.batch_execute("CREATE TABLE orders AS SELECT 7 AS id, 1 AS customer, FALSE AS paid").unwrap();
    let (mut first, second, session) = (hold_elsewhere("customer:1"), hold_elsewhere("customer:2"), id(&mut payer));
    let paying = thread::spawn(move || pay(&mut payer, 7));
    wait_until_waiting(session);
    other.batch_execute("UPDATE orders SET customer = 2").unwrap();
    release_lock(&mut first.conn, "customer:1");
    assert_eq!(get_lock(&mut first.conn, "customer:1", 60), Some(1));
    wait_until_waiting(session);
    assert_eq!(number(&mut other, "SELECT paid AS number FROM orders"), Some(0));
    drop(second);
    paying.join().unwrap().unwrap();
    assert_eq!(number(&mut other, "SELECT paid AS number FROM orders"), Some(1));
}

#[test]
fn a_rebuild_keeps_its_lock_if_publishing_takes_longer_than_the_idle_limit() {
    rebuild(&mut connect()).unwrap();
}

#[test]
fn without_checkout_tests_a_lock_pool_replaces_closed_connections_and_a_plain_section_is_broken() {
    let pool = Pool::builder().max_size(1).test_on_check_out(false).build(Manager::new(server().url())).unwrap();
    let close_idle_connection = || {
        let session = id(&mut pool.get().unwrap());
        kill(session);
        wait_until("the session to end", || !is_alive(session));
    };
    let lock = NamedLock::new(unique_name("untested")).unwrap().timeout(AMPLE_TIME);
    close_idle_connection();
    assert_matches!(lock.section(&mut pool.get().unwrap(), |_| ()), Err(NamedLockError::Broken { .. }));
    close_idle_connection();
    NamedLockPool::new(pool).run(&lock, |_| Ok::<_, NamedLockError>(())).unwrap();
}

/// When a caller fails to acquire the lock, it looks up the lock's holder. The sections here are so short that the lock
/// is often free again by then. Finding no holder must not cause an error.
#[test]
fn the_no_wait_example_never_fails_under_contention() {
    let caller = || {
        let (conn, clean_up) = (&mut connect(), |_: &mut _| Ok(()));
        for _ in 0..200 {
            include!("copied/no_wait.rs");
        }
        Ok::<_, NamedLockError>(())
    };
    for caller in [caller; 4].map(thread::spawn) {
        caller.join().unwrap().unwrap();
    }
}
