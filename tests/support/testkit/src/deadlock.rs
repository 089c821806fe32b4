//! Makes a transaction the victim of a deadlock on rows.

use std::thread;

use diesel::connection::SimpleConnection;

use crate::common::{connect, number, server, unique_name};

/// A table of two rows. The victim writes the first row and then the second, and a rival writes them in reverse.
pub struct Deadlock {
    table: String,
}

impl Deadlock {
    #[expect(clippy::new_without_default, reason = "it creates a table")]
    pub fn new() -> Self {
        let table = unique_name("deadlock");
        let create = format!("CREATE TABLE {table} (id INT PRIMARY KEY, written INT) ENGINE = InnoDB");
        connect().batch_execute(&format!("{create}; INSERT INTO {table} VALUES (1, 0), (2, 0)")).unwrap();
        Self { table }
    }

    pub fn first_write(&self) -> String {
        format!("UPDATE {} SET written = 1 WHERE id = 1", self.table)
    }

    /// Returns the statement that fails with a deadlock after [`first_write`](Self::first_write) and
    /// [`start_rival`](Self::start_rival).
    pub fn losing_write(&self) -> String {
        format!("UPDATE {} SET written = 1 WHERE id = 2", self.table)
    }

    /// Returns a locking read that fails like [`losing_write`](Self::losing_write), but only after the server has begun
    /// to send its result. The read works on a connection to any database.
    pub fn losing_read(&self) -> String {
        let database = url::Url::parse(server().url()).unwrap().path()[1..].to_owned();
        format!("SELECT id FROM {database}.{} WHERE id IN (1, 2) FOR UPDATE", self.table)
    }

    pub fn duplicate_key(&self) -> String {
        format!("INSERT INTO {} VALUES (1, 0)", self.table)
    }

    /// Locks the second row in another transaction, which then asks for the first row and rolls back. The server picks
    /// the transaction with fewer changes as the victim, whichever statement closes the cycle.
    pub fn start_rival(&self) {
        let (mut rival, rows) = (connect(), (10..60).map(|id| format!("({id}, 0)")).collect::<Vec<_>>().join(", "));
        rival
            .batch_execute(&format!("BEGIN; INSERT INTO {} VALUES {rows}; {}", self.table, self.losing_write()))
            .unwrap();
        let rest = format!("{}; ROLLBACK", self.first_write());
        thread::spawn(move || rival.batch_execute(&rest));
    }

    pub fn is_first_write_stored(&self) -> bool {
        number(&mut connect(), &format!("SELECT written AS number FROM {} WHERE id = 1", self.table)) == Some(1)
    }
}
