//! Tests the job recipes from docs/jobs.md and from the crate's front page.

use std::{
    assert_matches,
    sync::mpsc::{self, TryRecvError},
    thread,
    time::Duration,
};

use diesel::{connection::SimpleConnection, prelude::*, r2d2::Pool};
use diesel_named_lock::{
    NamedLockExt,
    job::{JobOutcome, JobState, SingletonJob},
    migration::{MIGRATIONS, MigrationExt},
};
use testkit::{
    clusters::{connect_to, in_parallel, start},
    common::*,
    database::database,
    proxy::Proxy,
};

use crate::copied::{
    billing::bill, bounded_run::run_for_at_most, front_page, interest, nightly, paced_keys::send_next,
    startup::every_few_minutes,
};

const MIDNIGHT: u32 = 1_900_022_400;
const HOUR: Duration = Duration::from_hours(1);

#[test]
fn the_first_example_adds_the_interest_once_a_day() {
    let database = database();
    let mut conn = database.pool_of_one().get().unwrap();
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    conn.batch_execute("CREATE TABLE loans (debt BIGINT); INSERT INTO loans VALUES (10000)").unwrap();
    for (hour, debt) in [(2, 10_001), (25, 10_001), (26, 10_002)] {
        conn.batch_execute(&format!("SET timestamp = {}", MIDNIGHT + hour * 3600)).unwrap();
        interest::tick(&mut conn).unwrap();
        assert_eq!(number(&mut database.connect(), "SELECT debt AS number FROM loans"), Some(debt));
    }
}

#[test]
fn each_wallet_is_billed_once_a_month_under_its_own_lock() {
    let database = database();
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    conn.batch_execute("CREATE TABLE wallets (id INT KEY, balance INT); INSERT INTO wallets VALUES (1, 9), (2, 9)")
        .unwrap();
    for (month, wallet, balance) in [("2026-11", 1, 8), ("2026-11", 2, 8), ("2026-11", 1, 8), ("2026-12", 1, 7)] {
        let _ = bill(&mut conn, month, wallet).unwrap();
        let query = format!("SELECT balance AS number FROM wallets WHERE id = {wallet}");
        assert_eq!(number(&mut database.connect(), &query), Some(balance));
    }
}

#[test]
fn only_the_sessions_isolation_level_applies_to_the_work_of_run_transaction() {
    let database = database();
    let (mut conn, mut other) = (database.connect(), database.connect());
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    conn.batch_execute("CREATE TABLE orders (id INT)").unwrap();
    for (scope, sees_new_row) in [("", false), ("SESSION", true)] {
        conn.batch_execute(&format!("SET {scope} TRANSACTION ISOLATION LEVEL READ COMMITTED")).unwrap();
        let job = SingletonJob::new(unique_name("isolation")).unwrap().once_for("today");
        let outcome = job.run_transaction(&mut conn, |conn| {
            const COUNT: &str = "SELECT COUNT(*) AS number FROM orders";
            let before = number(conn, COUNT);
            other.batch_execute("INSERT INTO orders VALUES (1)").map(|()| number(conn, COUNT) > before)
        });
        assert_eq!(outcome, Ok(JobOutcome::Ran(sees_new_row)), "{scope}");
    }
}

#[test]
fn at_most_every_limits_failed_runs_only_with_a_retry_option() {
    let database = database();
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    let job = |name| SingletonJob::new(unique_name(name)).unwrap().at_most_every(HOUR);
    let jobs = [job("default"), job("backoff").retry_backoff(HOUR, HOUR), job("once").max_attempts(1)];
    let fail = |_: &mut _| Err::<(), _>(anyhow::anyhow!("the disk is full"));
    assert_eq!(jobs.map(|job| (0..5).filter(|_| job.run(&mut conn, fail).is_err()).count()), [5, 1, 1]);
}

#[test]
fn a_second_job_paces_the_keys_and_stores_each_once_despite_failures_kills_and_concurrent_callers() {
    const KEYS: [&str; 4] = ["a", "b", "c", "d"];
    let database = database();
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    conn.batch_execute("CREATE TABLE sent (id SERIAL, mail CHAR); CREATE TABLE faults (kills INT)").unwrap();
    for hour in 0..5 {
        let call = || {
            let mut host = database.connect();
            host.batch_execute(&format!("SET timestamp = {}", MIDNIGHT + hour * 3600)).unwrap();
            send_next(&mut host, &KEYS)
        };
        if hour < 2 {
            conn.batch_execute(&format!("INSERT INTO faults VALUES ({hour})")).unwrap();
            call().unwrap_err();
            ["shop:mail", "shop:mail:pace"].into_iter().for_each(assert_free_soon);
            conn.batch_execute("DELETE FROM faults").unwrap();
        }
        thread::scope(|scope| drop([(); 3].map(|()| scope.spawn(|| drop(call().unwrap())))));
        let sent = diesel::dsl::sql::<diesel::sql_types::Text>("SELECT mail FROM sent ORDER BY id");
        assert_eq!(sent.load::<String>(&mut conn).unwrap(), KEYS[..KEYS.len().min(hour as usize + 1)]);
    }
}

