//! Tests re-entrant sections that run inside the transaction of an outer section.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
};

use diesel::{connection::SimpleConnection, dsl::sql, prelude::*, result::Error, sql_types::Integer};
use diesel_named_lock::{
    NamedLock, NamedLockError,
    permits::{Permits, SharedLock},
};
use testkit::{
    backend::DbConnection,
    common::*,
    database::{Database, database},
    interrupting::InterruptingProxy,
};

type Outcome = Result<(), NamedLockError>;

fn sales_table_and_lock() -> (Database, NamedLock) {
    let database = database();
    database.connect().batch_execute("CREATE TABLE sales (n INT)").unwrap();
    (database, NamedLock::new(unique_name("sales")).unwrap().reentrant())
}

fn insert_sale(conn: &mut DbConnection, n: i32) -> Outcome {
    Ok(conn.batch_execute(&format!("INSERT INTO sales VALUES ({n})"))?)
}

fn committed(database: &Database) -> Vec<i32> {
    sql::<Integer>("SELECT n FROM sales ORDER BY n").load(&mut database.connect()).unwrap()
}

#[test]
fn inner_sections_of_each_kind_neither_commit_nor_release() {
    let ((database, one), shared) = (sales_table_and_lock(), SharedLock::new(unique_name("shared")).unwrap());
    let kinds = [
        one.clone().prepared_transaction(),
        one.clone().idle_limit(PATIENCE),
        one,
        NamedLock::all_of([unique_name("a"), unique_name("b")]).unwrap(),
        Permits::new(unique_name("permits"), 2).unwrap().permit(),
        shared.shared(),
        shared.exclusive(),
    ];
    let mut conn = database.connect();
    for lock in kinds.map(NamedLock::reentrant) {
        let outcome = lock.run_transaction(&mut conn, |conn| {
            insert_sale(conn, 1)?;
            lock.run(conn, |conn| insert_sale(conn, 2))?;
            lock.run_transaction(conn, |conn| lock.run(conn, |conn| insert_sale(conn, 3)))?;
            Ok::<_, NamedLockError>(committed(&database))
        });
        assert_eq!((outcome.unwrap(), committed(&database)), (vec![], vec![1, 2, 3]), "{lock:?}");
        conn.batch_execute("DELETE FROM sales").unwrap();
    }
}

#[test]
fn an_inner_section_rolls_back_only_its_own_savepoints() {
    let (database, lock) = sales_table_and_lock();
    let outcome = lock.run_transaction(&mut database.connect(), |conn| {
        insert_sale(conn, 1)?;
        lock.run_transaction(conn, |conn| insert_sale(conn, 2).and(Outcome::Err(Error::NotFound.into()))).unwrap_err();
        let left_open = lock.run(conn, |conn| begin(conn).map(|()| insert_sale(conn, 3))?);
        assert_matches!(left_open, Err(NamedLockError::TransactionLeftOpen { depth: Some(1), .. }));
        let panics = || lock.run_transaction(conn, |conn| insert_sale(conn, 4).map(|()| panic_on_purpose()));
        assert!(catch_unwind(AssertUnwindSafe(panics)).is_err());
        insert_sale(conn, 5)
    });
    outcome.unwrap();
    assert_eq!(committed(&database), [1, 5]);
}

#[test]
fn the_session_survives_if_an_implicit_commit_removes_an_inner_savepoint() {
    let (database, lock) = sales_table_and_lock();
    let outcome = lock.run_transaction(&mut database.connect(), |conn| {
        // With this setting, the session records no error numbers. The section must cope without them.
        conn.batch_execute("SET max_error_count = 0")?;
        // `TRUNCATE` commits implicitly, which removes all savepoints.
        let left_open =
            lock.run(conn, |conn| Outcome::Ok(begin(conn).and_then(|()| conn.batch_execute("TRUNCATE sales"))?));
        assert_matches!(left_open, Err(NamedLockError::TransactionLeftOpen { .. }));
        insert_sale(conn, 1)
    });
    outcome.unwrap();
    assert_eq!(committed(&database), [1]);
}

#[test]
fn an_inner_savepoint_left_open_is_not_committed_if_its_rollback_is_interrupted() {
    for savepoints in [1, 2] {
        let (database, lock) = sales_table_and_lock();
        let proxy = InterruptingProxy::to(&database.tcp_url());
        let outcome = lock.run_transaction(&mut DbConnection::establish(proxy.url()).unwrap(), |conn| {
            let left_open = lock.run(conn, |conn| {
                proxy.interrupt(savepoints, "ROLLBACK TO");
                (0..savepoints).try_for_each(|_| begin(conn).map(|()| insert_sale(conn, 1))?)
            });
            assert_matches!(left_open, Err(NamedLockError::Lost { .. }));
            Outcome::Ok(())
        });
        assert_eq!(committed(&database), [0; 0], "{outcome:?}");
        assert!(outcome.is_err());
        assert_free_soon(lock.names()[0].as_str());
    }
}

#[test]
fn a_lock_with_any_name_not_yet_held_is_refused_and_the_transaction_continues() {
    let ((database, lock), new) = (sales_table_and_lock(), unique_name("unheld"));
    let others = [
        NamedLock::new(&new).unwrap(),
        NamedLock::all_of([lock.names()[0].to_string(), new.clone()]).unwrap(),
        Permits::new(&*new, 2).unwrap().permit(),
        SharedLock::new(&*new).unwrap().exclusive(),
    ];
    let outcome = lock.run_transaction(&mut database.connect(), |conn| {
        insert_sale(conn, 1)?;
        for other in others {
            let refused = other.reentrant().run(conn, |conn| insert_sale(conn, 2));
            assert_matches!(refused, Err(NamedLockError::OpenTransaction { depth: 1, .. }));
        }
        assert_free(&new);
        insert_sale(conn, 3)
    });
    outcome.unwrap();
    assert_eq!(committed(&database), [1, 3]);
}
