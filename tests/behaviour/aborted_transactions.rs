//! Tests that the crate does not hide Galera's abort of a transaction. Galera reports an abort only once, as error 1213
//! of the session's next statement, and later writes would commit on their own.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
};

use diesel::{
    connection::{Instrumentation, SimpleConnection},
    dsl::sql,
    prelude::*,
    result::{DatabaseErrorKind::SerializationFailure, Error},
    sql_types::{BigInt, Nullable, Unsigned},
};
use diesel_named_lock::{
    LockName, NamedLock, NamedLockError, NamedLockExt,
    job::{JobError, JobOutcome, LedgerError, SingletonJob, read_ledger},
    operator::{OperatorError, break_lock, named_locks, server_report},
    permits::{Permits, SharedLock},
};
use testkit::{
    aborts::{
        Aborter, Outcome,
        Outcome::{Killed, Reported},
        assert_all, has_galera,
    },
    backend::DbConnection,
    common::*,
    failing::failing_query,
    hooks::before_statement,
    interrupting::InterruptingProxy,
    logged::logged,
};

/// Runs a transaction that writes, calls `step`, and writes again. The transaction is aborted before the step's first
/// statement, then before its second, and so on. Returns the outcome of each run.
fn abort_each_statement(
    aborter: &Aborter,
    outer: &NamedLock,
    step: impl Fn(&mut DbConnection) -> QueryResult<()>,
) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for position in 1.. {
        let mut guard = outer.acquire(DbConnection::establish(&aborter.url).unwrap()).unwrap();
        let result = guard.transaction(|conn| {
            conn.batch_execute(&aborter.first_writes())?;
            conn.set_instrumentation(aborter.before_statement(position));
            let stepped = step(conn);
            conn.set_instrumentation(None::<Box<dyn Instrumentation>>);
            stepped.and_then(|()| conn.batch_execute(&aborter.last_write()))
        });
        if !aborter.has_aborted() {
            assert_eq!((result, aborter.take_stored()), (Ok(()), 2));
            break;
        }
        assert_eq!(aborter.take_stored(), 0, "{result:?}");
        outcomes.push(Outcome::of(result, guard.still_holds()));
        if outcomes.last() == Some(&Reported) {
            let writes = format!("{}; {}", aborter.first_writes(), aborter.last_write());
            guard.transaction(|conn| conn.batch_execute(&writes)).expect("a retry");
            assert_eq!(aborter.take_stored(), 2);
            assert_eq!(number(&mut *guard, "SELECT @@wait_timeout = @@global.wait_timeout AS number"), Some(1));
            guard.release().unwrap();
        }
    }
    outcomes
}

fn lock() -> (LockName, NamedLock) {
    let name = LockName::new(unique_name("aborted")).unwrap();
    (name.clone(), NamedLock::new(name).unwrap().reentrant())
}

fn nothing(_: &mut DbConnection) -> QueryResult<()> {
    Ok(())
}

fn database_error(error: OperatorError) -> Error {
    let OperatorError::Database(error) = error else { panic!("{error}") };
    error
}

fn assert_queries_report(aborter: &Aborter) {
    let (name, lock) = lock();
    let assert_reports = |step: &dyn Fn(&mut DbConnection) -> QueryResult<()>| {
        assert_all(Reported, &abort_each_statement(aborter, &lock, step));
    };
    // This is the control, a check that does not use the crate.
    let by_hand = diesel::select(sql::<Nullable<Unsigned<BigInt>>>(&format!("IS_USED_LOCK('{name}')")));
    assert_reports(&|conn| by_hand.clone().get_result::<Option<u64>>(conn).map(drop));

    assert_reports(&|conn| Ok(conn.still_holds(&name).map(drop)?));
    assert_reports(&|conn| name.is_free(conn).map(drop));
    assert_reports(&|conn| name.holder(conn).map(drop));
    assert_reports(&|conn| lock.holders(conn).map(drop));
    assert_reports(&|conn| server_report(conn).map(drop));
    let listed = abort_each_statement(aborter, &lock, |conn| match named_locks(conn) {
        Ok(_) | Err(OperatorError::ListUnavailable { .. }) => Ok(()),
        Err(error) => Err(database_error(error)),
    });
    // The fourth query fails, because this node lacks a plugin. The probe of the statement cache follows.
    assert_all(Reported, &listed[..4]);
}

