//! Makes a Galera node abort a transaction, and checks what the transaction has stored.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use diesel::{
    connection::{Instrumentation, SimpleConnection},
    prelude::*,
    result::{DatabaseErrorKind, Error},
};
use test_server::{Product, Server, galera_library};

use crate::{
    backend::DbConnection,
    clusters::{connect_to, galera::shared_node},
    common::{id, is_mysql, number, skip, skip_without, unique_name, wait_until},
    hooks::before_each_statement,
};

/// Returns whether a suitable Galera node can be started. If not, reports the test as skipped.
pub fn has_galera() -> bool {
    if is_mysql() {
        skip("MariaDB");
    } else if Product::wanted() == Product::MariaDb10_5 {
        skip("an `ALTER` that aborts the transaction instead of waiting for it");
    } else if galera_library().is_err() {
        skip_without("Galera");
    } else {
        return true;
    }
    false
}

/// A table for one test, and a way to abort the transaction that has written to it.
#[derive(Clone)]
pub struct Aborter {
    /// The TCP URL of the node on which the transaction runs.
    pub url: String,
    table: String,
    /// The node whose write causes the abort. Without such a node, an `ALTER` on the transaction's node causes it.
    other_node: Option<String>,
    has_aborted: Arc<AtomicBool>,
}

impl Aborter {
    /// Aborts with an `ALTER`, on a single node that the tests of a program share.
    pub fn with_alter() -> Self {
        Self::new(shared_node(), None)
    }

    /// Aborts a transaction on `node` by writing one of its rows on `other`.
    pub fn with_write(node: &Server, other: &Server) -> Self {
        Self::new(node, Some(other.url().to_owned()))
    }

    fn new(node: &Server, other_node: Option<String>) -> Self {
        let table = unique_name("aborted");
        let create = format!("CREATE TABLE {table} (id INT PRIMARY KEY, n INT); INSERT INTO {table} VALUES (0, 0)");
        connect_to(node).batch_execute(&create).unwrap();
        Self { url: node.tcp_url().to_owned(), table, other_node, has_aborted: Arc::default() }
    }

    pub fn connect(&self) -> DbConnection {
        DbConnection::establish(&self.url).expect("a connection to the node")
    }

    /// Returns the writes with which the transaction begins. The last of them leaves a warning in the session, which
    /// the server lists before the abort.
    pub fn first_writes(&self) -> String {
        let table = &self.table;
        format!("UPDATE {table} SET n = n - 1 WHERE id = 0; INSERT IGNORE INTO {table} VALUES (1, 0), (0, 0)")
    }

    /// Returns the write with which the transaction ends.
    pub fn last_write(&self) -> String {
        format!("INSERT INTO {} VALUES (2, 0)", self.table)
    }

    /// Aborts the transaction, and waits until its node has done so.
    pub fn abort(&self) {
        let (table, mut conn) = (&self.table, self.connect());
        match &self.other_node {
            None => conn.batch_execute(&format!("ALTER TABLE {table} COMMENT 'altered'")).unwrap(),
            Some(other) => {
                // No earlier call has written this value, because each call has a new connection.
                let (mut other, mark) = (DbConnection::establish(other).unwrap(), 1000 * id(&mut conn) as i64);
                other
                    .batch_execute(&format!("SET wsrep_sync_wait = 3; UPDATE {table} SET n = {mark} WHERE id = 0"))
                    .unwrap();
                let read = format!("SELECT n + 0 AS number FROM {table} WHERE id = 0");
                wait_until("the write to be applied", || number(&mut conn, &read) == Some(mark));
            }
        }
        self.has_aborted.store(true, SeqCst);
    }

    /// Returns a hook that aborts the transaction just before statement number `position`, counted from 1. The
    /// statements with which Diesel sets and releases savepoints don't count, because the crate does not handle their
    /// errors.
    pub fn before_statement(&self, position: u32) -> impl Instrumentation + use<> {
        let (aborter, mut sent) = (self.clone(), 0);
        before_each_statement(move |sql| {
            if !sql.starts_with("SAVEPOINT") && !sql.starts_with("RELEASE SAVEPOINT") {
                sent += 1;
                if sent == position {
                    println!("aborting before statement {position}: {sql:.100}");
                    aborter.abort();
                }
            }
        })
    }

    /// Returns whether [`abort`](Self::abort) has run since the last call of this method.
    pub fn has_aborted(&self) -> bool {
        self.has_aborted.swap(false, SeqCst)
    }

    /// Returns how many of the transaction's two inserted rows are stored, and deletes them.
    pub fn take_stored(&self) -> usize {
        diesel::sql_query(format!("DELETE FROM {} WHERE id > 0", self.table)).execute(&mut self.connect()).unwrap()
    }
}

/// How an aborted transaction ended. It has stored nothing in either case.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Outcome {
    /// The transaction returned `SerializationFailure`, and the session kept its lock.
    Reported,
    /// The crate killed the session.
    Killed,
}

impl Outcome {
    /// Classifies the `result` of an aborted transaction. `still_holds` is the result of a later check of the lock.
    #[track_caller]
    pub fn of<E>(result: QueryResult<()>, still_holds: Result<bool, E>) -> Self {
        match (result, still_holds.ok()) {
            (Err(Error::DatabaseError(DatabaseErrorKind::SerializationFailure, _)), Some(true)) => Self::Reported,
            (Err(_), None) => Self::Killed,
            other => panic!("the abort was neither reported nor did it end the session: {other:?}"),
        }
    }
}

/// Asserts that there are outcomes, and that all of them are `expected`.
#[track_caller]
pub fn assert_all(expected: Outcome, outcomes: &[Outcome]) {
    assert!(!outcomes.is_empty() && outcomes.iter().all(|outcome| *outcome == expected), "{outcomes:?}");
}
