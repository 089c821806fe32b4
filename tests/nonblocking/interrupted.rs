//! Interrupts the statements of an async section as `KILL QUERY` would, several times in a row. The result must be
//! correct, and the session must survive unless the retries run out.

use std::{assert_matches, time::Duration};

use diesel_async::{AsyncConnection, SimpleAsyncConnection};
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLock, NamedLockExt, job::SingletonJob},
};
use testkit::{
    backend::AsyncDbConnection,
    common::{self, AMPLE_TIME, assert_free, assert_free_soon, hold_elsewhere, holder, is_alive, server, unique_name},
    hooks::before_statement,
    interrupting::{ATTEMPTS, InterruptingProxy},
    nonblocking::{begin, connect, id, number, polling::connect_to, table, until},
};

type Outcome<T> = Result<T, NamedLockError>;

const TIMES: [u32; 3] = [1, 4, 9];

struct Interrupted {
    proxy: InterruptingProxy,
    times: u32,
    name: String,
    session: u64,
    wait_timeout: i64,
}

impl Interrupted {
    async fn new(times: u32) -> (Self, AsyncDbConnection) {
        let proxy = InterruptingProxy::to(server().tcp_url());
        let mut conn = connect_to(proxy.url()).await;
        let (session, wait_timeout) = (id(&mut conn).await, wait_timeout(&mut conn).await);
        (Self { proxy, times, name: unique_name("interrupted"), session, wait_timeout }, conn)
    }

    /// Interrupts the next `self.times` statements that contain `sql`. Returns `Ok`, so that a section's closure can
    /// end with this call.
    fn interrupt(&self, sql: &str) -> Outcome<()> {
        self.proxy.interrupt(self.times, sql);
        Ok(())
    }

    fn lock(&self) -> NamedLock {
        NamedLock::new(&*self.name).unwrap().timeout(AMPLE_TIME)
    }

    fn two_locks(&self) -> NamedLock {
        NamedLock::all_of([&*self.name, &*unique_name("too")]).unwrap()
    }

    fn lock_with_idle_limit(&self) -> NamedLock {
        self.lock().reentrant().idle_limit(AMPLE_TIME * 2)
    }

    /// Asserts that all planned interruptions happened, that the lock is free, and that `conn` still has its original
    /// session and `wait_timeout`.
    async fn assert_recovered(&self, place: &str, conn: &mut AsyncDbConnection) {
        assert_eq!(self.proxy.interrupted(), self.times, "{place}");
        assert_free(&self.name);
        let now = (id(conn).await, wait_timeout(conn).await);
        assert_eq!(now, (self.session, self.wait_timeout), "{place}, interrupted {} times", self.times);
    }
}

async fn wait_timeout(conn: &mut AsyncDbConnection) -> i64 {
    number(conn, "SELECT CAST(@@wait_timeout AS SIGNED) AS number").await
}

#[tokio::test]
async fn a_section_succeeds_if_its_release_is_interrupted_repeatedly() {
    for times in TIMES {
        let (interrupted, mut conn) = Interrupted::new(times).await;
        for lock in [interrupted.lock(), interrupted.two_locks()] {
            let outcome: Outcome<_> = lock.run(&mut conn, async |_| interrupted.interrupt("")).await;
            assert!(outcome.is_ok(), "{lock:?}, interrupted {times} times: {outcome:?}");
            interrupted.assert_recovered("the release", &mut conn).await;
        }
    }
}

#[tokio::test]
async fn a_section_with_an_idle_limit_succeeds_if_its_wait_timeout_statements_are_interrupted_repeatedly() {
    for times in TIMES {
        let (interrupted, mut conn) = Interrupted::new(times).await;
        for (place, before, within) in [
            ("asking for them", "@@wait_timeout, ", ""),
            ("shortening them", "SET SESSION wait_timeout", ""),
            ("restoring them", "", "SET SESSION wait_timeout"),
        ] {
            if !before.is_empty() {
                interrupted.interrupt(before).unwrap();
            }
            let work = async |_: &mut AsyncDbConnection| {
                if !within.is_empty() {
                    interrupted.interrupt(within).unwrap();
                }
                Ok(())
            };
            let outcome: Outcome<_> = interrupted.lock_with_idle_limit().run(&mut conn, work).await;
            assert!(outcome.is_ok(), "{place}, interrupted {times} times: {outcome:?}");
            interrupted.assert_recovered(place, &mut conn).await;
        }
    }
}

