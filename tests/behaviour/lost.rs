//! Tests sections whose session is killed, whose lock is released by raw SQL, or whose connection is swapped for
//! another.

use std::{
    assert_matches, mem,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use diesel::{connection::SimpleConnection, prelude::*, result::Error, sql_query};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};
use log::Level;
use test_server::Server;

use testkit::{
    backend::DbConnection,
    clusters::{connect_to, in_parallel},
    common::*,
    logged::logged,
};

type Outcome<T> = Result<T, NamedLockError>;

#[test]
fn a_session_killed_in_the_closure_returns_lost_and_the_pool_replaces_it() {
    let (pool, name) = (pool_of_one(), unique_name("killed"));
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |_| {
        kill(own_id);
        wait_until("the killed session to be gone", || !is_alive(own_id));
        Ok("precious")
    });
    match outcome {
        Err(NamedLockError::Lost { connection_id, source, .. }) => {
            assert_eq!(connection_id, own_id);
            assert!(source.is_some(), "the release failed with something");
        }
        other => panic!("{other:?}"),
    }
    assert_free(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

/// If the server refuses to prepare statements, the crate can still kill the session with a statement that it sends as
/// text. That frees the lock even though there is no pool to close the connection.
#[test]
fn a_server_that_prepares_no_more_statements_can_still_kill_the_session() {
    let (server, name) = (Server::start(server().product()).expect("a server of its own"), unique_name("not_prepared"));
    let (mut conn, mut admin) = (connect_to(&server), connect_to(&server));
    let outcome: Outcome<()> =
        conn.with_named_lock(&name, AMPLE_TIME, |_| Ok(admin.batch_execute("SET GLOBAL max_prepared_stmt_count = 0")?));
    assert_matches!(outcome, Err(NamedLockError::Lost { source: Some(_), .. }));
    admin.batch_execute("SET GLOBAL max_prepared_stmt_count = 1000").unwrap();
    wait_until("the lock to be free", || get_lock(&mut admin, &name, 0) == Some(1));
}

#[test]
fn the_section_method_returns_the_closures_value_although_the_session_was_killed() {
    let (mut conn, name) = (connect(), unique_name("killed_value"));
    let own_id = id(&mut conn);
    let section = NamedLock::new(&name).unwrap().section(&mut conn, |_| {
        kill(own_id);
        wait_until("the killed session to be gone", || !is_alive(own_id));
        "precious"
    });
    let section = section.unwrap();
    assert_eq!(section.value, "precious");
    assert_matches!(section.error, Some(NamedLockError::Lost { .. }));
}

#[test]
fn the_closures_error_takes_precedence_over_a_lost_lock() {
    let (pool, name) = (pool_of_one(), unique_name("killed_err"));
    let mut conn = pool.get().unwrap();
    let outcome: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        kill(id(conn));
        loop {
            sql_query("SELECT 1").execute(conn)?;
        }
    });
    assert_matches!(outcome, Err(NamedLockError::Database(_)));
    assert_free_soon(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn a_session_killed_with_a_transaction_open_returns_lost() {
    let (pool, name) = (pool_of_one(), unique_name("killed_tx"));
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        begin(conn)?;
        kill(own_id);
        wait_until("the killed session to be gone", || !is_alive(own_id));
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { source: Some(_), .. }));
    assert_free(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn a_panic_after_the_session_was_killed_is_resumed() {
    let (pool, name) = (pool_of_one(), unique_name("killed_panic"));
    let mut conn = pool.get().unwrap();
    let unwound = catch_unwind(AssertUnwindSafe(|| {
        let _: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
            kill(id(conn));
            panic_on_purpose()
        });
    }));
    assert_eq!(unwound.unwrap_err().downcast_ref(), Some(&"on purpose"));
    assert_free_soon(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn releasing_the_lock_with_raw_sql_returns_lost_and_keeps_the_session() {
    let (pool, name) = (pool_of_one(), unique_name("self_released"));
    let mut conn = pool.get().unwrap();
    let before = id(&mut conn);
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| Ok(release_lock(conn, &name)));
    assert_matches!(outcome, Err(NamedLockError::Lost { source: None, .. }));
    assert_free(&name);
    drop(conn);
    assert_healthy(&pool, &name);
    assert_eq!(id(&mut pool.get().unwrap()), before, "the session has done nothing wrong");
}

#[test]
fn a_lock_taken_over_by_another_session_is_reported_lost_and_not_released() {
    let (mut conn, name) = (connect(), unique_name("stolen"));
    let mut new_holder = connect();
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        release_lock(conn, &name);
        Ok(get_lock(&mut new_holder, &name, 0))
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
    assert_eq!(holder(&name), Some(id(&mut new_holder)));
}

