//! A common interface for getting a connection from bb8, from deadpool, or without a pool.

use diesel_async::pooled_connection::{bb8, deadpool};
use diesel_named_lock::nonblocking::OwnedConnection;
use testkit::{
    backend::{AsyncDbConnection, Db},
    nonblocking::connect,
};

pub trait Source: Send + Sync + 'static {
    type Conn: OwnedConnection<Db>;

    fn get(&self) -> impl Future<Output = Self::Conn> + Send;
}

pub struct Plain;

impl Source for Plain {
    type Conn = AsyncDbConnection;

    async fn get(&self) -> Self::Conn {
        connect().await
    }
}

impl Source for bb8::Pool<AsyncDbConnection> {
    type Conn = bb8::PooledConnection<'static, AsyncDbConnection>;

    async fn get(&self) -> Self::Conn {
        self.get_owned().await.expect("a connection of bb8")
    }
}

impl Source for deadpool::Pool<AsyncDbConnection> {
    type Conn = deadpool::Object<AsyncDbConnection>;

    async fn get(&self) -> Self::Conn {
        self.get().await.expect("a connection of deadpool")
    }
}
