//! Helpers that create a database with the table of fencing tokens, and run sections that issue a token.

use std::time::Duration;

use diesel::connection::SimpleConnection;
use diesel_named_lock::{
    LockName, NamedLockConnection, NamedLockError, NamedLockExt,
    fence::{self, FenceError, FencingToken},
};

pub use testkit::database::{Database, database};
use testkit::{
    backend::{Db, DbConnection},
    common::AMPLE_TIME,
};

pub const UP: &str = include_str!("../../migrations/00000000000001-namedlock_create_named_lock_fences/up.sql");

pub fn database_with_fences() -> Database {
    let database = database();
    database.connect().batch_execute(UP).expect("the table");
    database
}

/// Adds a method that acquires a lock, issues a fencing token, and passes the token to a closure.
pub trait FenceExt: NamedLockConnection<Db> {
    fn with_fenced_lock<T, E, F>(&mut self, name: impl AsRef<str>, timeout: Duration, work: F) -> Result<T, E>
    where
        E: From<FenceError> + From<NamedLockError>,
        F: FnOnce(&mut Self, FencingToken) -> Result<T, E>,
    {
        let name = LockName::new(name).map_err(NamedLockError::from)?;
        self.with_named_lock(&name, timeout, |conn| {
            let token = fence::next_token(conn, &name)?;
            work(conn, token)
        })
    }
}

impl<C: NamedLockConnection<Db>> FenceExt for C {}

/// Acquires the lock `name`, issues a token, releases the lock, and returns the token.
pub fn token(conn: &mut DbConnection, name: &str) -> u64 {
    let token: Result<_, FenceError> = conn.with_fenced_lock(name, AMPLE_TIME, |_, token| Ok(token.get()));
    token.expect("a token")
}

pub fn tokens(conn: &mut DbConnection, names: &[&str]) -> Vec<u64> {
    names.iter().map(|name| token(conn, name)).collect()
}

pub fn fencing_token(number: u64) -> FencingToken {
    FencingToken::from(number)
}