#[test]
fn a_nightly_timer_misses_no_night_while_a_backfill_is_running() {
    let database = database();
    let (mut conn, mut backfill) = (database.connect(), database.connect());
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            for key in (0..).take_while(|_| ended.try_recv() == Err(TryRecvError::Empty)) {
                let job = SingletonJob::new("shop:invoices").unwrap().per_database().once_for(key).lock_per_key();
                let _ = job.run(&mut backfill, |_| QueryResult::Ok(())).unwrap();
            }
        });
        for night in 0..60 {
            conn.batch_execute(&format!("SET timestamp = {}", MIDNIGHT + night * 86_400)).unwrap();
            let job =
                SingletonJob::new("shop:invoices").unwrap().per_database().once_per(24 * HOUR).wait_for_lock(HOUR);
            let outcome = job.run(&mut conn, |_| QueryResult::Ok(()));
            assert_eq!(outcome, Ok(JobOutcome::Ran(())), "night {night}");
        }
    });
}

#[test]
fn work_that_hangs_is_recorded_as_failed_and_another_host_retries_it() {
    let database = database();
    let [mut here, mut there] = [(); 2].map(|()| database.pool_of_one().get().unwrap());
    here.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    let job = SingletonJob::new("shop:report").unwrap().per_database().once_for("today");
    let (_hanging, never) = mpsc::channel::<()>();
    let hung = run_for_at_most(Duration::from_millis(100), &job, &mut here, move |_| Ok(never.recv()?));
    assert!(hung.unwrap_err().to_string().contains("has hung"));
    let state = job.status(&mut there).unwrap().unwrap().state;
    assert_matches!(state, JobState::Failed { .. });
    assert_eq!(run_for_at_most(NEVER, &job, &mut there, |_| Ok(())).unwrap(), JobOutcome::Ran(()));
}

#[test]
fn max_attempts_limits_how_often_hanging_work_is_started() {
    let database = database();
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    let job = SingletonJob::new("shop:report").unwrap().per_database().once_for("today").max_attempts(3);
    let has_hung = [(); 5].map(|()| {
        let (_hanging, never) = mpsc::channel::<()>();
        run_for_at_most(Duration::from_millis(10), &job, &mut conn, move |_| Ok(never.recv()?)).is_err()
    });
    assert_eq!(has_hung, [true, true, true, false, false]);
}

#[test]
fn after_a_failover_a_default_pool_recovers_with_at_most_one_failed_tick_per_connection() {
    let [old, new] = in_parallel(|_| start(&[]));
    for mut conn in [&old, &new].map(connect_to) {
        conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
        conn.batch_execute(
            "CREATE TABLE carts (id INT); CREATE TABLE clean_ups (id INT);
             CREATE USER app@localhost; GRANT ALL ON test.* TO app@localhost",
        )
        .unwrap();
    }
    let proxy = Proxy::to(&old);
    let pools = [(); 3].map(|()| Pool::new(Manager::new(proxy.url().replace("root", "app"))).unwrap());
    // Connections that have never seen a writable server are replaced at a limited rate, which ticks without a pause
    // would exceed. So let each connection run a section first.
    for pool in &pools {
        for mut conn in Vec::from_iter((0..pool.max_size()).map(|_| pool.get().unwrap())) {
            conn.with_named_lock("used", AMPLE_TIME, |_| QueryResult::Ok(())).unwrap();
        }
    }
    proxy.redirect_to(&new);
    connect_to(&old).batch_execute("SET GLOBAL read_only = ON").unwrap();
    assert!((0..=pools[0].max_size()).any(|_| nightly::tick(&mut pools[0].get().unwrap()).is_ok()));
    assert!((0..=pools[1].max_size()).any(|_| front_page::tick(&mut pools[1].get().unwrap()).is_ok()));
    // The README's job has the same name as the front page's, so make it due again.
    connect_to(&new).batch_execute("DELETE FROM named_lock_ledger").unwrap();
    assert!((0..=pools[2].max_size()).any(|_| every_few_minutes(&mut pools[2].get().unwrap()).is_ok()));
    assert_eq!(number(&mut connect_to(&new), "SELECT COUNT(*) AS number FROM clean_ups"), Some(1));
}

#[test]
fn the_error_of_the_readmes_job_can_leave_a_thread_and_converts_to_anyhow() {
    let without_ledger = database();
    let pool = without_ledger.pool_of_one();
    let call = thread::spawn(move || anyhow::Ok(every_few_minutes(&mut pool.get()?)?));
    let error = call.join().unwrap().unwrap_err();
    assert!(error.to_string().contains("named_lock_ledger"), "{error}");
}

#[test]
fn a_ledger_that_is_converted_for_a_dump_has_a_portable_collation_and_keeps_its_runs() {
    const CONVERT: &str = "ALTER TABLE named_lock_ledger CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_unicode_ci";
    assert!(include_str!("../../docs/deployments.md").contains(CONVERT));
    let database = database();
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    let job = SingletonJob::new("shop:Größe").unwrap().per_database().once_for("März");
    job.run(&mut conn, |_| Err::<(), _>(anyhow::anyhow!("5 € are missing"))).unwrap_err();
    let before = job.status(&mut conn).unwrap().unwrap();
    conn.batch_execute(CONVERT).unwrap();
    let others = "SELECT COUNT(*) AS number FROM information_schema.COLUMNS
        WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 'named_lock_ledger'
        AND COLLATION_NAME <> 'utf8mb4_unicode_ci'";
    assert_eq!(number(&mut conn, others), Some(0));
    assert_eq!(job.status(&mut conn).unwrap(), Some(before));
    assert_eq!(job.run(&mut conn, |_| QueryResult::Ok(())), Ok(JobOutcome::Ran(())));
}
