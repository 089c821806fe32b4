//! Tests recovery from a switchover that leaves the old primary running in read-only mode, with its connections open.

use std::{assert_matches, time::Duration};

use diesel::{Connection, connection::SimpleConnection};
use diesel_named_lock::{
    NamedLock, NamedLockError, NamedLockExt, fence,
    job::{JobError, JobOutcome, SingletonJob},
    leadership::LeaderElection,
    migration::{MIGRATIONS, MigrationExt},
    nonblocking,
    permits::{Permits, SharedLock},
    pool::NamedLockPool,
};
use test_server::Server;
use testkit::{
    clusters::{connect_to, in_parallel, start},
    common::*,
    ignoring::ignoring_pool,
    proxy::Proxy,
};
use tokio::time::timeout;

use crate::fixture::*;

/// Two servers behind one proxy, which initially connects to the first server.
struct Pair {
    proxy: Proxy,
    servers: [Server; 2],
}

impl Pair {
    fn new() -> Self {
        let servers = in_parallel(|_| start(&[]));
        servers.iter().for_each(|server| prepare(&mut connect_to(server)));
        Self { proxy: Proxy::to(&servers[0]), servers }
    }

    /// Returns the URL for an account that can't write to a read-only server. The database `test` has the crate's
    /// tables, and the database `plain` has no tables.
    fn url(&self, database: &str) -> String {
        self.proxy.url().replace("root", "app").replace("/test", &format!("/{database}"))
    }

    fn switch_over(&self) {
        self.proxy.redirect_to(&self.servers[1]);
        set_read_only(&self.servers[0], true);
    }

    fn is_held_on_the_new_primary(&self, name: &str) -> bool {
        number(&mut connect_to(&self.servers[1]), &format!("SELECT IS_FREE_LOCK('{name}') AS number")) == Some(0)
    }
}

/// Creates the crate's tables, the empty database `plain`, and the account `app`.
fn prepare(conn: &mut DbConnection) {
    conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    conn.batch_execute(
        "CREATE DATABASE plain; CREATE USER app@localhost; GRANT SELECT, INSERT, UPDATE ON *.* TO app@localhost",
    )
    .unwrap();
}

fn set_read_only(server: &Server, is_on: bool) {
    connect_to(server).batch_execute(&format!("SET GLOBAL read_only = {is_on}")).unwrap();
}

/// Returns a job whose lock is granted on a read-only server, so that the server refuses the record of its start.
fn job() -> SingletonJob {
    SingletonJob::new(unique_name("job")).unwrap().once_for(1).allow_read_only()
}

fn candidate(name: &str, url: &str) -> LeaderElection<DbConnection> {
    let url = url.to_owned();
    LeaderElection::new(name, move || DbConnection::establish(&url)).unwrap()
}

fn async_candidate(name: &str, url: &str) -> nonblocking::leadership::LeaderElection<AsyncDbConnection> {
    let url = url.to_owned();
    nonblocking::leadership::LeaderElection::new(name, move || establish(&url)).unwrap()
}

#[track_caller]
fn assert_read_only<T: std::fmt::Debug>(outcome: Result<T, impl ToString>) {
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains("read-only"), "{error}");
}

#[tokio::test]
async fn a_pooled_connection_on_which_a_write_is_refused_as_read_only_is_replaced() {
    let pair = Pair::new();
    let url = pair.url("test");
    let [jobs, tokens, candidates] = [(); 3].map(|()| default_r2d2(&url));
    let (bb8, deadpool) = (bb8_of(&url, 10), deadpool_of(&url, 10));
    drop((bb8.get().await.unwrap(), deadpool.get().await.unwrap()));
    pair.switch_over();

    let run_job = |mut conn| job().run(&mut conn, |_| Ok::<_, JobError>(()));
    [(); 10].map(|()| jobs.get().unwrap()).map(run_job).into_iter().for_each(assert_read_only);
    assert_eq!(run_job(jobs.get().unwrap()).unwrap(), JobOutcome::Ran(()));

    for mut conn in [(); 10].map(|()| tokens.get().unwrap()) {
        let lock = NamedLock::new("token").unwrap().allow_read_only();
        let token = lock.run(&mut conn, |conn| Outcome::Ok(fence::next_token(conn, "token")));
        assert_matches!(token.expect("the lock is kept"), Err(fence::FenceError::NoToken { .. }));
    }
    tokens.get().unwrap().with_named_lock("token", AMPLE_TIME, |conn| fence::next_token(conn, "token")).unwrap();

    let job = nonblocking::job::SingletonJob::from(job());
    for is_replaced in [false, true] {
        let on_bb8 = job.run(&mut bb8.get().await.unwrap(), async |_| Ok::<_, JobError>(())).await;
        let on_deadpool = job.run(&mut deadpool.get().await.unwrap(), async |_| Ok::<_, JobError>(())).await;
        assert_eq!([on_bb8.is_ok(), on_deadpool.is_ok()], [is_replaced; 2]);
    }

    let election = LeaderElection::new("leader", move || candidates.get()).unwrap().longest_pause(SECOND / 10);
    let _leader = election.campaign(AMPLE_TIME).unwrap();
    assert!(pair.is_held_on_the_new_primary("leader"));
}