#[test]
fn a_connection_swap_is_reported_and_the_swapped_out_session_is_killed() {
    let (pool, name) = (pool_of_one(), unique_name("swapped"));
    let mut conn = pool.get().unwrap();
    let mut other = connect();
    let (own_id, other_id) = (id(&mut conn), id(&mut other));
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        mem::swap(&mut **conn, &mut other);
        Ok(())
    });
    match outcome {
        Err(NamedLockError::ConnectionSwapped { expected, found, ended, .. }) => {
            assert_eq!((expected.get(), found.get(), ended), (own_id, other_id, true));
        }
        other => panic!("{other:?}"),
    }
    assert_free(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn a_replaced_pooled_connection_is_killed_even_if_another_caller_has_checked_it_out() {
    let (pool, other_pool, name) = (pool_of_one(), pool_of_one(), unique_name("returned"));
    let mut of_other_caller = None;
    let outcome: Outcome<_> = pool.get().unwrap().with_named_lock(&name, AMPLE_TIME, |conn| {
        *conn = other_pool.get().unwrap();
        assert_eq!(holder(&name), Some(id(of_other_caller.insert(pool.get().unwrap()))));
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::ConnectionSwapped { ended: true, .. }));
    assert!(of_other_caller.unwrap().batch_execute("DO 0").is_err());
}

#[test]
fn the_message_of_a_swap_names_a_proxy_as_a_possible_cause() {
    let (name, mut other) = (unique_name("swap_text"), connect());
    let outcome: Outcome<_> = connect().with_named_lock(&name, AMPLE_TIME, |conn| {
        mem::swap(conn, &mut other);
        Ok(())
    });
    let message = outcome.unwrap_err().to_string();
    assert!([&*name, "closure", "proxy"].iter().all(|part| message.contains(part)), "{message}");
}

#[test]
fn a_connection_replaced_in_the_closure_is_reported() {
    let (pool, name) = (pool_of_one(), unique_name("replaced"));
    let mut conn = pool.get().unwrap();
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        **conn = connect();
        wait_until("the session that was replaced to end", || holder(&name).is_none());
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::ConnectionSwapped { ended: false, source: None, .. }));
    assert_free(&name);
    drop(conn);
    assert_healthy(&pool, &name);
}

#[test]
fn a_swapped_in_connection_keeps_its_own_transaction_and_its_own_locks() {
    let (mut conn, name, table) = (connect(), unique_name("swapped_tx"), unique_name("t"));
    sql_query(format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).execute(&mut conn).unwrap();
    let mut other = connect();
    let others_lock = unique_name("others");
    assert_eq!(get_lock(&mut other, &others_lock, 0), Some(1));
    begin(&mut other).unwrap();
    sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(&mut other).unwrap();
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        mem::swap(conn, &mut other);
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::ConnectionSwapped { .. }));
    assert_eq!(number(&mut conn, &format!("SELECT COUNT(*) AS number FROM {table}")), Some(1), "not rolled back");
    assert_eq!(holder(&others_lock), Some(id(&mut conn)));
    assert_free(&name);
}

#[test]
fn a_connection_marked_as_broken_is_refused_before_the_closure_runs() {
    use diesel::connection::{AnsiTransactionManager, TransactionManager};
    let (mut conn, name) = (connect(), unique_name("broken"));
    AnsiTransactionManager::transaction_manager_status_mut(&mut conn).set_in_error();
    let outcome: Outcome<()> = conn.with_named_lock(&name, AMPLE_TIME, |_| unreachable!("refused"));
    assert_matches!(outcome, Err(NamedLockError::Broken { .. }));
    assert!(outcome.unwrap_err().is_transient(), "another connection will do");
    assert_free(&name);
}

#[test]
fn a_dead_connection_returns_broken_and_the_pool_replaces_it() {
    let (pool, name) = (pool_of_one(), unique_name("gone"));
    let plain = NamedLock::new(&name).unwrap();
    for lock in [plain.clone(), plain.clone().timeout(Duration::from_millis(1)), plain.reentrant()] {
        let mut conn = pool.get().unwrap();
        let own_id = id(&mut conn);
        kill(own_id);
        wait_until("the killed session to be gone", || !is_alive(own_id));
        let outcome: Outcome<()> = lock.run(&mut conn, |_| unreachable!("refused"));
        assert_matches!(outcome, Err(NamedLockError::Broken { .. }));
        drop(conn);
        assert_healthy(&pool, &name);
    }
}

