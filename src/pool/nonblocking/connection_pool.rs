//! The pools that connections come from.

use std::error::Error;

use diesel::mysql::Mysql;

#[cfg(any(feature = "bb8", feature = "deadpool"))]
use crate::driver::connection::nonblocking::NamedLockConnection;
use crate::{lock::nonblocking::cancel::OwnedConnection, statement::backend::NamedLockBackend};

/// A pool of async connections: of bb8 (feature `bb8`), of deadpool (feature `deadpool`), or your own.
pub trait ConnectionPool<DB: NamedLockBackend = Mysql>: Send + Sync + 'static {
    /// A connection that returns to its pool when it is dropped.
    type Connection: OwnedConnection<DB>;

    /// Checks out a connection. The future may be dropped while it waits.
    ///
    /// # Errors
    ///
    /// Returns the pool's error if there is no connection.
    fn get(&self) -> impl Future<Output = Result<Self::Connection, Box<dyn Error + Send + Sync>>> + Send;

    /// Returns how many connections there are now, checked out or not.
    fn size(&self) -> usize;
}

#[cfg(feature = "bb8")]
impl<M, DB: NamedLockBackend> ConnectionPool<DB> for bb8::Pool<M>
where
    M: bb8::ManageConnection<Connection: NamedLockConnection<DB>, Error: Error + Send + Sync>,
{
    type Connection = bb8::PooledConnection<'static, M>;

    /// Runs in a task of its own, which ends even if the future is dropped. Otherwise, with diesel-async 0.9, bb8 would
    /// keep a connection whose test was dropped, and whose next response is the response to the test. (After its own
    /// `connection_timeout`, it does.)
    async fn get(&self) -> Result<Self::Connection, Box<dyn Error + Send + Sync>> {
        let pool = self.clone();
        Ok(tokio::spawn(async move { pool.get_owned().await }).await??)
    }

    fn size(&self) -> usize {
        self.state().connections as usize
    }
}

#[cfg(feature = "deadpool")]
impl<M, DB: NamedLockBackend> ConnectionPool<DB> for deadpool::managed::Pool<M>
where
    M: deadpool::managed::Manager<Type: NamedLockConnection<DB>, Error: Error + Send + Sync> + 'static,
{
    type Connection = deadpool::managed::Object<M>;

    /// By default, deadpool tests a dead connection for ever.
    async fn get(&self) -> Result<Self::Connection, Box<dyn Error + Send + Sync>> {
        use crate::driver::RESPONSE_LIMIT;

        let mut timeouts = self.timeouts();
        if timeouts.wait.filter(|wait| !wait.is_zero()).or(timeouts.create).or(timeouts.recycle).is_some() {
            timeouts.recycle.get_or_insert(RESPONSE_LIMIT);
            return Ok(self.timeout_get(&timeouts).await?);
        }
        // A pool without timeouts may lack the runtime for them. Cancelling its test drops the connection, too.
        let mut limit = RESPONSE_LIMIT;
        loop {
            // Without an idle connection to test, the pool may be full or the server slow, and the checkout must get
            // through in the end.
            limit = if self.status().available > 0 { RESPONSE_LIMIT } else { 2 * limit };
            if let Ok(conn) = tokio::time::timeout(limit, self.get()).await {
                return Ok(conn?);
            }
        }
    }

    fn size(&self) -> usize {
        self.status().size
    }
}
