//! Tests sections with transactions that raw SQL, a procedure or `SET autocommit = 0` has begun.

use std::{assert_matches, thread};

use diesel::{connection::SimpleConnection, prelude::*, sql_query};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt, permits::Permits, pool::NamedLockPool};
use testkit::{
    backend::DbConnection,
    common::*,
    database::{Database, database},
    hooks::before_each_statement,
};

type Outcome<T = ()> = Result<T, NamedLockError>;

const WRITE: &str = "INSERT INTO stock VALUES (1)";
const COUNT: &str = "SELECT COUNT(*) AS number FROM stock";
const BEGINNINGS: [&str; 4] = ["BEGIN", "SELECT 1; START TRANSACTION", "CALL begin_work()", "SET autocommit = 0"];

fn shop() -> Database {
    let database = database();
    let mut conn = database.connect();
    conn.batch_execute("CREATE TABLE stock (amount INT)").unwrap();
    conn.batch_execute("CREATE PROCEDURE begin_work() START TRANSACTION").unwrap();
    database
}

fn begin_and_write(conn: &mut DbConnection, begin: &str) -> Outcome {
    match begin.starts_with("CALL") {
        true => sql_query(begin).execute(conn).map(drop)?,
        false => conn.batch_execute(begin)?,
    }
    Ok(sql_query(WRITE).execute(conn).map(drop)?)
}

fn locks(name: &str) -> [NamedLock; 3] {
    let several = NamedLock::all_of([name, &format!("{name}2")]);
    [NamedLock::new(name).unwrap(), several.unwrap(), Permits::new(name, 1).unwrap().permit()]
}

#[track_caller]
fn assert_refused(ran: Outcome) {
    assert_matches!(ran, Err(NamedLockError::OpenTransaction { depth: 0, .. }));
}

#[track_caller]
fn assert_rolled_back(ran: Outcome) {
    assert_matches!(ran, Err(NamedLockError::TransactionLeftOpen { depth: Some(0), .. }));
}

#[test]
fn a_transaction_that_the_closure_leaves_open_is_rolled_back() {
    let shop = shop();
    for has_own_hook in [false, true] {
        let mut conn = shop.connect();
        if has_own_hook {
            conn.set_instrumentation(before_each_statement(|_| {}));
        }
        for lock in locks(&unique_name("raw")) {
            for begin in BEGINNINGS {
                assert_rolled_back(lock.run(&mut conn, |conn| begin_and_write(conn, begin)));
                assert_eq!(number(&mut conn, &format!("SELECT ({COUNT}) + @@autocommit AS number")), Some(1));
            }
            let mut guard = lock.acquire(shop.connect()).unwrap();
            begin_and_write(&mut guard, "BEGIN").unwrap();
            assert_rolled_back(guard.release().map(drop).map_err(Into::into));
        }
    }
}

#[test]
fn a_new_lock_is_refused_inside_a_transaction_which_stays_open() {
    let shop = shop();
    for lock in locks(&unique_name("raw")) {
        // The first case has a connection on which no section has run yet.
        let mut conn = shop.connect();
        for begin in BEGINNINGS {
            begin_and_write(&mut conn, begin).unwrap();
            assert_refused(lock.run_transaction(&mut conn, |_| Ok(())));
            assert_eq!([&mut conn, &mut shop.connect()].map(|conn| number(conn, COUNT)), [Some(1), Some(0)]);
            conn.batch_execute("ROLLBACK; SET autocommit = 1").unwrap();
            lock.run(&mut conn, |_| Outcome::Ok(())).unwrap();
        }
    }
}

#[test]
fn a_raw_transaction_that_ends_inside_the_section_is_stored_and_may_reenter() {
    let (shop, lock) = (shop(), NamedLock::new(unique_name("raw")).unwrap());
    let mut conn = shop.connect();
    for begin in BEGINNINGS {
        let ran = lock.run(&mut conn, |conn| {
            begin_and_write(conn, begin)?;
            lock.clone().reentrant().run(conn, |conn| conn.batch_execute(WRITE))?;
            conn.batch_execute("COMMIT")?;
            Outcome::Ok(())
        });
        ran.unwrap();
    }
    assert_eq!(number(&mut shop.connect(), COUNT), Some(8));
}

#[test]
fn a_reentrant_transaction_is_refused_because_its_begin_would_commit_the_raw_one() {
    let shop = shop();
    let mut conn = shop.connect();
    for lock in locks(&unique_name("raw")) {
        let reenter = |conn: &mut DbConnection| lock.clone().reentrant().run_transaction(conn, |_| Outcome::Ok(()));
        for begin in BEGINNINGS {
            let ran = lock.run(&mut conn, |conn| {
                reenter(conn)?;
                begin_and_write(conn, begin)?;
                assert_refused(reenter(conn));
                Outcome::Ok(conn.batch_execute("ROLLBACK; SET autocommit = 1")?)
            });
            ran.unwrap();
        }
    }
    assert_eq!(number(&mut conn, COUNT), Some(0));
}

#[test]
fn an_inner_section_does_not_hide_that_the_outer_closure_has_switched_autocommit_off() {
    let shop = shop();
    assert_rolled_back(shop.connect().with_named_lock(unique_name("outer"), AMPLE_TIME, |conn| {
        conn.batch_execute("SET autocommit = 0")?;
        conn.with_named_lock(unique_name("inner"), AMPLE_TIME, |_| Outcome::Ok(()))?;
        Ok(conn.batch_execute(WRITE)?)
    }));
}

