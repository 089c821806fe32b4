use diesel::{
    MysqlConnection,
    r2d2::{ConnectionManager, Pool, PoolError},
};
use diesel_named_lock::pool::{CleanSessions, NamedLockPool};

pub fn locks(url: &str) -> Result<NamedLockPool<CleanSessions<ConnectionManager<MysqlConnection>>>, PoolError> {
    let pool = Pool::new(CleanSessions::new(ConnectionManager::new(url)))?;
    Ok(NamedLockPool::builder(pool).max_hand_offs(0).build())
}
