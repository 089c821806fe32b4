//! The fixture that gives a scenario its server, lock and pools, and records the scenario's results.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
    thread::{self, ScopedJoinHandle},
    time::{Duration, Instant},
};

use diesel::{
    connection::SimpleConnection,
    prelude::*,
    r2d2::{ConnectionManager, Pool, PooledConnection},
    sql_query,
};
use diesel_named_lock::{NamedLock, NamedLockConnection, NamedLockError, Section, pool::NamedLockPool};
use test_server::Server;
use testkit::backend::{Db, DbConnection};

use crate::{
    lock::Kind,
    runner::ON_PURPOSE,
    scenario::{AMPLE_TIME, AT_ONCE, Observed, Outcome, PoolConnection},
    sql::*,
};

pub type Manager = ConnectionManager<DbConnection>;
pub type Connections = Pool<Manager>;
pub type Checkout = PooledConnection<Manager>;
pub type Locks = NamedLockPool<Manager>;
pub type WorkResult = Result<(), NamedLockError>;

/// A section's closure. It returns a number, so that the fixture can check that the value reaches the caller.
type BoxedWork<'w, C> = Box<dyn FnOnce(&mut C) -> Result<u32, NamedLockError> + 'w>;

pub struct Fixture {
    pub server: Arc<Server>,
    /// The name of the lock.
    pub name: String,
    pub kind: Kind,
    /// The session that sends `KILL` and inspects other sessions.
    control: Mutex<DbConnection>,
    /// The session that acquires the lock after a fault, to show that the lock is free.
    successor: Mutex<DbConnection>,
    bystander: Mutex<Bystander>,
    observed: Mutex<Observed>,
    /// The ids of the sessions that were exposed to a fault.
    sessions: Mutex<Vec<u64>>,
    pools: AtomicU32,
}

/// An unrelated session that holds a different lock throughout the scenario, and must not be affected by the fault.
struct Bystander {
    conn: DbConnection,
    id: u64,
    lock: String,
}

/// A session that holds the scenario's lock, so that the section under test has to wait.
pub struct Rival {
    pub conn: DbConnection,
    pub id: u64,
}

