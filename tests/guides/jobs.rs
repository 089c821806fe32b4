//! Tests the job recipes from docs/jobs.md and from the crate's front page.

use std::{
    sync::mpsc::{self, TryRecvError},
    thread,
    time::Duration,
};

use diesel::{connection::SimpleConnection, prelude::*, r2d2::Pool};
use diesel_named_lock::{
    NamedLockError,
    job::{JobError, JobOutcome, JobState, SingletonJob},
    migration::{MIGRATIONS, MigrationExt},
};
use test_server::Server;
use testkit::{
    clusters::{connect_to, in_parallel, kill_9, start},
    common::*,
    database::database,
    proxy::Proxy,
};

use crate::copied::{
    bounded_run::run_for_at_most, front_page, nightly, startup::every_few_minutes, timer::invoices_at_midnight,
    two_schedules::back_up, waiting_switch::tick_and_wait,
};

const MIDNIGHT: u32 = 1_900_022_400;
const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn a_daily_job_never_runs_if_it_shares_its_name_with_an_hourly_job() {
    for schedule in [SingletonJob::once_per, SingletonJob::at_most_every] {
        for (daily, expected) in [("backup", [48, 0]), ("backup:full", [48, 2])] {
            let database = database();
            let mut conn = database.connect();
            conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
            let jobs = [("backup", HOUR), (daily, 24 * HOUR)]
                .map(|(name, time)| schedule(SingletonJob::new(name).unwrap().per_database(), time));
            let mut runs = [0; 2];
            for hour in 0..48 {
                conn.batch_execute(&format!("SET timestamp = {}", MIDNIGHT + hour * 3600)).unwrap();
                for (job, runs) in jobs.iter().zip(&mut runs) {
                    *runs += u32::from(job.run(&mut conn, |_| QueryResult::Ok(())).unwrap() == JobOutcome::Ran(()));
                }
            }
            assert_eq!(runs, expected, "{jobs:?}");
        }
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
fn the_full_backup_waits_for_the_incremental_one_and_then_runs() {
    let database = database();
    let [mut here, mut there] = [(); 2].map(|()| database.pool_of_one().get().unwrap());
    here.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    let incremental = SingletonJob::new("backup:incremental").unwrap().once_per(HOUR);
    let full = SingletonJob::new("backup:full").unwrap().once_per(24 * HOUR);
    let (waiter, mut second) = (id(&mut there), None);
    let first = back_up(&incremental, &mut here, |_| {
        second = Some(thread::spawn(move || back_up(&full, &mut there, |_| Ok(()))));
        wait_until_waiting(waiter);
        Ok(())
    });
    assert_eq!(first.unwrap(), JobOutcome::Ran(()));
    assert_eq!(second.unwrap().join().unwrap().unwrap(), JobOutcome::Ran(()));
}

/// Starts a private server, because the recipe's lock has a fixed name that another test uses on the shared server.
/// Returns the server, a connection to it, and a daily job.
fn daily_backup() -> (Server, MysqlConnection, SingletonJob) {
    let server = start(&[]);
    let mut conn = connect_to(&server);
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    (server, conn, SingletonJob::new("backup:full").unwrap().once_per(24 * HOUR))
}

#[test]
fn a_backup_that_fails_after_its_session_was_killed_returns_its_own_error() {
    let (server, mut conn, job) = daily_backup();
    let (session, mut killer) = (id(&mut conn), connect_to(&server));
    let failed = back_up(&job, &mut conn, |watch| {
        killer.batch_execute(&format!("KILL {session}")).unwrap();
        wait_until("the loss to be noticed", || watch.is_lost());
        anyhow::bail!("the disk is full")
    });
    assert_eq!(failed.unwrap_err().to_string(), "the disk is full");
}

#[test]
fn a_backup_sees_the_loss_of_its_locks_when_the_server_restarts() {
    let (mut server, mut conn, job) = daily_backup();
    let lost = back_up(&job, &mut conn, |watch| {
        assert!(!watch.is_lost());
        kill_9(&server);
        server.start_again().unwrap();
        wait_until("the loss to be noticed", || watch.is_lost());
        Ok(())
    });
    let error = lost.unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(JobError::Lock(NamedLockError::Lost { .. }))), "{error}");
    assert_eq!(back_up(&job, &mut connect_to(&server), |_| Ok(())).unwrap(), JobOutcome::Ran(()));
}

mod slow {
    use super::*;

    /// If each call waited until the backup ended, the waiting calls would use up the server's connections.
    #[test]
    fn a_call_during_a_long_backup_stops_waiting_and_returns_busy() {
        let (server, mut conn, job) = daily_backup();
        let mut long_backup = connect_to(&server);
        assert_eq!(get_lock(&mut long_backup, "backup", 0), Some(1));
        let call = thread::spawn(move || back_up(&job, &mut conn, |_| Ok(())));
        wait_at_most(2 * PATIENCE, "the call to stop waiting", || call.is_finished());
        let outcome = call.join().unwrap().unwrap();
        assert!(matches!(outcome, JobOutcome::Busy(Some(_))), "{outcome:?}");
    }
}

#[test]
fn during_the_switch_to_per_database_a_key_waits_for_the_run_of_another_key_and_then_runs() {
    let database = database();
    let (mut old_host, mut new_host) = (database.connect(), database.pool_of_one().get().unwrap());
    old_host.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    let job = SingletonJob::new(&database.name).unwrap().wait_for_lock(NEVER).idle_limit(NEVER);
    let (waiter, key_b) = (id(&mut new_host), job.clone().once_for("b"));
    let outcome = job.once_for("a").run(&mut old_host, |_| {
        let call = thread::spawn(move || tick_and_wait(&mut new_host, &key_b, NEVER, NEVER, |_| Ok(())));
        wait_until_waiting(waiter);
        QueryResult::Ok(call)
    });
    let Ok(JobOutcome::Ran(call)) = outcome else { panic!("{outcome:?}") };
    assert_eq!(call.join().unwrap().unwrap(), JobOutcome::Ran(()));
}

#[test]
fn during_the_switch_to_per_database_a_frozen_waiter_loses_the_old_lock_after_the_idle_limit() {
    let (name, limit, proxy) = (unique_name("switch"), Duration::from_secs(10), Proxy::to(server()));
    let job = SingletonJob::new(&name).unwrap().once_for("b").wait_for_lock(NEVER).idle_limit(limit);
    let pool = Pool::builder().max_size(1).build(Manager::new(proxy.url())).unwrap();
    let (mut old_host, mut frozen) = (hold_elsewhere(&name), pool.get().unwrap());
    let waiter = id(&mut frozen);
    let call = thread::spawn(move || tick_and_wait(&mut frozen, &job, NEVER, limit, |_| Ok(())));
    wait_until_waiting(waiter);
    // To the server, a network partition looks the same as a frozen host.
    proxy.partition();
    release_lock(&mut old_host.conn, &name);
    // The withheld response is the grant of the old lock.
    proxy.until_withheld();
    assert_free_soon(&name);
    proxy.close();
    call.join().unwrap().unwrap_err();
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
            let outcome = invoices_at_midnight().unwrap().run(&mut conn, |_| QueryResult::Ok(()));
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
    assert!(matches!(state, JobState::Failed { .. }), "{state:?}");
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