#[test]
fn a_pool_that_reuses_broken_connections_moves_to_the_new_primary() {
    let pair = Pair::new();
    let [jobs, candidates] = [(); 2].map(|()| ignoring_pool(&pair.url("test")));
    let election = LeaderElection::new("leader", move || candidates.get()).unwrap();
    election.campaign(AMPLE_TIME).unwrap().resign().unwrap();
    pair.switch_over();
    let run_job = || job().run(&mut jobs.get().unwrap(), |_| Ok::<_, JobError>(()));
    assert_read_only(run_job());
    assert_eq!(run_job().unwrap(), JobOutcome::Ran(()));
    let _leader = election.campaign(AMPLE_TIME).unwrap();
    assert!(pair.is_held_on_the_new_primary("leader"));
}

#[tokio::test]
async fn a_plain_connection_works_again_when_its_server_is_writable_again() {
    let pair = Pair::new();
    let mut conn = DbConnection::establish(&pair.url("test")).unwrap();
    let mut async_conn = establish(&pair.url("test")).await.unwrap();
    let mut run_job = async || {
        let in_task = nonblocking::job::SingletonJob::from(job()).run(&mut async_conn, async |_| Ok(())).await;
        [job().run(&mut conn, |_| Ok::<_, JobError>(())), in_task]
    };
    set_read_only(&pair.servers[0], true);
    [run_job().await, run_job().await].into_iter().flatten().for_each(assert_read_only);
    set_read_only(&pair.servers[0], false);
    assert_eq!(run_job().await.map(Result::unwrap), [JobOutcome::Ran(()), JobOutcome::Ran(())]);
    conn.with_named_lock_transaction("section", AMPLE_TIME, |_| Outcome::Ok(())).unwrap();
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: Outcome<T>) {
    let error = outcome.unwrap_err();
    assert_matches!(error, NamedLockError::ReadOnly { .. });
    assert!(error.is_transient() && !error.work_ran(), "{error:?}");
}

