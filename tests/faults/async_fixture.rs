//! Extends a `Fixture` with a tokio runtime and an async pool that has a single connection.

use std::{
    future::pending,
    time::{Duration, Instant},
};

use diesel::{QueryableByName, sql_query, sql_types::BigInt};
use diesel_async::{
    RunQueryDsl, SimpleAsyncConnection,
    pooled_connection::{AsyncDieselConnectionManager, bb8},
};
use diesel_named_lock::{
    NamedLockError, Section,
    nonblocking::{NamedLock, pool::NamedLockPool},
};
use testkit::{backend::AsyncDbConnection, backend::Db};
use tokio::{
    runtime::{Builder, Runtime},
    select,
    time::{sleep, timeout},
};

use crate::{
    fixture::{Fixture, WorkResult},
    scenario::Outcome,
    sql::PATIENCE,
};

type Manager = AsyncDieselConnectionManager<AsyncDbConnection>;
pub type Conn = bb8::PooledConnection<'static, AsyncDbConnection>;

pub struct AsyncFixture<'s> {
    fixture: &'s Fixture,
    runtime: Runtime,
    pool: bb8::Pool<AsyncDbConnection>,
}

#[derive(QueryableByName)]
struct Number {
    #[diesel(sql_type = BigInt)]
    number: i64,
}

async fn number(conn: &mut Conn, query: &str) -> i64 {
    sql_query(query).get_result::<Number>(conn).await.unwrap_or_else(|error| panic!("{query}: {error}")).number
}

impl<'s> AsyncFixture<'s> {
    pub fn on(fixture: &'s Fixture) -> Self {
        Self::at(fixture, fixture.server.tcp_url())
    }

    pub fn at(fixture: &'s Fixture, url: &str) -> Self {
        Self::of(Builder::new_multi_thread().worker_threads(2).enable_all().build(), fixture, url)
    }

    pub fn with_pausable_clock(fixture: &'s Fixture, url: &str) -> Self {
        Self::of(Builder::new_current_thread().enable_all().build(), fixture, url)
    }

    fn of(runtime: std::io::Result<Runtime>, fixture: &'s Fixture, url: &str) -> Self {
        let runtime = runtime.expect("a runtime");
        // Without `prefer_socket=false`, mysql_async would switch to the local server's Unix socket and bypass any
        // proxy. The URL's other parameters are dropped, because they are meant for the C client library.
        let url = format!("{}?prefer_socket=false", url.split('?').next().unwrap_or(url));
        let builder = bb8::Pool::builder().max_size(1).connection_timeout(PATIENCE);
        let pool = runtime.block_on(builder.build(Manager::new(url))).expect("a pool");
        Self { fixture, runtime, pool }
    }

    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Returns a `NamedLockPool`, which uses a second connection to kill the session of a dropped section.
    pub fn locks(&self) -> NamedLockPool<bb8::Pool<AsyncDbConnection>, Db> {
        NamedLockPool::new(self.pool.clone())
    }

    /// Checks out a connection, and returns it with its session id. Sets the variable `@known`, by which `check_pool`
    /// later recognizes the session.
    pub fn checkout(&self) -> (Conn, u64) {
        self.block_on(async {
            let mut conn = self.pool.get_owned().await.expect("a checkout");
            conn.batch_execute("SET @known = 1").await.expect("a working connection");
            let id = number(&mut conn, "SELECT CONNECTION_ID() AS number").await;
            let id = u64::try_from(id).expect("a connection id");
            self.fixture.track(id);
            (conn, id)
        })
    }

    /// Runs a section whose closure calls `meanwhile`, and records the outcome.
    pub fn section(&self, conn: &mut Conn, meanwhile: impl FnOnce() + Send) {
        let lock = NamedLock::from(self.fixture.lock());
        let work = async move |_: &mut Conn| -> WorkResult {
            meanwhile();
            Ok(())
        };
        self.record_outcome(self.block_on(lock.section(conn, work)));
    }

    pub fn record_outcome(&self, ended: Result<Section<WorkResult>, NamedLockError>) {
        self.fixture.record_outcome(match ended {
            Err(error) | Ok(Section { value: Err(error), .. } | Section { error: Some(error), .. }) => {
                Outcome::of(&error)
            }
            Ok(_) => Outcome::Ok,
        });
    }

    /// Returns the future of a section whose closure never completes.
    pub fn pending(&self, conn: &mut Conn) -> impl Future<Output = Result<Section<WorkResult>, NamedLockError>> + Send {
        let lock = NamedLock::from(self.fixture.lock());
        lock.section(conn, async |_| pending::<WorkResult>().await)
    }

    /// Polls `section` until `condition` is true, and then drops it. `what` describes the condition in panic messages.
    pub fn drop_when<T>(&self, what: &str, condition: impl Fn() -> bool, section: impl Future<Output = T>) {
        let until = async {
            while !condition() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        self.block_on(async {
            select! {
                _ = section => panic!("it ended before {what}"),
                until = timeout(PATIENCE, until) => until.unwrap_or_else(|_| panic!("waited {PATIENCE:?} in vain for {what}")),
            }
        });
        self.fixture.record_outcome(Outcome::Dropped);
    }

    /// Measures how soon the lock is free while `conn` is still checked out. Then puts `conn` back into its pool, and
    /// checks the pool.
    pub fn check_lock_and_pool(&self, conn: Conn) {
        self.fixture.measure_free_from_now();
        self.return_and_check_pool(conn);
    }

    pub fn return_and_check_pool(&self, conn: Conn) {
        self.block_on(async { drop(conn) });
        self.check_pool();
    }

    /// Checks that the pool returns a working connection that can acquire the lock without waiting, and records whether
    /// the pool kept or replaced its connection.
    pub fn check_pool(&self) {
        let start = Instant::now();
        self.block_on(async {
            let mut conn = self.pool.get_owned().await.expect("a checkout after the fault");
            let known = number(&mut conn, "SELECT @known IS NOT NULL AS number").await == 1;
            let lock = NamedLock::from(self.fixture.lock().no_wait());
            let outcome: WorkResult = lock
                .run_transaction(&mut conn, async |conn| {
                    sql_query("SELECT 1").execute(conn).await?;
                    Ok(())
                })
                .await;
            self.fixture.check(outcome.is_ok(), &format!("a section on what the pool serves: {outcome:?}"));
            self.fixture.check_recovery(
                known,
                number(&mut conn, "SELECT CONNECTION_ID() AS number").await as u64,
                start,
            );
        });
    }
}
