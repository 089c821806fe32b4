//! Tests each way in which a section can end. Afterwards, the lock must be free, and the connection must be either
//! usable or discarded.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
};

use diesel::{
    connection::{AnsiTransactionManager, TransactionManager},
    prelude::*,
    result::Error,
    sql_query,
};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};

use testkit::common::*;

type Outcome<T> = Result<T, NamedLockError>;

#[test]
fn the_closure_runs_while_its_session_holds_the_lock() {
    let (pool, name) = (pool_of_one(), unique_name("held"));
    let mut conn = pool.get().unwrap();
    let id = id(&mut conn);
    let holder_inside: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |_| Ok(holder(&name)));
    assert_eq!(holder_inside.unwrap(), Some(id));
}

#[test]
fn lock_is_free_after_ok() {
    let (pool, name) = (pool_of_one(), unique_name("ok"));
    let mut conn = pool.get().unwrap();
    let value: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |_| Ok(7));
    assert_eq!(value.unwrap(), 7);
    assert_free(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn lock_is_free_after_the_closure_fails_and_its_error_is_returned() {
    let (pool, name) = (pool_of_one(), unique_name("err"));
    let mut conn = pool.get().unwrap();
    let outcome: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        sql_query("SELECT nonsense FROM nowhere").execute(conn)?;
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::Database(Error::DatabaseError(..))));
    assert_free(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn lock_is_free_after_an_early_return_from_the_closure() {
    let (pool, name) = (pool_of_one(), unique_name("early"));
    let mut conn = pool.get().unwrap();
    let outcome: Outcome<u32> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        if id(conn) > 0 {
            return Ok(1);
        }
        Ok(2)
    });
    assert_eq!(outcome.unwrap(), 1);
    assert_free(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn lock_is_free_after_a_panic_in_the_closure() {
    let (pool, name) = (pool_of_one(), unique_name("panic"));
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let mut conn = pool.get().unwrap();
        let _: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |_| panic_on_purpose());
    }));
    assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"on purpose"), "the panic is resumed unchanged");
    assert_free(&name);
    assert_healthy(&pool, &name);
}

#[test]
fn lock_is_free_after_a_panic_that_is_caught_before_the_check_in() {
    let (pool, name) = (pool_of_one(), unique_name("caught"));
    let mut conn = pool.get().unwrap();
    let before = id(&mut conn);
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let _: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |_| panic_on_purpose());
    }));
    assert!(unwound.is_err());
    assert_free(&name);
    assert_eq!(id(&mut conn), before, "the connection is as good as it was");
    let again: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |_| Ok(()));
    again.unwrap();
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn a_panic_in_a_transaction_rolls_back_before_the_release() {
    let (pool, name, table) = (pool_of_one(), unique_name("panic_tx"), unique_name("t"));
    let mut conn = pool.get().unwrap();
    sql_query(format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).execute(&mut conn).unwrap();
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let _: Outcome<()> = conn.with_named_lock_transaction(&name, AMPLE_TIME, |conn| {
            sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(conn)?;
            panic_on_purpose()
        });
    }));
    assert!(unwound.is_err());
    assert_free(&name);
    assert_eq!(number(&mut conn, &format!("SELECT COUNT(*) AS number FROM {table}")), Some(0));
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn a_section_of_another_name_may_be_nested() {
    let (pool, outer, inner) = (pool_of_one(), unique_name("outer"), unique_name("inner"));
    let mut conn = pool.get().unwrap();
    let outcome: Outcome<_> = conn.with_named_lock(&outer, AMPLE_TIME, |conn| {
        conn.with_named_lock(&inner, AMPLE_TIME, |conn| {
            assert_eq!(holder(&outer), Some(id(conn)));
            assert_eq!(holder(&inner), Some(id(conn)));
            Ok::<_, NamedLockError>(())
        })?;
        assert_free(&inner);
        assert_eq!(holder(&outer), Some(id(conn)), "the inner release leaves the outer lock alone");
        Ok(())
    });
    outcome.unwrap();
    assert_free(&outer);
    drop(conn);
    assert_healthy(&pool, &outer);
}