#[tokio::test]
async fn a_demoted_server_grants_no_kind_of_lock_unless_that_is_allowed() {
    let server = start(&[]);
    let (mut conn, mut task_conn) = (connect_to(&server), establish(server.tcp_url()).await.unwrap());
    let (permits, shared) = (Permits::new("permits", 2).unwrap(), SharedLock::new("shared").unwrap());
    let [one, busy] = ["one", "busy"].map(|name| NamedLock::new(name).unwrap());
    let several = NamedLock::all_of(["a", "b"]).unwrap();
    let locks = [one.clone(), one.clone().reentrant(), several, permits.permit(), shared.shared(), shared.exclusive()];
    one.run(&mut conn, |_| Outcome::Ok(())).unwrap();
    nonblocking::NamedLock::from(one.clone()).run(&mut task_conn, async |_| Outcome::Ok(())).await.unwrap();

    // The demotion happens while a section is waiting.
    let holder = busy.acquire(connect_to(&server)).unwrap();
    let (mut waiter, waiting) = (connect_to(&server), busy.clone().timeout(PATIENCE));
    let waiter = in_background(move || waiting.run(&mut waiter, |_| Outcome::Ok(())));
    let waiters = format!("SELECT COUNT(*) AS number FROM {} WHERE STATE = 'User lock'", process_list());
    wait_until("the waiter", || number(&mut conn, &waiters) == Some(1));
    set_read_only(&server, true);
    assert_refused(busy.try_run(&mut conn, |_| Outcome::Ok(())));
    drop(holder);
    assert_refused(waiter.recv_timeout(PATIENCE).unwrap());

    for lock in locks {
        assert_refused(lock.run(&mut conn, |_| Outcome::Ok(())));
        assert_refused(lock.acquire(connect_to(&server)).map(drop).map_err(Into::into));
        let task_lock = nonblocking::NamedLock::from(lock.clone());
        assert_refused(task_lock.run(&mut task_conn, async |_| Outcome::Ok(())).await);
        // These would fail if a refused section had kept a lock.
        lock.no_wait().allow_read_only().run(&mut conn, |_| Outcome::Ok(())).unwrap();
        task_lock.no_wait().allow_read_only().run(&mut task_conn, async |_| Outcome::Ok(())).await.unwrap();
    }
    let job = SingletonJob::new("job").unwrap();
    assert_read_only(job.run(&mut conn, |_| Ok::<_, JobError>(())));
    assert_eq!(job.allow_read_only().run(&mut conn, |_| Ok::<_, JobError>(())).unwrap(), JobOutcome::Ran(()));
}

#[tokio::test]
async fn pools_move_their_sections_to_the_new_primary() {
    let pair = Pair::new();
    let url = pair.url("test");
    let (direct, blocking) = (default_r2d2(&url), NamedLockPool::new(r2d2_of(&url, 2)));
    let bb8 = nonblocking::pool::NamedLockPool::new(bb8_of(&url, 2));
    let deadpool = nonblocking::pool::NamedLockPool::new(deadpool_of(&url, 2));
    let mut is_switched = false;
    for _ in 0..2 {
        let check = || {
            assert_eq!(pair.is_held_on_the_new_primary("stock"), is_switched);
            Outcome::Ok(())
        };
        blocking.with_named_lock("stock", AMPLE_TIME, |_| check()).unwrap();
        bb8.with_named_lock("stock", AMPLE_TIME, async |_| check()).await.unwrap();
        deadpool.with_named_lock("stock", AMPLE_TIME, async |_| check()).await.unwrap();
        wait_until("a section", || direct.get().unwrap().with_named_lock("stock", AMPLE_TIME, |_| check()).is_ok());
        pair.switch_over();
        is_switched = true;
    }
}

#[test]
fn a_pool_whose_address_stays_read_only_opens_few_connections() {
    let server = start(&["--read-only=ON"]);
    let locks = NamedLockPool::new(r2d2_of(server.url(), 4));
    // The server numbers its connections consecutively.
    let connections_so_far = || id(&mut connect_to(&server));
    let (start, before) = (std::time::Instant::now(), connections_so_far());
    (0..300).for_each(|_| assert_refused(locks.with_named_lock("stock", AMPLE_TIME, |_| Outcome::Ok(()))));
    let opened = connections_so_far() - before;
    assert!(opened as f64 <= 14.0 * start.elapsed().as_secs_f64() + 6.0, "{opened} in {:?}", start.elapsed());
}

#[test]
fn a_lock_is_not_handed_off_on_a_demoted_server() {
    let server = start(&[]);
    let locks = NamedLockPool::builder(r2d2_of(server.url(), 2)).max_hand_off_time(NEVER).build();
    let next = locks.with_named_lock("stock", AMPLE_TIME, |_| {
        let clone = locks.clone();
        let next = in_background(move || clone.with_named_lock("stock", PATIENCE, |_| Outcome::Ok(())));
        wait_until("the next thread", || locks.total_waiting() == 1);
        set_read_only(&server, true);
        Outcome::Ok(next)
    });
    assert_refused(next.unwrap().recv_timeout(PATIENCE).unwrap());
}

