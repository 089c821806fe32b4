//! Tests that a pool stays usable even if its manager never reports a connection as broken.

use diesel_async::AsyncConnection;
use diesel_named_lock::nonblocking;
use testkit::common::*;
use testkit::nonblocking::polling::async_driver_url;

use crate::fixture::*;

struct NeverBroken<M>(M);

impl<M: bb8::ManageConnection> bb8::ManageConnection for NeverBroken<M> {
    type Connection = M::Connection;
    type Error = M::Error;

    async fn connect(&self) -> Result<M::Connection, M::Error> {
        self.0.connect().await
    }

    async fn is_valid(&self, conn: &mut M::Connection) -> Result<(), M::Error> {
        self.0.is_valid(conn).await
    }

    fn has_broken(&self, _: &mut M::Connection) -> bool {
        false
    }
}

#[tokio::test]
async fn an_async_pool_that_reuses_broken_connections_works_after_a_panic() {
    let manager = NeverBroken(testkit::nonblocking::Manager::new(async_driver_url(server().tcp_url())));
    let pool = bb8::Pool::builder().max_size(1).build_unchecked(manager);
    let locks = nonblocking::pool::NamedLockPool::new(pool.clone());
    let section = async move {
        locks.with_named_lock(unique_name("panic"), AMPLE_TIME, async |_| -> Outcome { panic_on_purpose() }).await
    };
    tokio::spawn(section).await.unwrap_err();
    pool.get().await.unwrap().transaction(async |_| Outcome::Ok(())).await.unwrap();
}