#[tokio::test]
async fn a_reentrant_section_succeeds_if_its_queries_are_interrupted_repeatedly() {
    for times in TIMES {
        let (interrupted, mut conn) = Interrupted::new(times).await;
        let outcome: Outcome<_> = interrupted
            .lock()
            .run(&mut conn, async |conn| {
                interrupted.interrupt("").unwrap();
                interrupted.lock().reentrant().run(conn, async |_| Outcome::Ok(())).await?;
                assert_eq!(interrupted.proxy.interrupted(), times, "the query at its start");
                interrupted.lock().reentrant().run(conn, async |_| interrupted.interrupt("")).await
            })
            .await;
        assert!(outcome.is_ok(), "interrupted {times} times: {outcome:?}");
        interrupted.assert_recovered("the check at its end", &mut conn).await;
    }
}

#[tokio::test]
async fn interrupted_pings_do_not_count_as_a_lost_lock() {
    for times in TIMES {
        let (interrupted, mut conn) = Interrupted::new(times).await;
        let outcome: Outcome<_> = interrupted
            .lock()
            .run(&mut conn, async |conn| {
                interrupted.interrupt("").unwrap();
                let is_lost = conn.keep_alive_while(Duration::from_millis(1), async |watch| {
                    until("the interrupts", || interrupted.proxy.interrupted() == times).await;
                    watch.is_lost()
                });
                assert!(!is_lost.await, "interrupted {times} times");
                Ok(())
            })
            .await;
        assert!(outcome.is_ok(), "interrupted {times} times: {outcome:?}");
        interrupted.assert_recovered("a ping", &mut conn).await;

        for lock in [interrupted.lock(), interrupted.two_locks()] {
            let guard = lock.acquire(conn).await.unwrap();
            interrupted.interrupt("").unwrap();
            let watched = guard.keep_alive(Duration::from_millis(1)).await.unwrap();
            until("the interrupts", || interrupted.proxy.interrupted() == times).await;
            assert!(!watched.is_lost(), "interrupted {times} times");
            conn = watched.into_guard().await.release().await.unwrap();
            interrupted.assert_recovered("a ping of a guard", &mut conn).await;
        }
    }
}

#[tokio::test]
async fn an_interrupted_rollback_is_retried() {
    for times in TIMES {
        let (interrupted, mut conn) = Interrupted::new(times).await;
        let failed = interrupted.lock().run_transaction(&mut conn, async |_| {
            interrupted.interrupt("ROLLBACK").unwrap();
            Err::<(), NamedLockError>(diesel::result::Error::NotFound.into())
        });
        let error = failed.await.unwrap_err();
        assert_matches!(error, NamedLockError::Database(diesel::result::Error::NotFound), "{times}");
        interrupted.assert_recovered("the roll-back of a transaction", &mut conn).await;

        for sql in ["", "ROLLBACK"] {
            let left_open: Outcome<_> = interrupted
                .lock()
                .run(&mut conn, async |conn| {
                    begin(conn).await?;
                    interrupted.interrupt(sql)
                })
                .await;
            let depth = match left_open {
                Err(NamedLockError::TransactionLeftOpen { depth, .. }) => depth,
                other => panic!("interrupted {times} times: {other:?}"),
            };
            assert_eq!(depth, Some(1));
            interrupted.assert_recovered("the roll-back of what was left open", &mut conn).await;
            interrupted
                .lock()
                .run_transaction(&mut conn, async |_| Outcome::Ok(()))
                .await
                .expect("a healthy connection");
        }
    }
}

