use diesel::prelude::*;
use diesel_named_lock::NamedLock;

#[derive(diesel::MultiConnection)]
pub enum Db {
    Mysql(MysqlConnection),
    Sqlite(SqliteConnection),
}

pub fn mysql(db: &mut Db) -> &mut MysqlConnection {
    match db {
        Db::Mysql(conn) => conn,
        Db::Sqlite(_) => unreachable!("the caller has checked the variant"),
    }
}

/// Call it as `locked(&mut *pool.get()?, "shop:stock", sell)`.
pub fn locked<T>(db: &mut Db, name: &str, work: impl FnOnce(&mut Db) -> QueryResult<T>) -> QueryResult<T> {
    match db {
        Db::Mysql(_) => NamedLock::new(name)?.run_within(db, mysql, work),
        // SQLite has no named locks. With it, this application has one process and a pool of one connection.
        Db::Sqlite(_) => work(db),
    }
}
