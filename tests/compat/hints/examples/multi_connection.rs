//! `NamedLock::run_within`

use diesel::prelude::*;
use diesel_named_lock::{NamedLock, NamedLockExt};

#[derive(diesel::MultiConnection)]
enum Db {
    Mysql(MysqlConnection),
}

fn main() -> QueryResult<()> {
    let mut db = Db::establish("").unwrap();
    db.with_named_lock("a", NamedLock::DEFAULT_TIMEOUT, |_| QueryResult::Ok(()))?;
    NamedLock::new("a")?.run(&mut db, |_| Ok(()))
}
