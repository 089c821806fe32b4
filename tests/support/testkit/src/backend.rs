//! Selects the Diesel backend under test. It is `Mariadb` if `TEST_BACKEND=mariadb` is set, and `Mysql` otherwise.

#[cfg(mariadb_backend)]
pub use diesel::mariadb::{Mariadb as Db, MariadbConnection as DbConnection};
#[cfg(not(mariadb_backend))]
pub use diesel::mysql::{Mysql as Db, MysqlConnection as DbConnection};
#[cfg(mariadb_backend)]
pub use diesel_async::AsyncMariadbConnection as AsyncDbConnection;
#[cfg(all(not(mariadb_backend), feature = "async"))]
pub use diesel_async::AsyncMysqlConnection as AsyncDbConnection;
