//! Builds a worker's async pools. Each connection has an [`Observer`]. The pools are configured never to close a
//! healthy connection unless this crate marks it as broken.

use diesel::{
    ConnectionError, ConnectionResult, QueryResult,
    prelude::*,
    sql_query,
    sql_types::{BigInt, Unsigned},
};
use diesel_async::{
    AsyncConnection, AsyncMysqlConnection, RunQueryDsl,
    pooled_connection::{AsyncDieselConnectionManager, ManagerConfig, RecyclingMethod, bb8, deadpool},
};

use crate::{
    manager::PING,
    message::Message,
    observer::Observer,
    worker::{HANG_TIMEOUT, WorkerOptions},
};

pub type Bb8 = bb8::Pool<AsyncMysqlConnection>;
pub type Deadpool = deadpool::Pool<AsyncMysqlConnection>;

/// Evaluates `$query` again after an error. This is a macro because a function would need a closure. With a closure, a
/// caller that is generic over the connection would return a future that is not `Send`.
macro_rules! retry_on_error {
    ($query:expr) => {{
        // `KILL QUERY` may interrupt many consecutive attempts.
        let mut left = 30;
        loop {
            left -= 1;
            match $query {
                Err(_) if left > 0 => tokio::time::sleep(std::time::Duration::from_millis(1)).await,
                response => break response,
            }
        }
    }};
}
pub(super) use retry_on_error;

#[derive(QueryableByName)]
struct Session {
    #[diesel(sql_type = Unsigned<BigInt>)]
    id: u64,
}

pub async fn bb8(options: &WorkerOptions) -> Bb8 {
    let builder = bb8::Pool::builder().max_size(options.connections).connection_timeout(2 * HANG_TIMEOUT);
    builder.idle_timeout(None).max_lifetime(None).build(manager(options)).await.expect("a pool")
}

pub fn deadpool(options: &WorkerOptions) -> Deadpool {
    deadpool::Pool::builder(manager(options)).max_size(options.connections as usize).build().expect("a pool")
}

/// Returns a manager whose ping is retried. With Diesel's own ping, the pool would close a healthy connection whenever
/// `KILL QUERY` interrupted the ping.
fn manager(options: &WorkerOptions) -> AsyncDieselConnectionManager<AsyncMysqlConnection> {
    let mut config = ManagerConfig::default();
    config.custom_setup = Box::new(|url| Box::pin(connect(url.to_owned())));
    config.recycling_method = match options.skip_checkout_test {
        true => RecyclingMethod::Fast,
        false => RecyclingMethod::CustomFunction(Box::new(|conn| Box::pin(ping(conn)))),
    };
    AsyncDieselConnectionManager::new_with_config(&options.tcp_url, config)
}

async fn connect(url: String) -> ConnectionResult<AsyncMysqlConnection> {
    retry_on_error!(try_connect(&url).await)
}

async fn try_connect(url: &str) -> ConnectionResult<AsyncMysqlConnection> {
    let mut conn = AsyncMysqlConnection::establish(url).await?;
    let session = sql_query("SELECT CONNECTION_ID() AS id").get_result::<Session>(&mut conn).await;
    let Session { id } = session.map_err(ConnectionError::CouldntSetupConfiguration)?;
    Message::Opened(id).send();
    conn.set_instrumentation(Observer::new(id, url));
    Ok(conn)
}

async fn ping(conn: &mut AsyncMysqlConnection) -> QueryResult<()> {
    retry_on_error!(sql_query(PING).execute(conn).await).map(drop)
}