fn assert_sections_report(aborter: &Aborter) {
    let (name, lock) = lock();
    let several = NamedLock::all_of([name.to_string(), unique_name("second")]).unwrap().reentrant();
    let permit = Permits::new(unique_name("permits"), 2).unwrap().permit().reentrant();
    let shared = SharedLock::new(unique_name("shared")).unwrap();
    for inner in [&lock, &several, &permit, &shared.shared().reentrant(), &shared.exclusive().reentrant()] {
        assert_all(Reported, &abort_each_statement(aborter, inner, |conn| inner.run(conn, nothing)));
    }
    let limited = lock.clone().idle_limit(NEVER);
    assert_all(Reported, &abort_each_statement(aborter, &lock, |conn| limited.run_transaction(conn, nothing)));
}

fn assert_pings_kill(aborter: &Aborter) {
    let step = |conn: &mut DbConnection| {
        conn.keep_alive_while(NEVER, |_| ());
        Ok(())
    };
    assert_all(Killed, &abort_each_statement(aborter, &lock().1, step));
}

#[test]
fn a_query_about_locks_reports_the_abort_like_a_check_by_hand() {
    if has_galera() {
        assert_queries_report(&Aborter::with_alter());
    }
}

#[test]
fn a_reentrant_section_reports_the_abort_when_it_begins_or_ends() {
    if has_galera() {
        assert_sections_report(&Aborter::with_alter());
    }
}

#[test]
fn a_ping_kills_the_session() {
    if has_galera() {
        assert_pings_kill(&Aborter::with_alter());
    }
}

#[test]
fn the_abort_replaces_a_lock_error_that_the_caller_might_handle() {
    if !has_galera() {
        return;
    }
    let (aborter, (name, lock)) = (Aborter::with_alter(), lock());
    let partly_held = NamedLock::all_of([name.to_string(), unique_name("not_held")]).unwrap();
    let refused = abort_each_statement(&aborter, &lock, |conn| {
        match partly_held.clone().reentrant().idle_limit(NEVER).run(conn, |_| Ok(())) {
            Err(NamedLockError::OpenTransaction { .. }) => Ok(()),
            other => Ok(other?),
        }
    });
    assert_all(Reported, &refused);
    let left_open = abort_each_statement(&aborter, &lock, |conn| match lock.run(conn, |conn| Ok(begin(conn)?)) {
        Err(NamedLockError::TransactionLeftOpen { .. }) => Ok(()),
        other => Ok(other?),
    });
    assert_all(Reported, &left_open);
}

#[test]
fn an_inner_section_that_fails_or_panics_kills_the_session() {
    if !has_galera() {
        return;
    }
    let (aborter, (_, lock)) = (Aborter::with_alter(), lock());
    let failed = |conn: &mut DbConnection| match lock.run(conn, |_| Err(Error::NotFound)) {
        Err(Error::NotFound) => Ok(()),
        other => other,
    };
    let panicked = |conn: &mut DbConnection| {
        catch_unwind(AssertUnwindSafe(|| lock.run(conn, |_| panic_on_purpose()))).unwrap_or(Ok(()))
    };
    for step in [&failed as &dyn Fn(&mut DbConnection) -> QueryResult<()>, &panicked] {
        let mut outcomes = Vec::new();
        let log = logged(|| outcomes = abort_each_statement(&aborter, &lock, step));
        // The first statement precedes the closure, so the section can still return its error.
        assert_eq!(outcomes[0], Reported);
        assert_all(Killed, &outcomes[1..]);
        assert_eq!(log.iter().filter(|entry| entry.text.contains("error 1213")).count(), outcomes.len() - 1, "{log:?}");
    }
}

#[test]
fn into_result_prefers_the_abort_to_the_error_of_the_closure() {
    if !has_galera() {
        return;
    }
    let (_, lock) = lock();
    let step = |conn: &mut DbConnection| match lock.section(conn, |_| Err(Error::NotFound))?.into_result() {
        Err(Error::NotFound) => Ok(()),
        other => other,
    };
    assert_all(Reported, &abort_each_statement(&Aborter::with_alter(), &lock, step));
}

#[test]
fn the_probe_of_the_statement_cache_kills_the_session() {
    if !has_galera() {
        return;
    }
    let (aborter, (name, lock)) = (Aborter::with_alter(), lock());
    let mut guard = lock.acquire(aborter.connect()).unwrap();
    let result = guard.transaction(|conn| {
        conn.batch_execute(&aborter.first_writes())?;
        failing_query(conn).unwrap_err();
        aborter.abort();
        // This caller ignores the error, as one that retries after `Broken` would.
        let _ = lock.run(conn, nothing);
        conn.batch_execute(&aborter.last_write())
    });
    assert_eq!((Outcome::of(result, guard.still_holds()), aborter.take_stored()), (Killed, 0));
    wait_until("the lock to be free", || name.is_free(&mut aborter.connect()).unwrap());
}

