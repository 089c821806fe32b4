//! Helpers that provide servers that can list their locks, accounts with few privileges, and waiting sessions.

use std::{
    sync::{Arc, Mutex, OnceLock},
    thread::JoinHandle,
};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{
    LockName, NamedLockError, NamedLockExt,
    operator::{LockState, NamedLocks, named_locks},
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use test_server::Server;

use testkit::{backend::DbConnection, clusters::start, common::*};

/// Enables the listing of locks on the shared server. Returns `true` if the server is a MariaDB on which the
/// `metadata_lock_info` plugin can't be installed. The Performance Schema is enabled instead in that case.
pub fn lacks_plugin() -> bool {
    static LACKS_PLUGIN: OnceLock<bool> = OnceLock::new();
    *LACKS_PLUGIN.get_or_init(|| {
        assert!(server().pid().is_some(), "unset DATABASE_URL: these tests make accounts and install a plugin");
        let lacks_plugin = !is_mysql() && connect().batch_execute("INSTALL SONAME 'metadata_lock_info'").is_err();
        if lacks_plugin {
            connect().batch_execute(INSTRUMENT_ON).expect("the Performance Schema");
        }
        lacks_plugin
    })
}

pub const PLUGIN: &str = "MariaDB's plugin metadata_lock_info";
const INSTRUMENT_ON: &str =
    "UPDATE performance_schema.setup_instruments SET ENABLED = 'YES' WHERE NAME = 'wait/lock/metadata/sql/mdl'";

/// Connects to the shared server, after making sure that it can list its locks.
pub fn operator() -> DbConnection {
    lacks_plugin();
    connect()
}

/// Returns a server that lists its locks in the Performance Schema. For MySQL, that is the shared server. MariaDB needs
/// a separate server that is started with the instrument enabled.
pub fn with_performance_schema() -> &'static Server {
    static PRIVATE: OnceLock<Server> = OnceLock::new();
    match is_mysql() {
        true => server(),
        false => PRIVATE.get_or_init(|| start(&["--performance-schema-instrument=wait/lock/metadata/sql/mdl=ON"])),
    }
}

/// Creates `account` on the shared server, grants it `rights` and `SELECT` on the test database, and connects as that
/// account.
pub fn connect_as(account: &str, rights: &[&str]) -> DbConnection {
    let quoted = format!("'{}'@'localhost'", account.replace('\'', "''"));
    let mut root = operator();
    root.batch_execute(&format!("CREATE USER {quoted}; GRANT SELECT ON test.* TO {quoted}")).expect("a new account");
    for right in rights {
        root.batch_execute(&format!("GRANT {right} TO {quoted}")).expect("a right");
    }
    reconnect_as(account)
}

pub fn reconnect_as(account: &str) -> DbConnection {
    let encoded = utf8_percent_encode(account, NON_ALPHANUMERIC).to_string();
    DbConnection::establish(&server().url().replacen("root", &encoded, 1)).expect("a connection of a new account")
}

/// Creates a unique scope, and returns the lock `name` in that scope together with the scope.
pub fn scoped(name: &str) -> (LockName, String) {
    let scope = unique_name("scope");
    (LockName::scoped(&scope, name).unwrap(), scope)
}

/// Returns the entry for the lock `name` in `list`, if there is one.
pub fn listed_state(list: &NamedLocks, name: &LockName) -> Option<LockState> {
    let listed = list.with_prefix(name.as_str()).find(|lock| lock.name.eq_ignore_ascii_case(name.as_str()));
    listed.cloned()
}

/// Waits until the lock `name` is listed with a state that satisfies `shows`, and returns that state.
#[track_caller]
pub fn wait_for_state(
    conn: &mut DbConnection,
    name: &LockName,
    what: &str,
    shows: impl Fn(&LockState) -> bool,
) -> LockState {
    wait_for_some(what, || listed_state(&named_locks(conn).unwrap(), name).filter(&shows))
}

/// The connection IDs of several sections, in the order in which the sections ran.
pub type RunOrder = Arc<Mutex<Vec<u64>>>;

/// Spawns a thread that waits for the lock, and appends its connection ID to `ran` once it holds the lock.
pub fn spawn_waiter(mut conn: DbConnection, name: &LockName, ran: &RunOrder) -> JoinHandle<Result<(), NamedLockError>> {
    let (name, ran, own) = (name.clone(), Arc::clone(ran), id(&mut conn));
    std::thread::spawn(move || {
        conn.with_named_lock(&name, PATIENCE, |_| {
            ran.lock().unwrap().push(own);
            Ok(())
        })
    })
}
