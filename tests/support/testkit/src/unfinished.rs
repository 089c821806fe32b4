//! Checks what a transaction has stored although the application never committed it.

use diesel::{connection::SimpleConnection, prelude::*};
use test_server::Server;

use crate::{
    backend::DbConnection,
    clusters::connect_to,
    common::{PATIENCE, get_lock, number, unique_name},
};

/// The ways to begin a transaction that Diesel does not know about.
pub const RAW_BEGINS: [&str; 2] = ["BEGIN", "SET autocommit = 0"];

/// An empty table for one test, into which a transaction inserts a row.
pub struct Unfinished {
    /// The TCP URL of the table's server.
    pub url: String,
    table: String,
}

impl Unfinished {
    pub fn on(server: &Server) -> Self {
        let table = unique_name("unfinished");
        connect_to(server).batch_execute(&format!("CREATE TABLE {table} (id INT PRIMARY KEY)")).unwrap();
        Self { url: server.tcp_url().to_owned(), table }
    }

    pub fn connect(&self) -> DbConnection {
        DbConnection::establish(&self.url).expect("a connection to the table's server")
    }

    /// Returns the statement that inserts the row.
    pub fn insert(&self) -> String {
        format!("INSERT INTO {} VALUES (1)", self.table)
    }

    /// Waits until the transaction has ended, and returns how many rows it has stored. Panics if the transaction is
    /// still open after `innodb_lock_wait_timeout`.
    pub fn stored(&self) -> i64 {
        let count = format!("SELECT COUNT(*) AS number FROM {} FOR UPDATE", self.table);
        number(&mut self.connect(), &count).expect("a count")
    }

    /// Waits until the lock `name` is free on the table's server, and asserts that the transaction has stored nothing.
    #[track_caller]
    pub fn assert_rolled_back_and_free(&self, name: &str) {
        let mut conn = self.connect();
        assert_eq!(get_lock(&mut conn, name, PATIENCE.as_secs() as u32), Some(1), "{name} is still held");
        assert_eq!(self.stored(), 0, "the unfinished transaction was committed");
    }
}
