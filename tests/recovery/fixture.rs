//! Connections, pools and waiting helpers for the recovery tests.

use std::{sync::mpsc, thread, time::Duration};

use diesel_async::{
    AsyncConnection,
    pooled_connection::{AsyncDieselConnectionManager, bb8, deadpool},
};
use diesel_named_lock::NamedLockError;
pub use testkit::backend::*;
use testkit::{common::*, database::Database, proxy::Proxy};
use tokio::time::{sleep, timeout};

pub type Outcome<T = ()> = Result<T, NamedLockError>;

pub const SECOND: Duration = Duration::from_secs(1);

/// Returns a documented time limit, plus a margin of two seconds for a busy machine.
pub fn with_margin(seconds: u32) -> Duration {
    (seconds + 2) * SECOND
}

/// Adds `prefer_socket=false`. Without it, mysql_async would switch to the server's Unix socket and bypass any proxy.
fn over_tcp(url: &str) -> String {
    format!("{url}{}prefer_socket=false", if url.contains('?') { '&' } else { '?' })
}

pub fn establish(url: &str) -> impl Future<Output = diesel::ConnectionResult<AsyncDbConnection>> + use<> {
    let url = over_tcp(url);
    async move { AsyncDbConnection::establish(&url).await }
}

pub fn bb8_of(url: &str, size: u32) -> bb8::Pool<AsyncDbConnection> {
    bb8::Pool::builder().max_size(size).build_unchecked(AsyncDieselConnectionManager::new(over_tcp(url)))
}

pub fn deadpool_of(url: &str, size: usize) -> deadpool::Pool<AsyncDbConnection> {
    deadpool::Pool::builder(AsyncDieselConnectionManager::new(over_tcp(url))).max_size(size).build().unwrap()
}

pub fn deadpool_with_timeout(url: &str, wait: Duration) -> deadpool::Pool<AsyncDbConnection> {
    let builder = deadpool::Pool::builder(AsyncDieselConnectionManager::new(over_tcp(url)));
    builder.max_size(1).wait_timeout(Some(wait)).runtime(::deadpool::Runtime::Tokio1).build().unwrap()
}

/// Creates a pool with r2d2's defaults: ten connections, which are opened at once and tested at each checkout.
pub fn default_r2d2(url: &str) -> r2d2::Pool<Manager> {
    r2d2::Pool::new(Manager::new(url)).unwrap()
}

pub fn url_through(proxy: &Proxy, database: &Database) -> String {
    proxy.url().replace("/test", &format!("/{}", database.name))
}

/// Creates an r2d2 pool that opens a connection only when it has no idle one.
pub fn r2d2_of(url: &str, size: u32) -> r2d2::Pool<Manager> {
    r2d2::Pool::builder().max_size(size).min_idle(Some(0)).build_unchecked(Manager::new(url))
}

/// Counts the sessions in a database that meet a condition.
pub fn sessions(observer: &mut DbConnection, database: &Database, condition: &str) -> i64 {
    let query =
        format!("SELECT COUNT(*) AS number FROM {} WHERE DB = '{}' AND {condition}", process_list(), database.name);
    number(observer, &query).expect("a count")
}

/// Waits until a session in `database` meets the SQL `condition`, and returns that session's id.
pub fn session_id(observer: &mut DbConnection, database: &Database, condition: &str) -> u64 {
    let (list, name) = (process_list(), &database.name);
    let query = format!("SELECT CAST(MAX(ID) AS SIGNED) AS number FROM {list} WHERE DB = '{name}' AND {condition}");
    wait_for_some("the session to be listed", || number(observer, &query)) as u64
}

pub async fn until(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let met = async {
        while !condition() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(limit, met).await.unwrap_or_else(|_| panic!("waited {limit:?} for {what}"));
}

/// Runs `call` on a detached thread, so that the test can fail instead of hanging if the call never returns.
pub fn in_background<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> mpsc::Receiver<T> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(call()));
    receiver
}
