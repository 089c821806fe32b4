//! `run_within_local`

use std::pin::Pin;

use diesel::QueryResult;
use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::nonblocking::{NamedLock, NamedLockExt};

/// Has the return type of a method with `#[async_trait(?Send)]`.
fn sell(_: &mut AsyncMysqlConnection) -> Pin<Box<dyn Future<Output = QueryResult<()>> + '_>> {
    todo!()
}

fn sections(lock: NamedLock, conn: &mut AsyncMysqlConnection) {
    lock.run(conn, async |conn| sell(conn).await);
    lock.run_within(conn, |conn| conn, async |conn| sell(conn).await);
    lock.try_run(conn, async |conn| sell(conn).await);
    lock.run_transaction(conn, async |conn| sell(conn).await);
    lock.section(conn, async |conn| sell(conn).await);
    conn.with_named_lock("a", NamedLock::DEFAULT_TIMEOUT, async |conn| sell(conn).await);
    conn.try_with_named_lock("a", async |conn| sell(conn).await);
    conn.with_named_lock_transaction("a", NamedLock::DEFAULT_TIMEOUT, async |conn| sell(conn).await);
}

trait Db {
    fn conn(&mut self) -> &mut AsyncMysqlConnection;
}

fn section_within_a_trait_object(lock: NamedLock, db: &mut dyn Db) {
    lock.run_within(db, |db| db.conn(), async |db| sell(db.conn()).await);
}

fn main() {}
