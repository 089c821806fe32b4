use std::{thread, time::Duration};

use diesel::{
    prelude::*,
    r2d2::{ConnectionManager, Error, ManageConnection},
};

const TEST: &str = "UPDATE stock SET amount = amount WHERE FALSE";

/// Use it as `Pool::new(Writable(ConnectionManager::new(url)))`.
pub struct Writable(pub ConnectionManager<MysqlConnection>);

impl ManageConnection for Writable {
    type Connection = MysqlConnection;
    type Error = Error;

    fn connect(&self) -> Result<MysqlConnection, Error> {
        thread::sleep(Duration::from_millis(100));
        self.0.connect()
    }

    fn is_valid(&self, conn: &mut MysqlConnection) -> Result<(), Error> {
        diesel::sql_query(TEST).execute(conn).map(drop).map_err(Error::QueryError)
    }

    fn has_broken(&self, conn: &mut MysqlConnection) -> bool {
        self.0.has_broken(conn)
    }
}