#[test]
fn an_abort_after_an_interruption_is_not_lost_in_the_retry() {
    if !has_galera() {
        return;
    }
    let (mut aborter, (name, lock)) = (Aborter::with_alter(), lock());
    let proxy = InterruptingProxy::to(&aborter.url);
    aborter.url = proxy.url().to_owned();
    let checked = abort_each_statement(&aborter, &lock, |conn| {
        proxy.interrupt(1, "IS_USED_LOCK");
        Ok(conn.still_holds(&name).map(drop)?)
    });
    assert!(checked.contains(&Killed) && checked.contains(&Reported), "{checked:?}");
    let named = abort_each_statement(&aborter, &lock, |conn| {
        proxy.interrupt(1, "DATABASE()");
        Ok(SingletonJob::new(&name)?.per_database().lock_name_on(conn).map(drop)?)
    });
    assert!(named.contains(&Killed) && named.contains(&Reported), "{named:?}");
}

#[test]
fn breaking_a_lock_reports_an_abort_instead_of_refusing() {
    if !has_galera() {
        return;
    }
    let (aborter, (name, broken)) = (Aborter::with_alter(), lock());
    let _holder = broken.acquire(aborter.connect()).unwrap();
    for sql in ["PROCESSLIST", "@@in_transaction"] {
        let mut guard = lock().1.acquire(aborter.connect()).unwrap();
        let hook_aborter = aborter.clone();
        guard.set_instrumentation(before_statement(1, sql, move || hook_aborter.abort()));
        let result = guard.transaction(|conn| {
            conn.batch_execute(&aborter.first_writes())?;
            break_lock(conn, &name).map_err(database_error)?;
            conn.batch_execute(&aborter.last_write())
        });
        assert_eq!((Outcome::of(result, guard.still_holds()), aborter.take_stored()), (Reported, 0));
    }
}

#[test]
fn a_query_about_a_job_reports_the_abort() {
    if !has_galera() {
        return;
    }
    let (aborter, (_, lock)) = (Aborter::with_alter(), lock());
    let mut runner = aborter.connect();
    let ledger = include_str!("../../migrations/00000000000002-namedlock_create_named_lock_ledger/up.sql");
    runner.batch_execute(ledger).unwrap();
    let job = SingletonJob::new(unique_name("job")).unwrap().at_most_every(NEVER).per_database();
    let assert_reports = |step: &dyn Fn(&mut DbConnection) -> Result<(), JobError>| {
        let check = |error: &JobError| {
            assert_matches!(error, JobError::Lock(NamedLockError::Database(_)));
            assert!(error.work_ran(), "{error:?}");
        };
        assert_all(Reported, &abort_each_statement(&aborter, &lock, |conn| Ok(step(conn).inspect_err(check)?)));
    };
    let ran = job.run(&mut runner, |_| {
        assert_reports(&|conn| job.status(conn).map(drop));
        assert_reports(&|conn| job.given_up_keys(conn).map(drop));
        assert_reports(&|conn| job.lock_name_on(conn).map(drop));
        assert_reports(&|conn| match read_ledger(conn) {
            Err(LedgerError::Database(error)) => Err(error.into()),
            other => other.map(drop).map_err(|error| panic!("{error}")),
        });
        Ok::<_, JobError>(())
    });
    assert_matches!(ran, Ok(JobOutcome::Ran(())));
}

#[cfg(feature = "migrations")]
#[test]
fn the_lookup_of_the_migration_lock_does_not_hide_the_abort() {
    use diesel_named_lock::migration::{MigrationError, database_lock};

    if !has_galera() {
        return;
    }
    let outcomes = abort_each_statement(&Aborter::with_alter(), &lock().1, |conn| match database_lock(conn) {
        Err(MigrationError::Lock(error)) => Err(error.into()),
        other => other.map(drop).map_err(|error| panic!("{error}")),
    });
    // The last two statements are the probe of the statement cache.
    assert_eq!(outcomes, [Reported, Reported, Killed, Killed]);
}