/// diesel-async sends no `ROLLBACK` after a failed `COMMIT`. On a pooled connection, the next user's `BEGIN` would then
/// commit the closure's writes.
#[tokio::test]
async fn a_transaction_whose_commit_is_interrupted_is_rolled_back() {
    for times in TIMES {
        let ((interrupted, mut conn), table) = (Interrupted::new(times).await, unique_name("commit"));
        conn.batch_execute(&format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).await.unwrap();
        let written: Outcome<()> = interrupted
            .lock()
            .run_transaction(&mut conn, async |conn| {
                conn.batch_execute(&format!("INSERT INTO {table} VALUES (1)")).await?;
                interrupted.interrupt("")
            })
            .await;
        assert_matches!(written, Err(NamedLockError::Database(_)), "{times}");
        interrupted.assert_recovered("the commit of a transaction", &mut conn).await;
        begin(&mut conn).await.unwrap();
        assert_eq!(number(&mut conn, &format!("SELECT COUNT(*) AS number FROM {table}")).await, 0);
    }
}

/// The proxy interrupts Diesel's own `COMMIT` or `ROLLBACK`, so the crate rolls back by itself. With these settings, a
/// bare `ROLLBACK` would end the session or begin another transaction.
#[tokio::test]
async fn a_write_after_the_crates_rollback_is_committed_despite_completion_type() {
    for completion_type in ["RELEASE", "CHAIN"] {
        for outcome in [Ok(()), Err(diesel::result::Error::NotFound)] {
            let (interrupted, mut conn) = Interrupted::new(1).await;
            let table = table(&mut conn).await;
            let insert = format!("INSERT INTO {table} VALUES (1)");
            conn.batch_execute(&format!("SET completion_type = '{completion_type}'")).await.unwrap();
            let failed = interrupted.lock().run_transaction(&mut conn, async |conn| {
                conn.batch_execute(&insert).await?;
                interrupted.interrupt("")?;
                outcome
            });
            failed.await.unwrap_err();
            conn.batch_execute(&insert).await.expect(completion_type);
            let rows = common::number(&mut common::connect(), &format!("SELECT COUNT(*) AS number FROM {table}"));
            assert_eq!(rows, Some(1), "{completion_type}");
        }
    }
}

/// The proxy interrupts Diesel's own `COMMIT` or `ROLLBACK`, and then each of this crate's attempts to roll back.
#[tokio::test]
async fn a_transaction_that_cannot_be_rolled_back_is_not_committed_by_the_next_begin() {
    for outcome in [Ok(()), Err(diesel::result::Error::NotFound)] {
        let (interrupted, mut conn) = Interrupted::new(1 + ATTEMPTS).await;
        let table = table(&mut conn).await;
        let failed = interrupted.lock().run_transaction(&mut conn, async |conn| {
            conn.batch_execute(&format!("INSERT INTO {table} VALUES (1)")).await?;
            interrupted.interrupt("")?;
            outcome
        });
        assert!(failed.await.is_err());
        assert_free_soon(&interrupted.name);
        let _ = conn.batch_execute("BEGIN").await;
        assert_eq!(common::number(&mut common::connect(), &format!("SELECT COUNT(*) AS number FROM {table}")), Some(0));
    }
}

/// The caller must learn that the rollback failed, because committing the outer transaction would also commit the
/// closure's writes.
#[tokio::test]
async fn a_failed_rollback_to_a_savepoint_is_reported_instead_of_the_error_of_the_closure() {
    let (interrupted, conn) = Interrupted::new(1).await;
    let mut guard = interrupted.lock().acquire(conn).await.unwrap();
    begin(&mut *guard).await.unwrap();
    interrupted.interrupt("ROLLBACK TO").unwrap();
    let reported = guard.transaction(async |_| Err::<(), _>(diesel::result::Error::NotFound)).await;
    assert_matches!(reported, Err(diesel::result::Error::DatabaseError(..)));
}

