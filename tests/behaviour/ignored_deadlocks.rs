//! Tests a locked transaction whose closure ignores an error.

use std::{assert_matches, cell::RefCell};

use diesel::{connection::SimpleConnection, prelude::*, sql_query};
use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};
use test_server::Server;
use testkit::{
    backend::DbConnection, clusters::connect_to, common::*, conflicts::*, deadlock::Deadlock,
    hooks::before_each_statement,
};

type Work<'a> = &'a dyn Fn(&mut DbConnection) -> QueryResult<()>;
type Method = fn(&NamedLock, Work) -> Result<(), NamedLockError>;

const GERMAN: &str = "SET lc_messages = de_DE";
const DDL: &str = "DROP TABLE IF EXISTS no_such_table";

const METHODS: [Method; 5] = [
    |lock, work| lock.run_transaction(&mut connect(), |conn| Ok(work(conn)?)),
    |lock, work| lock.clone().prepared_transaction().run_transaction(&mut connect(), |conn| Ok(work(conn)?)),
    |lock, work| NamedLockPool::new(pool_of_one()).run_transaction(lock, |conn| Ok(work(conn)?)),
    |lock, work| lock.acquire(connect())?.transaction(|conn| Ok(work(conn)?)),
    |lock, work| NamedLockPool::new(pool_of_one()).acquire(lock)?.transaction(|conn| Ok(work(conn)?)),
];

fn assert_ignored_deadlock_fails(send: fn(&mut DbConnection, &str) -> QueryResult<()>) {
    for method in METHODS {
        let (deadlock, name) = (Deadlock::new(), unique_name("ignored"));
        let result = method(&NamedLock::new(&name).unwrap(), &|conn| {
            send(conn, &deadlock.first_write())?;
            deadlock.start_rival();
            send(conn, &deadlock.losing_write()).unwrap_err();
            Ok(())
        });
        let error = result.unwrap_err();
        assert_matches!(error, NamedLockError::TransactionAborted { .. });
        assert!(error.work_ran() && !error.is_transient() && error.to_string().contains("later writes may be stored"));
        assert!(!deadlock.is_first_write_stored());
        assert_free(&name);
    }
}

#[test]
fn a_transaction_fails_if_its_closure_ignores_a_deadlock_of_a_query() {
    assert_ignored_deadlock_fails(|conn, sql| sql_query(sql).execute(conn).map(drop));
}

#[test]
fn a_transaction_fails_if_its_closure_ignores_a_deadlock_of_a_batch() {
    assert_ignored_deadlock_fails(|conn, sql| conn.batch_execute(sql));
}

#[test]
fn with_the_applications_own_hook_a_transaction_still_fails_after_a_deadlock_of_a_query() {
    let (deadlock, mut conn) = (Deadlock::new(), connect());
    conn.set_instrumentation(before_each_statement(|_| ()));
    let result = NamedLock::new(unique_name("ignored")).unwrap().run_transaction(&mut conn, |conn| {
        conn.batch_execute(&deadlock.first_write())?;
        deadlock.start_rival();
        Ok(sql_query(deadlock.losing_write()).execute(conn).is_err())
    });
    assert_matches!(result, Err(NamedLockError::TransactionAborted { .. }));
}

#[test]
fn a_transaction_commits_if_its_closure_ignores_an_error_that_keeps_it_open() {
    for method in METHODS {
        let deadlock = Deadlock::new();
        let result = method(&NamedLock::new(unique_name("ignored")).unwrap(), &|conn| {
            conn.batch_execute(&deadlock.first_write())?;
            sql_query(deadlock.duplicate_key()).execute(conn).unwrap_err();
            conn.transaction(|conn| conn.batch_execute(&deadlock.duplicate_key())).unwrap_err();
            // An application may raise the SQLSTATE of a deadlock for its own conflicts.
            conn.batch_execute("SIGNAL SQLSTATE '40001'").unwrap_err();
            Ok(())
        });
        result.unwrap();
        assert!(deadlock.is_first_write_stored());
    }
}

#[test]
fn a_retry_on_the_same_connection_commits_after_a_deadlock() {
    let (deadlock, lock, mut conn) = (Deadlock::new(), NamedLock::new(unique_name("retry")).unwrap(), connect());
    let lost = lock.run_transaction(&mut conn, |conn| {
        conn.batch_execute(&deadlock.first_write())?;
        deadlock.start_rival();
        conn.batch_execute(&deadlock.losing_write())
    });
    lost.unwrap_err();
    lock.run_transaction(&mut conn, |conn| conn.batch_execute(&deadlock.first_write())).unwrap();
    assert!(deadlock.is_first_write_stored());
}