#[test]
fn a_guard_reports_the_abort_and_its_pings_kill_the_session() {
    if !has_galera() {
        return;
    }
    let (aborter, (name, lock)) = (Aborter::with_alter(), lock());
    // The lock is taken by hand, so that a re-entrant guard can own the connection inside a transaction.
    let in_transaction = || {
        let mut conn = aborter.connect();
        assert_eq!(get_lock(&mut conn, name.as_str(), 60), Some(1));
        begin(&mut conn).unwrap();
        conn.batch_execute(&aborter.first_writes()).unwrap();
        lock.acquire(conn).unwrap()
    };
    let mut guard = in_transaction();
    aborter.abort();
    assert_eq!(Outcome::of(guard.still_holds().map(drop).map_err(Error::from), guard.still_holds()), Reported);
    drop(guard);

    let guard = in_transaction();
    aborter.abort();
    let (mut conn, error) = guard.release().map(drop).unwrap_err().into_parts();
    assert_eq!(Outcome::of(Err(error.into()), conn.still_holds(&name)), Reported);
    drop(conn);

    let mut guard = in_transaction();
    guard.set_instrumentation(aborter.before_statement(2));
    let mut guard = guard.keep_alive(NEVER).unwrap().into_guard();
    assert_eq!(Outcome::of(guard.batch_execute(&aborter.last_write()), guard.still_holds()), Killed);

    let guard = in_transaction();
    aborter.abort();
    let log = logged(|| drop(guard));
    assert!(log.iter().any(|entry| entry.text.contains("error 1213")), "{log:?}");
    assert_eq!(aborter.take_stored(), 0);
}

#[test]
fn the_rollback_of_a_whole_transaction_keeps_its_session_and_its_result() {
    if !has_galera() {
        return;
    }
    let (aborter, (name, lock)) = (Aborter::with_alter(), lock());
    let mut conn = aborter.connect();
    let session = id(&mut conn);
    // The release sends a query, a rollback to the savepoint and the rollback of the transaction.
    for position in 1..=3 {
        let left_open = lock.run(&mut conn, |conn| {
            begin(conn)?;
            conn.batch_execute(&aborter.first_writes())?;
            begin(conn)?;
            conn.set_instrumentation(aborter.before_statement(position));
            Ok(())
        });
        assert_matches!(left_open, Err(NamedLockError::TransactionLeftOpen { .. }));
        assert!(aborter.has_aborted());
    }
    let failed = lock.run_transaction(&mut conn, |conn| {
        conn.batch_execute(&aborter.first_writes())?;
        aborter.abort();
        QueryResult::<()>::Err(Error::NotFound)
    });
    assert_eq!(failed, Err(Error::NotFound));
    assert_eq!((id(&mut conn), name.is_free(&mut conn), aborter.take_stored()), (session, Ok(true), 0));
}

/// Without autocommit, even a read begins a transaction that Galera can abort. A section that has committed all of its
/// writes must not fail because of that.
#[test]
fn outside_a_transaction_of_diesel_the_statement_is_retried() {
    if !has_galera() {
        return;
    }
    let (aborter, (name, lock)) = (Aborter::with_alter(), lock());
    let begin_and_abort = |conn: &mut DbConnection| {
        conn.batch_execute(&format!("BEGIN; {}", aborter.first_writes())).map(|()| aborter.abort())
    };
    let section = lock.run(&mut aborter.connect(), |conn| {
        begin_and_abort(conn)?;
        assert!(conn.still_holds(&name)?);
        begin_and_abort(conn)
    });
    assert_eq!(section, Ok(()));
}

/// Checks a limit that `docs/deployments.md` states. The crate does not count a test transaction as an open
/// transaction, so it retries the statement that received the abort.
#[test]
fn in_a_test_transaction_the_abort_is_hidden_and_a_later_write_commits() {
    if !has_galera() {
        return;
    }
    let (aborter, (name, _)) = (Aborter::with_alter(), lock());
    let write_around = |check: &dyn Fn(&mut DbConnection) -> QueryResult<()>| {
        let mut conn = aborter.connect();
        conn.begin_test_transaction().unwrap();
        conn.batch_execute(&aborter.first_writes()).unwrap();
        aborter.abort();
        let result = check(&mut conn).and_then(|()| conn.batch_execute(&aborter.last_write()));
        (result, aborter.take_stored())
    };
    // This is the control, a check that does not use the crate.
    let by_hand = write_around(&|conn| diesel::sql_query(format!("DO IS_USED_LOCK('{name}')")).execute(conn).map(drop));
    assert_matches!(by_hand, (Err(Error::DatabaseError(SerializationFailure, _)), 0));

    assert_eq!(write_around(&|conn| Ok(conn.still_holds(&name).map(drop)?)), (Ok(()), 1));
}

mod special_servers {
    use testkit::clusters::galera::Cluster;

    use super::*;

    #[test]
    fn an_abort_by_a_write_on_another_node_is_not_hidden() {
        if !has_galera() {
            return;
        }
        let cluster = Cluster::start();
        let aborter = Aborter::with_write(&cluster.nodes[0], &cluster.nodes[1]);
        assert_queries_report(&aborter);
        assert_sections_report(&aborter);
        assert_pings_kill(&aborter);
    }
}