/// Simulates an Aurora failover, after which the former writer restarts with `innodb_read_only` on and `read_only` off.
#[test]
fn a_former_leader_is_not_reelected_after_a_restart_with_innodb_read_only() {
    let mut server = start(&[]);
    let election = candidate("aurora", server.url());
    let leader = election.campaign(AMPLE_TIME).unwrap();
    let _ = connect_to(&server).batch_execute("SHUTDOWN");
    assert!(server.ends_within(PATIENCE) && leader.stepped_down(with_margin(5)));
    server.start_again_with(&["--innodb-read-only=ON", "--init-file=/dev/null"]).unwrap();
    assert_eq!(number(&mut connect_to(&server), "SELECT @@read_only AS number"), Some(0));
    assert_read_only(election.campaign(SECOND));
}

#[tokio::test]
async fn a_new_candidate_leads_only_on_the_new_primary() {
    let pair = Pair::new();
    set_read_only(&pair.servers[0], true);
    let blocking = candidate("blocking", &pair.url("plain"));
    let task = async_candidate("async", &pair.url("plain"));
    assert_read_only(blocking.campaign(SECOND));
    assert_read_only(task.campaign(SECOND).await);
    pair.switch_over();
    let _leaders = (blocking.campaign(AMPLE_TIME).unwrap(), task.campaign(AMPLE_TIME).await.unwrap());
    assert!(pair.is_held_on_the_new_primary("blocking") && pair.is_held_on_the_new_primary("async"));
}

/// The database has no table for terms, so the leaders must notice the demotion without a failed write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_on_a_demoted_primary_steps_down_and_is_elected_on_the_new_one() {
    let pair = Pair::new();
    let (pool, url) = (default_r2d2(&pair.url("plain")), pair.url("plain"));
    let blocking = LeaderElection::new("blocking", move || pool.get()).unwrap().longest_pause(SECOND / 10);
    let tasks = nonblocking::leadership::LeaderElection::new("async", move || establish(&url)).unwrap();
    let leaders = (blocking.campaign(AMPLE_TIME).unwrap(), tasks.campaign(AMPLE_TIME).await.unwrap());
    pair.switch_over();
    assert!(leaders.0.stepped_down(with_margin(5)));
    timeout(with_margin(5), leaders.1.stepped_down()).await.unwrap();
    drop(leaders);
    let _leaders = (blocking.campaign(AMPLE_TIME).unwrap(), tasks.campaign(AMPLE_TIME).await.unwrap());
    assert!(pair.is_held_on_the_new_primary("blocking") && pair.is_held_on_the_new_primary("async"));
}

