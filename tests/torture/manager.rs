//! The connection manager of a worker's blocking pool. It attaches an [`Observer`] to each connection.

use std::{thread, time::Duration};

use diesel::{
    Connection, MysqlConnection,
    prelude::*,
    r2d2::{self, ManageConnection, R2D2Connection},
    result::{ConnectionError, QueryResult},
    sql_query,
    sql_types::{BigInt, Unsigned},
};

use crate::{message::Message, observer::Observer};

/// Replaces Diesel's `ConnectionManager`, so that the pool closes a healthy connection only if this crate marks it as
/// broken.
///
/// Diesel's manager also closes a connection if `KILL QUERY` interrupts the checkout test, or if a panicking thread
/// returns the connection.
#[derive(Debug)]
pub struct Manager {
    url: String,
}

pub const PING: &str = "SELECT 1";

#[derive(QueryableByName)]
struct Session {
    #[diesel(sql_type = Unsigned<BigInt>)]
    id: u64,
}

impl Manager {
    pub fn new(url: &str) -> Self {
        Self { url: url.to_owned() }
    }
}

impl ManageConnection for Manager {
    type Connection = MysqlConnection;
    type Error = r2d2::Error;

    fn connect(&self) -> Result<MysqlConnection, r2d2::Error> {
        let (conn, id) = connect(&self.url).map_err(r2d2::Error::ConnectionError)?;
        Message::Opened(id).send();
        Ok(conn)
    }

    fn is_valid(&self, conn: &mut MysqlConnection) -> Result<(), r2d2::Error> {
        // Avoid Diesel's `ping`, which uses a cached statement. With libmariadb, a cached statement that was
        // interrupted would hang at its next use.
        retry_on_error(|| sql_query(PING).execute(conn)).map(drop).map_err(r2d2::Error::QueryError)
    }

    fn has_broken(&self, conn: &mut MysqlConnection) -> bool {
        conn.is_broken()
    }
}

/// Opens a connection with an [`Observer`], and returns it together with its session id.
pub fn connect(url: &str) -> Result<(MysqlConnection, u64), ConnectionError> {
    let mut conn = MysqlConnection::establish(url)?;
    let session = retry_on_error(|| sql_query("SELECT CONNECTION_ID() AS id").get_result::<Session>(&mut conn));
    let Session { id } = session.map_err(ConnectionError::CouldntSetupConfiguration)?;
    conn.set_instrumentation(Observer::new(id, url));
    Ok((conn, id))
}

/// Runs `query` until it succeeds, up to 30 times, because `KILL QUERY` may interrupt several consecutive attempts.
pub fn retry_on_error<T>(mut query: impl FnMut() -> QueryResult<T>) -> QueryResult<T> {
    const ATTEMPTS: u32 = 30;
    const ATTEMPTS_WITHOUT_PAUSE: u32 = 3;

    let mut response = query();
    for failed in 1..ATTEMPTS {
        if response.is_ok() {
            break;
        }
        thread::sleep(if failed < ATTEMPTS_WITHOUT_PAUSE { Duration::ZERO } else { Duration::from_millis(1) });
        response = query();
    }
    response
}