#[test]
fn a_transaction_fails_if_its_closure_ignores_an_outdated_snapshot() {
    if !has_snapshot_isolation() {
        return;
    }
    for (method, is_batch) in METHODS.into_iter().flat_map(|method| [(method, false), (method, true)]) {
        let conflict = RefCell::new(Conflict::on(server()));
        let result = method(&NamedLock::new(unique_name("ignored")).unwrap(), &|conn| {
            let mut conflict = conflict.borrow_mut();
            conn.batch_execute(&format!("{SNAPSHOT_ISOLATION}; {}", conflict.first_write()))?;
            conflict.outdate_snapshot();
            let sql = conflict.losing_write();
            if is_batch { conn.batch_execute(&sql) } else { sql_query(sql).execute(conn).map(drop) }.unwrap_err();
            Ok(())
        });
        assert!(!conflict.borrow_mut().is_first_write_stored());
        assert_matches!(result, Err(NamedLockError::TransactionAborted { .. }));
    }
}

#[test]
fn an_ignored_outdated_snapshot_is_noticed_in_any_language_whatever_the_closure_sends_next() {
    if !has_snapshot_isolation() {
        return;
    }
    for (setting, last) in [
        ("DO 0", "DO 0"),
        ("DO 0", DDL),
        ("SET autocommit = 0", "SELECT COUNT(*) INTO @n FROM mysql.innodb_table_stats"),
    ] {
        let (mut conflict, mut conn) = (Conflict::on(server()), connect());
        conn.batch_execute(&format!("{SNAPSHOT_ISOLATION}; {GERMAN}; {setting}")).unwrap();
        let result = NamedLock::new(unique_name("german")).unwrap().run_transaction(&mut conn, |conn| {
            conn.batch_execute(&conflict.first_write())?;
            conflict.outdate_snapshot();
            conn.batch_execute(&conflict.losing_write()).unwrap_err();
            Ok(conn.batch_execute(last)?)
        });
        assert!(!conflict.is_first_write_stored());
        assert_matches!(result, Err(NamedLockError::TransactionAborted { .. }), "{setting}, {last}");
    }
}

#[test]
fn under_snapshot_isolation_a_transaction_commits_if_its_closure_ignores_a_timeout() {
    if has_snapshot_isolation() {
        let without_autocommit = format!("{SNAPSHOT_ISOLATION}, autocommit = 0");
        let in_german = format!("{SNAPSHOT_ISOLATION}; {GERMAN}");
        for (setting, last) in [(SNAPSHOT_ISOLATION, DDL), (&without_autocommit, "DO 0"), (&in_german, "DO 0")] {
            assert_matches!(ignore_timeout(server(), setting, last), (Ok(()), true), "{setting}, {last}");
        }
    }
}

/// Runs a transaction that ignores a timeout on a row, and then sends `last`. Returns the transaction's result, and
/// whether its first write is stored.
fn ignore_timeout(server: &Server, setting: &str, last: &str) -> (Result<(), NamedLockError>, bool) {
    let (mut conflict, mut conn) = (Conflict::on(server), connect_to(server));
    conn.batch_execute(setting).unwrap();
    let result = NamedLock::new(unique_name("ignored")).unwrap().run_transaction(&mut conn, |conn| {
        conn.batch_execute(&format!("{SHORTEST_LOCK_WAIT}; {}", conflict.first_write()))?;
        conflict.lock_second_row();
        sql_query(conflict.losing_write()).execute(conn).unwrap_err();
        Ok(conn.batch_execute(last)?)
    });
    (result, conflict.is_first_write_stored())
}

/// After DDL, no transaction is open, although nothing was rolled back.
#[test]
fn by_default_a_transaction_commits_if_its_closure_ignores_a_timeout() {
    for (setting, last) in [("DO 0", "DO 0"), ("DO 0", DDL), (GERMAN, "DO 0")] {
        assert_matches!(ignore_timeout(server(), setting, last), (Ok(()), true), "{setting}, {last}");
    }
}

/// After DDL, only the English text of the error tells a timeout from an outdated snapshot. Snapshot isolation is on by
/// default in MariaDB 11.8.
#[test]
fn in_another_language_a_timeout_before_ddl_counts_as_a_rollback_only_under_snapshot_isolation() {
    let without = "SET SESSION innodb_snapshot_isolation = OFF";
    let has_setting = connect().batch_execute(without).is_ok();
    let setting = if has_setting { &format!("{without}; {GERMAN}") } else { GERMAN };
    assert_matches!(ignore_timeout(server(), setting, DDL), (Ok(()), true));
    if has_setting {
        let outcome = ignore_timeout(server(), &format!("{SNAPSHOT_ISOLATION}; {GERMAN}"), DDL);
        assert_matches!(outcome, (Err(NamedLockError::TransactionAborted { .. }), true));
    }
}

mod special_servers {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_transaction_fails_if_its_closure_ignores_a_timeout_that_rolls_it_back() {
        let server = server_that_rolls_back_on_timeout();
        for (setting, last) in [("DO 0", "DO 0"), ("DO 0", DDL), (GERMAN, "DO 0"), (GERMAN, DDL)] {
            let outcome = ignore_timeout(&server, setting, last);
            assert_matches!(outcome, (Err(NamedLockError::TransactionAborted { .. }), false), "{setting}, {last}");
        }
    }
}