impl Fixture {
    pub fn on(server: Arc<Server>, kind: Kind) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let open = || connect(server.url());
        Self {
            name: format!("fixture_{number}"),
            kind,
            control: Mutex::new(open()),
            successor: Mutex::new(open()),
            bystander: Mutex::new(Bystander::holding(format!("bystander_{number}"), open())),
            observed: Mutex::default(),
            sessions: Mutex::default(),
            pools: AtomicU32::new(0),
            server,
        }
    }

    pub fn is_mysql(&self) -> bool {
        !self.server.product().is_mariadb()
    }

    /// Returns whether `KILL QUERY` can interrupt a statement as short as a release. MariaDB hardly ever checks for a
    /// kill during such a statement. With only one processor, the statement ends before the kill gets to run.
    pub fn short_statements_are_interrupted(&self) -> bool {
        self.is_mysql() && thread::available_parallelism().is_ok_and(|processors| processors.get() > 1)
    }

    /// Returns whether a scenario that provokes a race should run another round. Rounds continue for three seconds, and
    /// for longer if `has_seen_all` is still false, as can happen on a busy machine.
    pub fn should_keep_trying(&self, since: Instant, has_seen_all: bool) -> bool {
        since.elapsed() < Duration::from_secs(3) || (!has_seen_all && since.elapsed() < PATIENCE * 5)
    }

    pub fn has_seen(&self, outcomes: &[Outcome]) -> bool {
        let observed = self.observe();
        outcomes.iter().all(|outcome| observed.outcomes.contains_key(outcome))
    }

    pub fn lock(&self) -> NamedLock {
        self.kind.lock(&self.name).timeout(PATIENCE)
    }

    pub fn connect(&self) -> DbConnection {
        connect(self.server.url())
    }

    /// Creates a pool with a single connection, so that the next checkout exposes any damage to that connection.
    pub fn pool(&self) -> Connections {
        self.pool_at(self.server.url())
    }

    pub fn pool_at(&self, url: &str) -> Connections {
        self.pools.fetch_add(1, Ordering::Relaxed);
        let pool = Pool::builder().max_size(1).connection_timeout(PATIENCE).build(Manager::new(url));
        pool.expect("a pool")
    }

    /// Creates a table with one row, whose column `a` is 0, and returns the table's name.
    pub fn table(&self) -> String {
        let table = format!("table_of_{}", self.name);
        let mut control = self.control();
        control.batch_execute(&format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).expect("CREATE TABLE");
        control.batch_execute(&format!("INSERT INTO {table} VALUES (0)")).expect("INSERT");
        table
    }

    /// Returns the committed value of column `a` in a table that `Self::table` created.
    pub fn value_in(&self, table: &str) -> Option<i64> {
        number(&mut *self.control(), &format!("SELECT a AS number FROM {table}"))
    }

    pub fn rival(&self) -> Rival {
        let mut conn = self.connect();
        let is_free = get_lock(&mut conn, &self.kind.held(&self.name), Duration::ZERO).expect("GET_LOCK");
        assert!(is_free, "the lock is free at first");
        let id = id(&mut conn);
        Rival { conn, id }
    }

    pub fn control(&self) -> MutexGuard<'_, DbConnection> {
        self.control.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn kill(&self, id: u64) {
        self.control().batch_execute(&format!("KILL {id}")).expect("KILL");
    }

    pub fn kill_query(&self, id: u64) {
        self.try_kill_query(id).expect("KILL QUERY");
    }

    /// Sends `KILL QUERY`, which fails if the session has already ended.
    pub fn try_kill_query(&self, id: u64) -> QueryResult<()> {
        self.control().batch_execute(&format!("KILL QUERY {id}"))
    }

    pub fn holder(&self) -> Option<u64> {
        self.holder_of(&self.kind.held(&self.name))
    }

    pub fn holder_of(&self, name: &str) -> Option<u64> {
        holder(&mut *self.control(), name).expect("IS_USED_LOCK")
    }

    pub fn until_free(&self) {
        wait_until("the lock to be free", || self.holder().is_none());
    }

    pub fn until_gone(&self, id: u64) {
        let query = format!("SELECT COUNT(*) AS number FROM information_schema.PROCESSLIST WHERE ID = {id}");
        wait_until("the session to be gone", || number(&mut *self.control(), &query) == Some(0));
    }

    /// Blocks until session `id` is waiting for the lock. For a permit or a shared lock, blocks until the session is
    /// the first waiter, which holds the turnstile.
    pub fn until_waiting(&self, id: u64) {
        wait_until("the session to be first in line", || self.is_waiting(id));
    }

    pub fn is_waiting(&self, id: u64) -> bool {
        match self.kind.turnstile(&self.name) {
            None => self.is_in_state(id, "User lock"),
            Some(turnstile) => self.holder_of(&turnstile) == Some(id) && self.holder() != Some(id),
        }
    }

    pub fn is_in_state(&self, id: u64, state: &str) -> bool {
        let query = format!(
            "SELECT COUNT(*) AS number FROM information_schema.PROCESSLIST WHERE ID = {id} AND STATE = '{state}'"
        );
        number(&mut *self.control(), &query) == Some(1)
    }

    pub fn until_in_state(&self, id: u64, state: &str) {
        wait_until(&format!("the session to be in {state}"), || self.is_in_state(id, state));
    }

    /// Runs a section, records its outcome, and checks that the closure's result or panic reaches the caller.
    pub fn section<C: NamedLockConnection<Db>>(
        &self,
        lock: &NamedLock,
        conn: &mut C,
        work: impl FnOnce(&mut C) -> WorkResult,
    ) -> Outcome {
        self.run_and_record(work, |work| lock.section(conn, work))
    }

    /// Like `section`, but runs the section through a `NamedLockPool`.
    pub fn section_in_lock_pool(
        &self,
        lock: &NamedLock,
        locks: &Locks,
        work: impl FnOnce(&mut Checkout) -> WorkResult,
    ) -> Outcome {
        self.run_and_record(work, |work| locks.section(lock, work))
    }

    fn run_and_record<C>(
        &self,
        work: impl FnOnce(&mut C) -> WorkResult,
        section: impl FnOnce(BoxedWork<'_, C>) -> Result<Section<Result<u32, NamedLockError>>, NamedLockError>,
    ) -> Outcome {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let value = COUNT.fetch_add(1, Ordering::Relaxed);
        let mut returned = None;
        let ended = catch(|| {
            section(Box::new(|conn| {
                let result = work(conn).map(|()| value);
                // The closure's value must arrive unchanged, except that an error knows that it has left the closure.
                returned = Some(format!("{result:?}").replace("origin: ThisSection", "origin: NestedSection"));
                result
            }))
        });
        let outcome = match ended {
            Err(panic) => {
                self.check(panic.downcast_ref() == Some(&ON_PURPOSE), "the panic is not the one of the work");
                Outcome::Panicked
            }
            Ok(Err(error)) => {
                self.check(returned.is_none(), &format!("{returned:?} got lost for {error}"));
                Outcome::of(&error)
            }
            Ok(Ok(section)) => {
                let kept = Some(format!("{:?}", section.value)) == returned;
                self.check(kept, &format!("{returned:?} became {:?}", section.value));
                match (section.value, section.error) {
                    (Err(error), _) | (Ok(_), Some(error)) => Outcome::of(&error),
                    (Ok(_), None) => Outcome::Ok,
                }
            }
        };
        self.record_outcome(outcome);
        outcome
    }

    /// Starts a section on another thread, and calls `meanwhile` with its session id once the section is waiting for
    /// the lock. The section must fail without running its closure.
    pub fn waiting_section(&self, conn: &mut Checkout, meanwhile: impl FnOnce(u64)) {
        let session_id = id(conn);
        thread::scope(|scope| {
            let section = scope.spawn(|| self.section(&self.lock(), conn, |_| panic!("the lock was not to be had")));
            self.until_waiting(session_id);
            meanwhile(session_id);
            joined(section);
        });
    }

    pub fn record_outcome(&self, outcome: Outcome) {
        *self.observe().outcomes.entry(outcome).or_default() += 1;
    }

    /// Records `violation` unless `condition` is true. The scenario continues, and fails at its end.
    pub fn check(&self, condition: bool, violation: &str) {
        if !condition {
            self.observe().violations.push(violation.to_owned());
        }
    }

    pub fn note(&self, note: String) {
        self.observe().notes.push(note);
    }

    /// Waits until another session can acquire the lock, and records the time that has passed since `since`.
    pub fn measure_free_since(&self, since: Instant) {
        self.acquire_as_successor();
        self.record_free_after(since.elapsed());
    }

    /// Records how long another session has to wait for the lock, or `AT_ONCE` if its first attempt succeeds.
    pub fn measure_free_from_now(&self) {
        let start = Instant::now();
        let waited = self.acquire_as_successor();
        self.record_free_after(if waited { start.elapsed() } else { AT_ONCE });
    }

    pub fn record_free_after(&self, after: Duration) {
        let mut observed = self.observe();
        observed.free_after = observed.free_after.max(Some(after));
    }

    /// Acquires and releases the lock on the successor's session. Returns whether that session had to wait.
    fn acquire_as_successor(&self) -> bool {
        let mut successor = self.successor.lock().unwrap_or_else(PoisonError::into_inner);
        let names = self.kind.all(&self.name);
        let mut waited = false;
        for name in &names {
            let mut acquire = |wait| get_lock(&mut *successor, name, wait).expect("GET_LOCK");
            let at_once = acquire(Duration::ZERO);
            assert!(at_once || acquire(PATIENCE), "waited {PATIENCE:?} in vain for `{name}`");
            waited |= !at_once;
        }
        for name in &names {
            assert!(release_lock(&mut *successor, name).expect("RELEASE_LOCK"));
        }
        waited
    }

    /// Releases the rival's lock, and then records how long another session has to wait for that lock.
    pub fn release_and_measure(&self, rival: Rival) {
        self.release_rival(rival);
        self.measure_free_from_now();
    }

    pub fn release_rival(&self, mut rival: Rival) {
        assert_eq!(self.holder(), Some(rival.id), "nobody else's lock was touched");
        assert!(release_lock(&mut rival.conn, &self.kind.held(&self.name)).expect("RELEASE_LOCK"));
    }

    /// Checks out a connection, and returns it with its session id. Sets the variable `@known`, by which `check_pool`
    /// later recognizes the session.
    pub fn checkout(&self, pool: &Connections) -> (Checkout, u64) {
        let mut conn = pool.get().expect("a checkout");
        conn.batch_execute("SET @known = 1").expect("a working connection");
        let id = id(&mut conn);
        self.track(id);
        (conn, id)
    }

    /// Checks that the pool returns a working connection that can acquire the lock without waiting, and records whether
    /// the pool kept or replaced its connection.
    pub fn check_pool(&self, pool: &Connections) {
        let start = Instant::now();
        let mut conn = pool.get().expect("a checkout after the fault");
        let known = number(&mut conn, "SELECT @known IS NOT NULL AS number") == Some(1);
        let outcome: WorkResult = self.lock().no_wait().run_transaction(&mut conn, |conn| {
            sql_query("SELECT 1").execute(conn)?;
            Ok(())
        });
        self.check(outcome.is_ok(), &format!("a section on what the pool serves: {outcome:?}"));
        self.check_recovery(known, id(&mut conn), start);
    }

    pub fn track(&self, session: u64) {
        self.sessions.lock().unwrap().push(session);
    }

    /// Checks that the pool recovered in time. The first section after the fault began at `start` and ran on `session`.
    /// That section must have ended within `AMPLE_TIME`. Replaced sessions must also end within `AMPLE_TIME`, leaving
    /// at most one session per pool. `known` is true if the pool kept its connection.
    pub fn check_recovery(&self, known: bool, session: u64, start: Instant) {
        self.check(start.elapsed() < AMPLE_TIME, "the next section came too late");
        let earlier: String = self.sessions.lock().unwrap().drain(..).map(|id| format!(", {id}")).collect();
        let query = format!(
            "SELECT COUNT(*) AS number FROM information_schema.PROCESSLIST WHERE ID IN (0{earlier}) AND ID <> {session}"
        );
        let other_pools = self.pools.load(Ordering::Relaxed).saturating_sub(1);
        let (fits, start) = (|| number(&mut *self.control(), &query) <= Some(other_pools.into()), Instant::now());
        wait_until("the replaced sessions to end", || fits() || start.elapsed() > AMPLE_TIME);
        self.check(fits(), "the server has more sessions than the pool");
        self.observe().pool.insert(if known { PoolConnection::Kept } else { PoolConnection::Replaced });
    }

    /// Measures how soon the lock is free while `conn` is still checked out. Then puts `conn` back into its pool, and
    /// checks the pool.
    pub fn check_lock_and_pool(&self, conn: Checkout, pool: &Connections) {
        self.measure_free_from_now();
        drop(conn);
        self.check_pool(pool);
    }

    /// Reconnects the fixture's own sessions to `server`, which replaces a killed server.
    pub fn move_to(&self, server: &Server) {
        self.sessions.lock().unwrap().clear();
        *self.control() = connect(server.url());
        *self.successor.lock().unwrap_or_else(PoisonError::into_inner) = connect(server.url());
    }

    /// Returns whether the bystander still has its original session and its lock.
    pub fn bystander_is_unharmed(&self) -> bool {
        let mut bystander = self.bystander.lock().unwrap_or_else(PoisonError::into_inner);
        let Bystander { conn, id, lock } = &mut *bystander;
        holder(conn, lock).is_ok_and(|holder| holder == Some(*id)) && self::id(conn) == *id
    }

    pub fn observed(self) -> Observed {
        self.observed.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    fn observe(&self) -> MutexGuard<'_, Observed> {
        self.observed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Bystander {
    fn holding(lock: String, mut conn: DbConnection) -> Self {
        assert!(get_lock(&mut conn, &lock, Duration::ZERO).expect("GET_LOCK"));
        let id = id(&mut conn);
        Self { conn, id, lock }
    }
}

pub fn catch<T>(run: impl FnOnce() -> T) -> thread::Result<T> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(run))
}

/// Joins the thread. If the thread panicked, resumes the panic with its original payload.
pub fn joined<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
