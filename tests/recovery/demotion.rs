//! Tests recovery from a switchover that leaves the old primary running in read-only mode, with its connections open.

use diesel::{Connection, connection::SimpleConnection};
use diesel_named_lock::{
    NamedLockExt, fence,
    job::{JobError, JobOutcome, SingletonJob},
    leadership::LeaderElection,
    migration::{MIGRATIONS, MigrationExt},
    nonblocking,
};
use test_server::Server;
use testkit::{
    clusters::{connect_to, in_parallel, start},
    common::*,
    ignoring::ignoring_pool,
    logged::logged,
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
        for mut conn in servers.iter().map(connect_to) {
            conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
            conn.batch_execute("CREATE DATABASE plain; CREATE USER app@localhost; GRANT SELECT, INSERT, UPDATE ON *.* TO app@localhost").unwrap();
        }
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

fn set_read_only(server: &Server, is_on: bool) {
    connect_to(server).batch_execute(&format!("SET GLOBAL read_only = {is_on}")).unwrap();
}

fn job() -> SingletonJob {
    SingletonJob::new(unique_name("job")).unwrap().once_for(1)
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
        let token = conn.with_named_lock("token", AMPLE_TIME, |conn| Outcome::Ok(fence::next_token(conn, "token")));
        assert!(matches!(token.expect("the lock is kept"), Err(fence::FenceError::NoToken { .. })));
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

/// Runs the recipes of "Pools after a demotion" in `docs/deployments.md`, whose checkout test is a write.
mod checkout_test {
    use std::time::Instant;

    use diesel::{MysqlConnection, r2d2::ConnectionManager};
    use diesel_async::{
        SimpleAsyncConnection,
        pooled_connection::{bb8, deadpool},
    };
    use testkit::nonblocking::polling::async_driver_url;

    use super::*;

    mod r2d2_recipe {
        include!("../guides/copied/writable.rs");
    }

    mod async_recipe {
        include!("../guides/copied/async_writable.rs");
    }

    const WRITE: &str = "INSERT INTO stock VALUES (1)";

    /// Returns two servers that have the recipes' table, and a URL for the recipes' connection types.
    fn shop() -> (Pair, String) {
        let pair = Pair::new();
        for server in &pair.servers {
            connect_to(server).batch_execute("CREATE TABLE stock (amount INT)").unwrap();
        }
        let url = async_driver_url(&pair.url("test").replace("mariadb://", "mysql://"));
        (pair, url)
    }

    fn write(conn: &mut MysqlConnection) -> diesel::QueryResult<()> {
        conn.with_named_lock("stock", AMPLE_TIME, |conn| conn.batch_execute(WRITE))
    }

    #[tokio::test]
    async fn a_pool_whose_checkout_test_writes_moves_its_sections_to_the_new_primary() {
        let (pair, url) = shop();
        let default = r2d2::Pool::new(ConnectionManager::new(&url)).unwrap();
        let testing = r2d2::Pool::new(r2d2_recipe::Writable::new(&url)).unwrap();
        let pool = bb8::Pool::builder().build_unchecked(async_recipe::writable(&url));
        let locks = nonblocking::pool::NamedLockPool::new(pool);
        drop(locks.pool().get().await.unwrap());
        pair.switch_over();

        (0..20).for_each(|_| assert_read_only(write(&mut default.get().unwrap())));
        write(&mut testing.get().unwrap()).unwrap();
        locks.with_named_lock("stock", AMPLE_TIME, async |conn| conn.batch_execute(WRITE).await).await.unwrap();
    }

    /// Makes the server read-only, and checks that `checkout`, whose timeout must be one second, times out after it has
    /// opened few connections.
    async fn assert_times_out_without_a_flood(server: &Server, checkout: impl Future<Output = bool>) {
        // The server numbers its connections consecutively.
        let connections_so_far = || id(&mut connect_to(server));
        set_read_only(server, true);
        let (start, before) = (Instant::now(), connections_so_far());
        assert!(!timeout(with_margin(1), checkout).await.expect("the checkout ends at its timeout"));
        let opened = connections_so_far() - before;
        // Each of r2d2's three threads can open ten connections a second.
        assert!(opened as f64 <= 30.0 * start.elapsed().as_secs_f64() + 4.0, "{opened} in {:?}", start.elapsed());
    }

    #[tokio::test]
    async fn on_a_read_only_server_a_checkout_of_r2d2_opens_few_connections_and_times_out() {
        let (pair, url) = shop();
        let pool = r2d2::Pool::new(r2d2_recipe::Writable::new(&url)).unwrap();
        let clone = pool.clone();
        let checkout = async { tokio::task::spawn_blocking(move || clone.get_timeout(SECOND).is_ok()).await.unwrap() };
        assert_times_out_without_a_flood(&pair.servers[0], checkout).await;
        set_read_only(&pair.servers[0], false);
        write(&mut pool.get().unwrap()).unwrap();
    }

    #[tokio::test]
    async fn on_a_read_only_server_a_checkout_of_bb8_opens_few_connections_and_times_out() {
        let (pair, url) = shop();
        let pool = bb8::Pool::builder().connection_timeout(SECOND).build_unchecked(async_recipe::writable(&url));
        assert_times_out_without_a_flood(&pair.servers[0], async { pool.get().await.is_ok() }).await;
    }

    /// deadpool connects inside the caller's checkout, so a short timeout cancels the recipe's pause. It does not test
    /// new connections, so the recipe can't rely on a successful test to end its pauses.
    #[tokio::test]
    async fn after_a_failed_test_deadpool_serves_callers_whose_timeout_is_shorter_than_the_pause() {
        let (pair, url) = shop();
        let pool = deadpool::Pool::builder(async_recipe::writable(&url)).build().unwrap();
        drop(pool.get().await.unwrap());
        set_read_only(&pair.servers[0], true);
        let served = async { while !matches!(timeout(SECOND / 20, pool.get()).await, Ok(Ok(_))) {} };
        timeout(AMPLE_TIME, served).await.expect("a checkout without a pause");
    }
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

    // A candidate that has never seen a writable server may become the leader on this read-only server. The leader's
    // pings must not treat the server as writable. If they did, the candidate's second campaign would fail.
    let newcomer = candidate("newcomer", server.url());
    let leader = newcomer.campaign(AMPLE_TIME).unwrap();
    let elected = std::time::Instant::now();
    wait_until("a ping", || elected.elapsed() > leader.silent_for());
    leader.resign().unwrap();
    newcomer.campaign(AMPLE_TIME).unwrap().resign().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_elected_on_a_replica_steps_down_after_a_promotion_and_a_demotion() {
    let server = start(&["--read-only=ON"]);
    let blocking = candidate("blocking", server.url()).campaign(AMPLE_TIME).unwrap();
    let task = async_candidate("async", server.tcp_url()).campaign(AMPLE_TIME).await.unwrap();
    set_read_only(&server, false);
    let promoted = std::time::Instant::now();
    wait_until("a ping of each", || promoted.elapsed() > blocking.silent_for().max(task.silent_for()));
    assert!(blocking.is_leader() && task.is_leader());
    set_read_only(&server, true);
    until(with_margin(5), "both to step down", || !blocking.is_leader() && !task.is_leader()).await;
}

#[test]
fn a_new_leader_on_a_read_only_server_logs_a_warning() {
    let (server, runtime) = (start(&["--read-only=ON"]), tokio::runtime::Runtime::new().unwrap());
    let log = logged(|| drop(runtime.block_on(async_candidate("new", server.tcp_url()).campaign(AMPLE_TIME)).unwrap()));
    assert!(log.iter().any(|entry| entry.level == log::Level::Warn && entry.text.contains("read-only")), "{log:?}");
}

#[tokio::test]
async fn a_new_candidate_that_requires_a_writable_server_leads_only_on_the_new_primary() {
    let pair = Pair::new();
    set_read_only(&pair.servers[0], true);
    let blocking = candidate("blocking", &pair.url("plain")).require_writable();
    let task = async_candidate("async", &pair.url("plain")).require_writable();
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

#[test]
fn a_server_that_was_read_only_all_along_keeps_its_leader() {
    let server = start(&["--read-only=ON"]);
    let pool = r2d2_of(server.url(), 1);
    let leader = LeaderElection::new("replica", move || pool.get()).unwrap().campaign(AMPLE_TIME).unwrap();
    assert!(!leader.stepped_down(SECOND));
    leader.resign().unwrap();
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
