//! A pool that reuses connections even if they are marked as broken. Pools behave this way with many hand-written
//! managers.

use diesel::{
    prelude::*,
    r2d2::{Error, ManageConnection, Pool},
};

use crate::{backend::DbConnection, common::Manager};

/// A connection manager whose `has_broken` always returns `false`.
pub struct IgnoringManager(Manager);

impl ManageConnection for IgnoringManager {
    type Connection = DbConnection;
    type Error = Error;

    fn connect(&self) -> Result<DbConnection, Error> {
        self.0.connect()
    }

    fn is_valid(&self, conn: &mut DbConnection) -> Result<(), Error> {
        self.0.is_valid(conn)
    }

    fn has_broken(&self, _: &mut DbConnection) -> bool {
        false
    }
}

/// Returns a pool of one connection. The pool reuses that connection even if it is marked as broken.
pub fn ignoring_pool(url: &str) -> Pool<IgnoringManager> {
    Pool::builder().max_size(1).build(IgnoringManager(Manager::new(url))).expect("a pool")
}

#[track_caller]
pub fn assert_usable(pool: &Pool<IgnoringManager>) {
    pool.get().expect("a checkout").transaction(|_| QueryResult::Ok(())).expect("a transaction");
}
