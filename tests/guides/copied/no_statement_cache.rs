use diesel::{
    connection::CacheSize,
    prelude::*,
    r2d2::{self, ConnectionManager, CustomizeConnection, Pool, PoolError},
};

#[derive(Debug)]
struct NoStatementCache;

impl CustomizeConnection<MysqlConnection, r2d2::Error> for NoStatementCache {
    fn on_acquire(&self, conn: &mut MysqlConnection) -> Result<(), r2d2::Error> {
        conn.set_prepared_statement_cache_size(CacheSize::Disabled);
        Ok(())
    }
}

pub fn pool(url: &str) -> Result<Pool<ConnectionManager<MysqlConnection>>, PoolError> {
    Pool::builder().connection_customizer(Box::new(NoStatementCache)).build(ConnectionManager::new(url))
}
