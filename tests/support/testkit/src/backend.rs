//! Selects the Diesel backend under test. It is `Mariadb` if `TEST_BACKEND=mariadb` is set, and `Mysql` otherwise.

cfg_select! {
    mariadb_backend => {
        pub use diesel::mariadb::{Mariadb as Db, MariadbConnection as DbConnection};
        pub use diesel_async::AsyncMariadbConnection as AsyncDbConnection;
    }
    _ => {
        pub use diesel::mysql::{Mysql as Db, MysqlConnection as DbConnection};
        #[cfg(feature = "async")]
        pub use diesel_async::AsyncMysqlConnection as AsyncDbConnection;
    }
}
