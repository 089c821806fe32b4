//! `C: NamedLockConnection`

use diesel::{mysql::Mysql, prelude::*};
use diesel_named_lock::{NamedLock, NamedLockExt};

fn section<C: Connection<Backend = Mysql>>(conn: &mut C) -> QueryResult<()> {
    conn.with_named_lock("a", NamedLock::DEFAULT_TIMEOUT, |_| QueryResult::Ok(()))?;
    NamedLock::new("a")?.run(conn, |_| Ok(()))
}

fn main() {}