#[test]
fn a_session_that_begins_without_autocommit_or_chains_its_commits_is_not_checked() {
    let shop = shop();
    for setting in ["SET autocommit = 0", "SET completion_type = 'CHAIN'; BEGIN"] {
        let (name, mut conn) = (unique_name("raw"), shop.connect());
        begin_and_write(&mut conn, setting).unwrap();
        conn.with_named_lock_transaction(&name, AMPLE_TIME, |conn| conn.batch_execute(WRITE)).unwrap();
        conn.with_named_lock(&name, AMPLE_TIME, |conn| conn.batch_execute(WRITE)).unwrap();
        conn.batch_execute("COMMIT").unwrap();
    }
    assert_eq!(number(&mut shop.connect(), COUNT), Some(6));
}

#[test]
fn the_check_keeps_the_options_of_the_next_transaction() {
    let shop = shop();
    let mut conn = shop.connect();
    conn.batch_execute("SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED").unwrap();
    let mut writer = shop.connect();
    begin_and_write(&mut writer, "BEGIN").unwrap();
    let seen =
        conn.with_named_lock_transaction(unique_name("raw"), AMPLE_TIME, |conn| Outcome::Ok(number(conn, COUNT)));
    assert_eq!(seen.unwrap(), Some(1));
}

#[test]
fn a_pool_replaces_a_connection_that_came_back_with_a_transaction() {
    let (shop, name) = (shop(), unique_name("raw"));
    let pool = shop.pool_of_one();
    let locks = NamedLockPool::new(pool.clone());
    let write = |conn: &mut DbConnection| Outcome::Ok(conn.batch_execute(WRITE)?);
    begin_and_write(&mut pool.get().unwrap(), "BEGIN").unwrap();
    assert_refused(pool.get().unwrap().with_named_lock(&name, AMPLE_TIME, |conn| write(conn)));
    pool.get().unwrap().with_named_lock(&name, AMPLE_TIME, |conn| write(conn)).unwrap();
    for leak in [&format!("BEGIN; {WRITE}"), "SET autocommit = 0"] {
        pool.get().unwrap().batch_execute(leak).unwrap();
        locks.with_named_lock(&name, AMPLE_TIME, |conn| write(conn)).unwrap();
    }
    assert_eq!(number(&mut shop.connect(), COUNT), Some(3));
}

#[test]
fn a_hand_off_passes_on_neither_a_transaction_nor_autocommit_off() {
    for (is_grouped, leak) in
        [(false, "BEGIN"), (true, "BEGIN"), (false, "SET autocommit = 0"), (true, "SET autocommit = 0")]
    {
        let (shop, name) = (shop(), unique_name("raw"));
        let builder = NamedLockPool::builder(shop.pool_of_one()).max_hand_off_time(NEVER);
        let locks = if is_grouped { builder.group_confirmation() } else { builder }.build();
        let section = |sql| locks.with_named_lock(&name, AMPLE_TIME, |conn| Outcome::Ok(conn.batch_execute(sql)?));
        thread::scope(|scope| {
            // The first hand-off starts a group, so that the second one could go without a confirmation.
            let queued = locks.with_named_lock(&name, AMPLE_TIME, |_| {
                let mut queued = 0;
                Outcome::Ok([leak, WRITE].map(|sql| {
                    let thread = scope.spawn(move || section(sql));
                    queued += 1;
                    wait_until("the thread to queue", || locks.total_waiting() == queued);
                    thread
                }))
            });
            let [leaked, written] = queued.unwrap().map(|thread| thread.join().unwrap());
            assert_eq!(leaked.is_err(), leak == "BEGIN", "{leaked:?}");
            written.unwrap();
        });
        assert_eq!(number(&mut shop.connect(), COUNT), Some(1));
    }
}

#[cfg(all(feature = "job", feature = "fence", feature = "migrations"))]
#[test]
fn jobs_and_fences_commit_no_raw_transaction() {
    use diesel_named_lock::{
        fence::{FenceError, next_token},
        job::{JobError, SingletonJob},
        migration::{MIGRATIONS, MigrationExt},
    };
    let (shop, name) = (shop(), unique_name("raw"));
    let mut conn = shop.connect();
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    let job = SingletonJob::new(&name).unwrap().once_for(1);
    let run = |conn: &mut DbConnection| match job.run(conn, |conn| Ok::<_, JobError>(begin_and_write(conn, "BEGIN")?)) {
        Err(JobError::Lock(error)) => Err(error),
        other => panic!("{other:?}"),
    };
    assert_rolled_back(run(&mut conn));
    begin_and_write(&mut conn, "BEGIN").unwrap();
    assert_refused(run(&mut conn));
    conn.batch_execute("ROLLBACK").unwrap();
    assert_rolled_back(conn.with_named_lock(&name, AMPLE_TIME, |conn| {
        begin_and_write(conn, "BEGIN")?;
        assert_matches!(next_token(conn, &name), Err(FenceError::InTransaction { .. }));
        Ok(())
    }));
    assert_eq!(number(&mut conn, COUNT), Some(0));
}
