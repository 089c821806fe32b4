//! The `ConnectionPool` trait, and its implementations for bb8 and deadpool.

use std::error::Error;

use diesel::mysql::Mysql;

#[cfg(any(feature = "bb8", feature = "deadpool"))]
use crate::driver::connection::nonblocking::NamedLockConnection;
use crate::{lock::nonblocking::cancel::OwnedConnection, statement::backend::NamedLockBackend};

/// A pool of async connections. This trait is implemented for the pools of bb8 (feature `bb8`) and deadpool (feature
/// `deadpool`), and you can implement it for your own pool.
pub trait ConnectionPool<DB: NamedLockBackend = Mysql>: Send + Sync + 'static {
    /// A connection that returns to its pool when it is dropped.
    type Connection: OwnedConnection<DB>;

    /// Checks out a connection. The future may be dropped while it waits.
    ///
    /// # Errors
    ///
    /// Returns the pool's error if the pool can't provide a connection.
    fn get(&self) -> impl Future<Output = Result<Self::Connection, Box<dyn Error + Send + Sync>>> + Send;

    /// Returns how many connections the pool currently has, including those that are checked out.
    fn size(&self) -> usize;
}

#[cfg(feature = "bb8")]
impl<M, DB: NamedLockBackend> ConnectionPool<DB> for bb8::Pool<M>
where
    M: bb8::ManageConnection<Connection: NamedLockConnection<DB>, Error: Error + Send + Sync>,
{
    type Connection = bb8::PooledConnection<'static, M>;

    /// Checks out a connection in a separate task, which runs to completion even if this future is dropped.
    ///
    /// bb8 tests a connection at checkout. A cancelled test leaves its response unread, so the pool would have to
    /// replace a healthy connection. The separate task prevents a cancellation, except when bb8's own
    /// `connection_timeout` cancels the test.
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

    /// Checks out a connection, with a time limit for deadpool's test of the connection. If this future is dropped
    /// while deadpool is connecting, a background task finishes the handshake.
    async fn get(&self) -> Result<Self::Connection, Box<dyn Error + Send + Sync>> {
        Ok(super::deadpool_checkout::check_out(self).await?)
    }

    fn size(&self) -> usize {
        self.status().size
    }
}
