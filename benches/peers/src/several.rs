//! Compares one `all_of` section on ten locks with ten nested sections. The client and the server are pinned to one
//! CPU.

use std::time::Duration;

use diesel::{Connection, MysqlConnection};
use diesel_named_lock::{LockName, NamedLock, NamedLockError, NamedLockExt};

use crate::{
    contenders::Contender,
    figure::{Figure, time},
    section::pinned_server,
};

const TIMEOUT: Duration = Duration::from_secs(10);

pub fn measure() -> Vec<Figure> {
    let server = pinned_server();
    let [mut first, mut second] = [(); 2].map(|()| MysqlConnection::establish(server.url()).expect("a connection"));
    let (lock, names) = (all_of(10), names(10));
    let mut contenders = [
        Contender::new("nested sections", move || run_nested_sections(&mut first, &names)),
        Contender::new("`all_of`", move || run_empty_section(&mut second, &lock)),
    ];
    time("Ten locks, uncontended", &server, &mut contenders)
}

fn names(count: usize) -> Vec<LockName> {
    (0..count).map(|number| LockName::try_from(format!("bench:several:{number:03}")).expect("a name")).collect()
}

pub fn all_of(count: usize) -> NamedLock {
    NamedLock::all_of(names(count)).expect("names").timeout(TIMEOUT)
}

pub fn run_empty_section(conn: &mut MysqlConnection, lock: &NamedLock) {
    lock.run(conn, |_| Ok::<_, NamedLockError>(())).expect("a section");
}

fn run_nested_sections(conn: &mut MysqlConnection, names: &[LockName]) {
    if let [first, others @ ..] = names {
        let inner = |conn: &mut _| {
            run_nested_sections(conn, others);
            Ok::<_, NamedLockError>(())
        };
        conn.with_named_lock(first, TIMEOUT, inner).expect("a section");
    }
}