#[test]
fn a_panic_in_a_nested_section_frees_both_locks() {
    let (pool, outer, inner) = (pool_of_one(), unique_name("outer"), unique_name("inner"));
    let mut conn = pool.get().unwrap();
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let _: Outcome<()> = conn.with_named_lock(&outer, AMPLE_TIME, |conn| {
            conn.with_named_lock(&inner, AMPLE_TIME, |_| -> Outcome<()> { panic_on_purpose() })
        });
    }));
    assert!(unwound.is_err());
    assert_free(&outer);
    assert_free(&inner);
    drop(conn);
    assert_healthy(&pool, &outer);
}

#[test]
fn re_entry_is_refused_and_the_outer_section_continues() {
    let (pool, name) = (pool_of_one(), unique_name("reentry"));
    let mut conn = pool.get().unwrap();
    let outer: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        let own_id = id(conn);
        let inner: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |_| unreachable!("refused"));
        match inner {
            Err(NamedLockError::AlreadyHeld { connection_id, .. }) => assert_eq!(connection_id, Some(own_id.into())),
            other => panic!("{other:?}"),
        }
        assert_eq!(holder(&name), Some(own_id));
        Ok(())
    });
    outer.unwrap();
    assert_free(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn try_reports_re_entry_as_already_held_instead_of_busy() {
    let (mut conn, name) = (connect(), unique_name("try_reentry"));
    let outer: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        let inner: Outcome<Option<()>> = conn.try_with_named_lock(&name, |_| unreachable!("refused"));
        assert_matches!(inner, Err(NamedLockError::AlreadyHeld { .. }));
        Ok(())
    });
    outer.unwrap();
}

#[test]
fn re_entry_that_is_allowed_keeps_the_lock_until_the_outer_section_ends() {
    let (pool, name) = (pool_of_one(), unique_name("reentrant"));
    let lock = NamedLock::new(&name).unwrap().reentrant();
    let mut conn = pool.get().unwrap();
    let outcome: Outcome<_> = lock.run(&mut conn, |conn| {
        let value = lock.run(conn, |conn| lock.run(conn, |_| Ok::<_, NamedLockError>(3)))?;
        assert_eq!(holder(&name), Some(id(conn)), "still held after the inner sections");
        Ok(value)
    });
    assert_eq!(outcome.unwrap(), 3);
    assert_free(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn a_panic_in_a_re_entrant_section_frees_the_lock() {
    let (pool, name) = (pool_of_one(), unique_name("reentrant_panic"));
    let lock = NamedLock::new(&name).unwrap().reentrant();
    let mut conn = pool.get().unwrap();
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let _: Outcome<()> = lock.run(&mut conn, |conn| lock.run(conn, |_| -> Outcome<()> { panic_on_purpose() }));
    }));
    assert!(unwound.is_err());
    assert_free(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn an_inner_re_entrant_section_returns_lost_if_its_closure_releases_the_lock() {
    let (mut conn, name) = (connect(), unique_name("reentrant_lost"));
    let lock = NamedLock::new(&name).unwrap().reentrant();
    let outer: Outcome<_> = lock.run(&mut conn, |conn| {
        let inner: Outcome<_> = lock.run(conn, |conn| Ok(release_lock(conn, &name)));
        assert_matches!(inner, Err(NamedLockError::Lost { .. }));
        Ok(())
    });
    assert_matches!(outer, Err(NamedLockError::Lost { .. }));
}

#[test]
fn a_lock_already_held_through_raw_sql_is_refused_and_stays_held_once() {
    let (mut conn, name) = (connect(), unique_name("by_hand"));
    assert_eq!(get_lock(&mut conn, &name, 0), Some(1));
    let outcome: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |_| unreachable!("refused"));
    assert_matches!(outcome, Err(NamedLockError::AlreadyHeld { .. }));
    assert_eq!(holder(&name), Some(id(&mut conn)));
    assert_eq!(release_lock(&mut conn, &name), Some(1));
    assert_free(&name);
}