/// Once `is_lost()` has returned `true`, the section must return `Lost`. Interrupted pings don't end the session by
/// themselves, so the release could otherwise still succeed.
#[tokio::test]
async fn a_section_is_lost_if_every_attempt_of_a_ping_is_interrupted() {
    let (interrupted, mut conn) = Interrupted::new(ATTEMPTS).await;
    let section = interrupted.lock().run(&mut conn, async |conn| {
        interrupted.interrupt("")?;
        let computes = conn.keep_alive_while(AMPLE_TIME, async |watch| {
            until("the loss", || watch.is_lost() && !is_alive(interrupted.session)).await;
            // Keep the closure running for a while after the pings have stopped, as a real computation might.
            tokio::time::sleep(Duration::from_millis(200)).await;
        });
        computes.await;
        Ok(())
    });
    let lost = section.await;
    assert_matches!(lost, Err(NamedLockError::Lost { .. }));
}

#[tokio::test]
async fn a_guard_is_lost_if_every_attempt_of_a_ping_is_interrupted() {
    let (interrupted, conn) = Interrupted::new(ATTEMPTS).await;
    let guard = interrupted.lock().acquire(conn).await.unwrap();
    interrupted.interrupt("IS_USED_LOCK").unwrap();
    let watched = guard.keep_alive(AMPLE_TIME).await.unwrap();
    until("the loss", || watched.is_lost()).await;
    let lost = watched.into_guard().await.release().await.map(drop).unwrap_err();
    assert_matches!(lost.error, NamedLockError::Lost { .. }, "{lost:?}");
    assert_free_soon(&interrupted.name);
}

#[tokio::test]
async fn a_section_that_does_not_get_its_lock_restores_wait_timeout() {
    let (interrupted, mut conn) = Interrupted::new(0).await;
    let _elsewhere = hold_elsewhere(&interrupted.name);
    assert_eq!(interrupted.lock_with_idle_limit().try_run(&mut conn, async |_| Outcome::Ok(())).await.unwrap(), None);
    assert_eq!(wait_timeout(&mut conn).await, interrupted.wait_timeout);
}

#[tokio::test]
async fn sections_work_with_an_sql_select_limit_of_zero() {
    let (name, mut conn) = (unique_name("no_rows"), connect().await);
    let own = id(&mut conn).await;
    conn.batch_execute("SET SESSION sql_select_limit = 0").await.unwrap();
    for lock in [NamedLock::new(&*name).unwrap(), NamedLock::new(&*name).unwrap().idle_limit(AMPLE_TIME).reentrant()] {
        let outcome: Outcome<_> = lock.run(&mut conn, async |conn| conn.still_holds(&*name).await).await;
        assert_matches!(outcome, Ok(true), "{lock:?}");
    }
    assert_eq!(holder(&name), None);
    assert!(is_alive(own));
}

/// The retry depends on the number of the first error, so a second failure must not overwrite that number. On MariaDB,
/// an interrupted statement sometimes also records error 1064.
#[tokio::test]
async fn a_query_in_a_transaction_is_retried_although_the_query_for_its_error_number_fails() {
    let (Interrupted { proxy, name, .. }, mut conn) = Interrupted::new(1).await;
    begin(&mut conn).await.unwrap();
    proxy.interrupt(1, "DATABASE()");
    conn.set_instrumentation(before_statement(1, "@@max_error_count", move || {
        proxy.fail_with(1064, "@@max_error_count");
    }));
    SingletonJob::new(name).unwrap().per_database().lock_name_on(&mut conn).await.unwrap();
}

#[tokio::test]
async fn a_killed_session_causes_at_most_twenty_failing_queries() {
    for has_transaction in [false, true] {
        let (mut conn, failures) = (connect().await, testkit::hooks::Failures::default());
        diesel_async::AsyncConnection::set_instrumentation(&mut conn, failures.hook());
        let (session, lock) =
            (id(&mut conn).await, NamedLock::new(unique_name("killed")).unwrap().idle_limit(testkit::common::NEVER));
        let work = async |_: &mut AsyncDbConnection| {
            testkit::common::kill(session);
            until("the session to be gone", || !testkit::common::is_alive(session)).await;
            Ok::<_, NamedLockError>(())
        };
        if has_transaction { lock.run_transaction(&mut conn, work).await } else { lock.run(&mut conn, work).await }
            .unwrap_err();
        assert!(failures.count() <= 20, "{}", failures.count());
    }
}
