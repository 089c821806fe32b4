use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use diesel::{
    prelude::*,
    r2d2::{ConnectionManager, Error, ManageConnection},
};

const TEST: &str = "UPDATE stock SET amount = amount WHERE FALSE";

/// Use it as `Pool::new(Writable::new(url))`.
pub struct Writable {
    manager: ConnectionManager<MysqlConnection>,
    last_test_failed: AtomicBool,
}

impl Writable {
    pub fn new(url: &str) -> Self {
        Self { manager: ConnectionManager::new(url), last_test_failed: AtomicBool::new(false) }
    }
}

impl ManageConnection for Writable {
    type Connection = MysqlConnection;
    type Error = Error;

    fn connect(&self) -> Result<MysqlConnection, Error> {
        if self.last_test_failed.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(100));
        }
        self.manager.connect()
    }

    fn is_valid(&self, conn: &mut MysqlConnection) -> Result<(), Error> {
        let tested = diesel::sql_query(TEST).execute(conn);
        self.last_test_failed.store(tested.is_err(), Ordering::Relaxed);
        tested.map(drop).map_err(Error::QueryError)
    }

    fn has_broken(&self, conn: &mut MysqlConnection) -> bool {
        self.manager.has_broken(conn)
    }
}