#[test]
fn a_lock_that_the_closure_acquired_again_with_raw_sql_is_fully_released() {
    let (pool, name) = (pool_of_one(), unique_name("counted"));
    let mut conn = pool.get().unwrap();
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        Ok((get_lock(conn, &name, 0), get_lock(conn, &name, 0), get_lock(conn, &name, 0)))
    });
    assert_eq!(outcome.unwrap(), (Some(1), Some(1), Some(1)));
    assert_free(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn a_section_is_refused_inside_a_transaction_and_the_transaction_continues() {
    let (mut conn, name) = (connect(), unique_name("open_tx"));
    let outcome: Outcome<_> = conn.transaction(|conn| {
        let inner: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |_| unreachable!("refused"));
        assert_matches!(inner, Err(NamedLockError::OpenTransaction { depth: 1, .. }));
        conn.transaction(|conn| {
            let inner: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |_| unreachable!("refused"));
            assert_matches!(inner, Err(NamedLockError::OpenTransaction { depth: 2, .. }));
            Ok::<_, NamedLockError>(())
        })?;
        Ok(id(conn))
    });
    outcome.unwrap();
    assert_free(&name);
}

#[test]
fn diesels_test_transaction_does_not_count_as_an_open_transaction() {
    let (mut conn, name) = (connect(), unique_name("test_tx"));
    conn.begin_test_transaction().unwrap();
    let outcome: Outcome<_> = conn.with_named_lock_transaction(&name, AMPLE_TIME, |conn| Ok(id(conn)));
    outcome.unwrap();
    assert_free(&name);
    let left_open: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| Ok(begin(conn)?));
    assert_matches!(left_open, Err(NamedLockError::TransactionLeftOpen { depth: Some(1), .. }));
    let refused: Outcome<()> =
        conn.transaction(|conn| conn.with_named_lock(&name, AMPLE_TIME, |_| unreachable!("refused")));
    assert_matches!(refused, Err(NamedLockError::OpenTransaction { depth: 1, .. }));
}

#[test]
fn a_transaction_put_in_place_of_the_test_transaction_is_rolled_back_before_the_release() {
    let (mut conn, name) = (connect(), unique_name("test_tx_replaced"));
    conn.begin_test_transaction().unwrap();
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        AnsiTransactionManager::rollback_transaction(conn)?;
        Ok(begin(conn)?)
    });
    assert_matches!(outcome, Err(NamedLockError::TransactionLeftOpen { depth: Some(1), .. }));
    assert_free(&name);
}

#[test]
fn a_transaction_left_open_is_rolled_back_before_the_release() {
    let (pool, name, table) = (pool_of_one(), unique_name("left_open"), unique_name("t"));
    let mut conn = pool.get().unwrap();
    let before = id(&mut conn);
    sql_query(format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).execute(&mut conn).unwrap();
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        begin(conn)?;
        sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(conn)?;
        begin(conn)?;
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::TransactionLeftOpen { depth: Some(2), .. }));
    assert_free(&name);
    assert_eq!(number(&mut conn, &format!("SELECT COUNT(*) AS number FROM {table}")), Some(0));
    drop(conn);
    assert_healthy(&pool, &name);
    assert_eq!(id(&mut pool.get().unwrap()), before, "the connection is as good as it was");
}

#[test]
fn a_failing_closures_open_transaction_is_rolled_back_and_its_error_is_returned() {
    let (mut conn, name) = (connect(), unique_name("left_open_err"));
    let outcome: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        begin(conn)?;
        Err(Error::NotFound.into())
    });
    assert_matches!(outcome, Err(NamedLockError::Database(Error::NotFound)));
    conn.transaction(|conn| sql_query("SELECT 1").execute(conn)).unwrap();
    assert_free(&name);
}
