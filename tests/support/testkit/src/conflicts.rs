//! Makes a statement fail with an error other than a deadlock, after which the server may roll back the transaction.

use diesel::connection::SimpleConnection;
use test_server::Server;

use crate::{
    backend::DbConnection,
    clusters::connect_to,
    common::{connect, number, server, skip, unique_name},
};

/// Enables MariaDB's snapshot isolation, which is the default since 11.6.2.
pub const SNAPSHOT_ISOLATION: &str = "SET SESSION innodb_snapshot_isolation = ON";

/// Ends a wait for a row as soon as the server allows: at once on MariaDB, and after a second on MySQL.
pub const SHORTEST_LOCK_WAIT: &str = "SET SESSION innodb_lock_wait_timeout = 0";

/// Returns whether the server has snapshot isolation, and reports the test as skipped if it has not.
pub fn has_snapshot_isolation() -> bool {
    connect().batch_execute(SNAPSHOT_ISOLATION).inspect_err(|_| skip("MariaDB's snapshot isolation")).is_ok()
}

pub fn server_that_rolls_back_on_timeout() -> Server {
    Server::start_with(server().product(), &["--innodb-rollback-on-timeout".to_owned()]).expect("its own server")
}

/// A table of two rows. A transaction writes the first row, and then competes with a rival for the second one.
pub struct Conflict {
    table: String,
    rival: DbConnection,
}

impl Conflict {
    pub fn on(server: &Server) -> Self {
        let (mut rival, table) = (connect_to(server), unique_name("conflict"));
        let database = url::Url::parse(server.url()).unwrap().path()[1..].to_owned();
        let table = format!("{database}.{table}");
        let create = format!("CREATE TABLE {table} (id INT PRIMARY KEY, written INT) ENGINE = InnoDB");
        rival.batch_execute(&format!("{create}; INSERT INTO {table} VALUES (1, 0), (2, 0)")).unwrap();
        Self { table, rival }
    }

    /// Returns a batch that takes the transaction's snapshot and writes the first row.
    pub fn first_write(&self) -> String {
        format!("SELECT COUNT(*) INTO @rows FROM {0}; UPDATE {0} SET written = 1 WHERE id = 1", self.table)
    }

    pub fn losing_write(&self) -> String {
        format!("UPDATE {} SET written = written + 1 WHERE id = 2", self.table)
    }

    /// Changes the second row, so that [`losing_write`](Self::losing_write) gets error 1020 under
    /// [`SNAPSHOT_ISOLATION`].
    pub fn outdate_snapshot(&mut self) {
        self.rival.batch_execute(&self.losing_write()).unwrap();
    }

    /// Locks the second row, so that [`losing_write`](Self::losing_write) gets error 1205.
    pub fn lock_second_row(&mut self) {
        self.rival.batch_execute(&format!("BEGIN; {}", self.losing_write())).unwrap();
    }

    pub fn is_first_write_stored(&mut self) -> bool {
        self.rival.batch_execute("ROLLBACK").unwrap();
        number(&mut self.rival, &format!("SELECT written AS number FROM {} WHERE id = 1", self.table)) == Some(1)
    }
}
