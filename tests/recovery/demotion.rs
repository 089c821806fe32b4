//! A switchover that leaves the old primary running, read-only, with its connections open.

use diesel::connection::SimpleConnection;
use diesel_named_lock::{
    NamedLockExt, fence,
    job::{JobError, JobOutcome, SingletonJob},
    leadership::LeaderElection,
    migration::{MIGRATIONS, MigrationExt},
    nonblocking,
};
use test_server::Server;
use testkit::{
    clusters::{connect_to, side_by_side, start},
    proxy::Proxy,
    world::*,
};
use tokio::time::timeout;

use crate::fixture::*;

/// Two servers behind one address.
struct Pair {
    proxy: Proxy,
    servers: [Server; 2],
}

impl Pair {
    fn new() -> Self {
        let servers = side_by_side(|_| start(&[]));
        for mut conn in servers.iter().map(connect_to) {
            conn.run_pending_migrations_locked(MIGRATIONS, SOON).unwrap();
            conn.batch_execute("CREATE DATABASE plain; CREATE USER app@localhost; GRANT SELECT, INSERT, UPDATE ON *.* TO app@localhost").unwrap();
        }
        Self { proxy: Proxy::to(&servers[0]), servers }
    }

    /// Of an account that can't write on a read-only server. Database `test` has the crate's tables, and `plain` has none.
    fn url(&self, database: &str) -> String {
        self.proxy.url().replace("root", "app").replace("/test", &format!("/{database}"))
    }

    fn switch_over(&self) {
        self.proxy.lead_to(&self.servers[1]);
        connect_to(&self.servers[0]).batch_execute("SET GLOBAL read_only = ON").unwrap();
    }

    fn is_held_on_the_new_primary(&self, name: &str) -> bool {
        number(&mut connect_to(&self.servers[1]), &format!("SELECT IS_FREE_LOCK('{name}') AS number")) == Some(0)
    }
}

#[test]
fn a_pooled_connection_on_which_a_write_is_refused_as_read_only_is_replaced() {
    let pair = Pair::new();
    let [jobs, tokens, candidates] = [(); 3].map(|()| r2d2_of(&pair.url("test"), 1));
    [&jobs, &tokens, &candidates].iter().for_each(|pool| drop(pool.get().unwrap()));
    pair.switch_over();

    let tick = || SingletonJob::new("job").unwrap().once_for(1).run(&mut jobs.get().unwrap(), |_| Ok(()));
    assert!(matches!(tick(), Err(JobError::Ledger { .. })));
    assert_eq!(tick().unwrap(), JobOutcome::Ran(()));

    let token = || tokens.get().unwrap().with_named_lock("token", SOON, |conn| fence::next_token(conn, "token"));
    assert!(matches!(token(), Err(fence::FenceError::NoToken { .. })));
    assert_eq!(token().unwrap().get(), 1);

    let _leader = LeaderElection::new("leader", move || candidates.get()).unwrap().campaign(stated(0)).unwrap();
    assert!(pair.is_held_on_the_new_primary("leader"));
}

/// Without a table for terms, no write would show the demotion.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_on_a_demoted_primary_steps_down_and_is_elected_on_the_new_one() {
    let pair = Pair::new();
    let (pool, url) = (r2d2_of(&pair.url("plain"), 3), pair.url("plain"));
    drop([(); 3].map(|()| pool.get().unwrap()));
    let blocking = LeaderElection::new("blocking", move || pool.get()).unwrap();
    let tasks = nonblocking::leadership::LeaderElection::new("async", move || establish(&url)).unwrap();
    let leaders = (blocking.campaign(SOON).unwrap(), tasks.campaign(SOON).await.unwrap());
    pair.switch_over();
    assert!(leaders.0.stepped_down(stated(5)));
    timeout(stated(5), leaders.1.stepped_down()).await.unwrap();
    drop(leaders);
    let _leaders = (blocking.campaign(SOON).unwrap(), tasks.campaign(SOON).await.unwrap());
    assert!(pair.is_held_on_the_new_primary("blocking") && pair.is_held_on_the_new_primary("async"));
}

#[test]
fn a_server_that_was_read_only_all_along_keeps_its_leader() {
    let server = start(&["--read-only=ON"]);
    let pool = r2d2_of(server.url(), 1);
    let leader = LeaderElection::new("replica", move || pool.get()).unwrap().campaign(SOON).unwrap();
    assert!(!leader.stepped_down(SECOND));
    leader.resign().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_waits_for_the_old_one_never_leads_beside_it() {
    let proxy = Proxy::to(server());
    let (names, pool) = ([fresh("blocking"), fresh("async")], r2d2_of(proxy.url(), 3));
    let candidate = |name: &String| {
        let pool = pool.clone();
        LeaderElection::new(name, move || pool.get()).unwrap()
    };
    let [old, old_of_task] = names.each_ref().map(|name| candidate(name).campaign(SOON).unwrap());
    // The worst case: the lock is free at once, and no ping can tell the old leader.
    proxy.silence();
    [&old, &old_of_task].iter().for_each(|leader| kill(leader.connection_id().get()));
    let new = candidate(&names[0]).wait_for_old_leader();
    let leading = in_background(move || (new.campaign(PATIENCE).unwrap().is_leader(), old.is_leader()));
    let new = nonblocking::leadership::LeaderElection::new(&names[1], || establish(server().tcp_url())).unwrap();
    assert!(new.wait_for_old_leader().campaign(PATIENCE).await.unwrap().is_leader() && !old_of_task.is_leader());
    assert_eq!(leading.recv().unwrap(), (true, false));
}