/// `root` could write a token on a read-only server, which would make a replica differ from its primary.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_candidate_that_allows_a_read_only_server_leads_there_without_a_term() {
    let server = start(&[]);
    let mut conn = connect_to(&server);
    prepare(&mut conn);
    let app = server.tcp_url().replace("root", "app");
    for (url, is_read_only) in [(&*app, false), (&app, true), (server.tcp_url(), true)] {
        set_read_only(&server, is_read_only);
        let blocking = candidate(&unique_name("blocking"), url).allow_read_only().campaign(Duration::ZERO).unwrap();
        let task = async_candidate(&unique_name("async"), url).allow_read_only();
        let task = task.campaign(Duration::ZERO).await.unwrap();
        assert_eq!([blocking.term().is_none(), task.term().is_none()], [is_read_only; 2], "{url}");
        assert!(!blocking.stepped_down(SECOND / 3) && task.is_leader());
        blocking.resign().unwrap();
        task.resign().await.unwrap();
        assert_eq!(number(&mut conn, "SELECT COUNT(*) AS number FROM named_lock_fences"), Some(2));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_for_old_leader_prevents_two_leaders_at_once() {
    let proxy = Proxy::to(server());
    let (names, pool) = ([unique_name("blocking"), unique_name("async")], r2d2_of(proxy.url(), 3));
    let candidate = |name: &String| {
        let pool = pool.clone();
        LeaderElection::new(name, move || pool.get()).unwrap()
    };
    let [old, old_for_async] = names.each_ref().map(|name| candidate(name).campaign(AMPLE_TIME).unwrap());
    // Simulate the worst case: the lock becomes free at once, and the old leaders' pings can't reveal the loss.
    proxy.partition();
    [&old, &old_for_async].iter().for_each(|leader| kill(leader.connection_id().get()));
    let new = candidate(&names[0]).wait_for_old_leader();
    let leading = in_background(move || (new.campaign(PATIENCE).unwrap().is_leader(), old.is_leader()));
    let new = nonblocking::leadership::LeaderElection::new(&names[1], || establish(server().tcp_url())).unwrap();
    assert!(new.wait_for_old_leader().campaign(PATIENCE).await.unwrap().is_leader() && !old_for_async.is_leader());
    assert_eq!(leading.recv_timeout(PATIENCE).unwrap(), (true, false));
}

/// After a switchover, the new primary grants the lock to another caller.
#[test]
fn pings_and_still_holds_report_a_loss_after_a_demotion_unless_the_lock_allows_that() {
    let (server, interval) = (start(&[]), Duration::from_millis(10));
    for allows in [false, true] {
        let lock = |lock: NamedLock| if allows { lock.allow_read_only() } else { lock };
        let single = || lock(NamedLock::new(unique_name("demoted")).unwrap());
        // Returns whether `is_lost` becomes true after a demotion. `silent_for` shows when a later ping has succeeded.
        let demote = |is_lost: &dyn Fn() -> bool, silent_for: &dyn Fn() -> Duration| {
            set_read_only(&server, true);
            let demoted = std::time::Instant::now();
            wait_until("a ping", || is_lost() || silent_for() + interval < demoted.elapsed());
            set_read_only(&server, false);
            is_lost()
        };

        for lock in [single(), lock(NamedLock::all_of(["a", "b"].map(unique_name)).unwrap())] {
            let mut guard = lock.acquire(connect_to(&server)).unwrap();
            set_read_only(&server, true);
            let holds =
                [guard.still_holds().unwrap(), NamedLockExt::still_holds(&mut *guard, &lock.names()[0]).unwrap()];
            set_read_only(&server, false);
            assert_eq!(holds, [allows; 2]);
        }

        let watched = single().acquire(connect_to(&server)).unwrap().keep_alive(interval).unwrap();
        assert_eq!(demote(&|| watched.is_lost(), &|| watched.silent_for()), !allows);
        assert_eq!(watched.into_guard().release().is_ok(), allows);

        let section = single().section(&mut connect_to(&server), |conn| {
            conn.keep_alive_while(interval, |watch| demote(&|| watch.is_lost(), &|| watch.silent_for()))
        });
        assert_matches!(section, Ok(section) if section.value == !allows && section.error.is_none() == allows);

        let job = SingletonJob::new(unique_name("job")).unwrap();
        let outcome =
            if allows { job.allow_read_only() } else { job }.run_kept_alive(&mut connect_to(&server), |watch, _| {
                assert_eq!(demote(&|| watch.is_lost(), &|| watch.silent_for()), !allows);
                Ok::<_, JobError>(())
            });
        assert_eq!(outcome.is_ok(), allows, "{outcome:?}");
    }
}

#[tokio::test]
async fn async_pings_and_still_holds_report_a_loss_after_a_demotion() {
    use nonblocking::NamedLockExt;

    let (server, interval) = (start(&[]), Duration::from_millis(10));
    let lock = || nonblocking::NamedLock::new(unique_name("demoted")).unwrap();
    let connect = || testkit::nonblocking::polling::connect_to(server.tcp_url());
    let watched = lock().acquire(connect().await).await.unwrap().keep_alive(interval).await.unwrap();
    let (lock, mut conn) = (lock(), connect().await);
    let name = lock.names()[0].clone();
    let section = lock.run(&mut conn, async |conn| {
        set_read_only(&server, true);
        assert!(!conn.still_holds(&name).await?);
        conn.keep_alive_while(interval, async |watch| {
            testkit::nonblocking::until("the loss", || watch.is_lost()).await
        })
        .await;
        Ok(())
    });
    assert_matches!(section.await, Err(NamedLockError::Lost { .. }));
    timeout(PATIENCE, watched.lost()).await.unwrap();
}

#[test]
fn a_session_without_a_running_section_is_not_checked_for_a_demotion() {
    let (server, name) = (start(&[]), unique_name("raw"));
    let mut conn = connect_to(&server);
    conn.with_named_lock(&name, AMPLE_TIME, |_| Ok::<_, NamedLockError>(())).unwrap();
    set_read_only(&server, true);
    get_lock(&mut conn, &name, 0);
    assert!(!conn.keep_alive_while(NEVER, |watch| watch.is_lost()) && conn.still_holds(&name).unwrap());
}