#[test]
fn a_swapped_out_session_that_no_longer_holds_the_lock_is_not_killed() {
    let (mut conn, name) = (connect(), unique_name("swapped_innocent"));
    let mut other = connect();
    let own_id = id(&mut conn);
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        release_lock(conn, &name);
        mem::swap(conn, &mut other);
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::ConnectionSwapped { ended: false, .. }));
    assert!(is_alive(own_id));
}

/// On the second server, the holder's connection id belongs to an unrelated session, which must not be killed.
#[test]
fn swapping_in_a_connection_to_another_server_kills_no_session_there() {
    // The loop below reconnects until both servers have assigned the same connection id. Two new servers keep that loop
    // short, however many connections other tests have made.
    let [here, there] = in_parallel(|_| Server::start(server().product()).expect("a server of its own"));
    let (mut conn, mut unrelated, name) = (connect_to(&here), connect_to(&there), unique_name("swapped_server"));
    while id(&mut conn) != id(&mut unrelated) {
        match id(&mut conn) < id(&mut unrelated) {
            true => conn = connect_to(&here),
            false => unrelated = connect_to(&there),
        }
    }
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        *conn = connect_to(&there);
        Ok(())
    });
    match outcome {
        Err(error @ NamedLockError::ConnectionSwapped { ended: false, source: None, .. }) => {
            assert!(error.to_string().contains("no longer seems to hold the lock"), "{error}");
        }
        other => panic!("{other:?}"),
    }
    sql_query("DO 0").execute(&mut unrelated).expect("nobody was ended there");
}

#[test]
fn a_swap_in_a_re_entrant_section_is_reported_and_leaves_the_outer_lock_held() {
    let (mut conn, name) = (connect(), unique_name("swapped_reentrant"));
    let mut other = connect();
    let own_id = id(&mut conn);
    assert_eq!(get_lock(&mut conn, &name, 0), Some(1));
    let outcome: Outcome<_> = NamedLock::new(&name).unwrap().reentrant().run(&mut conn, |conn| {
        mem::swap(conn, &mut other);
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::ConnectionSwapped { ended: false, .. }));
    assert_eq!(holder(&name), Some(own_id), "a lock taken by hand is not ours to release");
}

#[test]
fn the_connection_stays_usable_after_a_lost_lock_with_a_transaction_left_open() {
    let (mut conn, name) = (connect(), unique_name("lost_and_open"));
    let outcome: Outcome<_> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        begin(conn)?;
        Ok(release_lock(conn, &name))
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
    conn.transaction(|conn| sql_query("DO 0").execute(conn)).expect("no transaction is open");
}

/// Diesel's own `transaction` would return the error of the failed `ROLLBACK` instead.
#[test]
fn the_closures_error_takes_precedence_over_a_failed_rollback() {
    let name = unique_name("killed_and_failed");
    let outcome: Outcome<()> = connect().with_named_lock_transaction(&name, AMPLE_TIME, |conn| {
        let own_id = id(conn);
        kill(own_id);
        wait_until("the killed session to be gone", || !is_alive(own_id));
        Err(NamedLockError::Database(Error::NotFound))
    });
    assert_matches!(outcome, Err(NamedLockError::Database(Error::NotFound)));
    assert_free(&name);
}

/// `with_named_lock_transaction` returns the error of the failed `COMMIT`, so the loss of the lock appears only in the
/// log. The method `section` returns both errors.
#[test]
fn a_loss_hidden_by_a_failed_commit_is_logged_once_and_reported_by_section() {
    let name = unique_name("killed_in_transaction");
    let work = |conn: &mut DbConnection| -> Outcome<()> {
        let own_id = id(conn);
        kill(own_id);
        wait_until("the killed session to be gone", || !is_alive(own_id));
        Ok(())
    };
    let entries = logged(|| {
        let outcome = connect().with_named_lock_transaction(&name, AMPLE_TIME, work);
        assert_matches!(outcome, Err(NamedLockError::Database(_)));
    });
    let warnings: Vec<_> = entries.iter().filter(|entry| entry.level == Level::Warn).collect();
    assert_matches!(warnings.as_slice(), [warning] if warning.text.contains("was lost"), "{entries:?}");

    let lock = NamedLock::new(&name).unwrap().timeout(AMPLE_TIME);
    let section = lock.section(&mut connect(), |conn| conn.transaction(work)).unwrap();
    assert_matches!(section.value, Err(NamedLockError::Database(_)));
    assert_matches!(section.error, Some(NamedLockError::Lost { .. }));
    assert_free(&name);
}
