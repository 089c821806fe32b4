//! Measures the cost of one more section, and of listing all locks, while many locks are held.

use diesel::{MysqlConnection, connection::SimpleConnection, prelude::*};
use diesel_named_lock::{NamedLockError, NamedLockExt, operator::named_locks};
use test_server::{Product, Server};

use super::{ROUNDS, TABLE};
use crate::{cpu::cpu_micros_of, figure::Figure, threads::LOCK_TIMEOUT};

const SIZES: [u32; 2] = [50, 10_000];
const LOCKS_PER_SESSION: usize = 50;
const SECTIONS: u32 = 10_000;

pub fn measure() -> Vec<Figure> {
    let server = Server::start(Product::wanted()).expect("a private server");
    let mut conn = MysqlConnection::establish(server.url()).expect("a connection");
    if server.product().is_mariadb() {
        let install = "INSTALL PLUGIN IF NOT EXISTS metadata_lock_info SONAME 'metadata_lock_info'";
        conn.batch_execute(install).expect("MariaDB's plugin that lists locks");
    }
    let mut holders = Vec::new();
    let used = |work: &mut dyn FnMut()| {
        let used = || cpu_micros_of(std::process::id()) + cpu_micros_of(server.pid().expect("a private server"));
        let before = used();
        work();
        used() - before
    };
    let figures = SIZES.map(|size| {
        hold(&server, &mut holders, size);
        let sections = [(); ROUNDS]
            .map(|()| used(&mut || (0..SECTIONS).for_each(|number| section(&mut conn, number))) / f64::from(SECTIONS));
        let lists = 30_000 / size;
        let listings = [(); ROUNDS]
            .map(|()| used(&mut || (0..lists).for_each(|_| list(&mut conn, size))) / 1000.0 / f64::from(lists));
        [
            Figure::new(TABLE, &server, format!("section, {size} locks held"), &sections, "µs"),
            Figure::new(TABLE, &server, format!("`named_locks`, {size} locks held"), &listings, "ms"),
        ]
    });
    figures.into_iter().flatten().collect()
}

/// Adds sessions to `holders` until they hold `size` locks in total.
fn hold(server: &Server, holders: &mut Vec<MysqlConnection>, size: u32) {
    while holders.len() * LOCKS_PER_SESSION < size as usize {
        let first = holders.len() * LOCKS_PER_SESSION;
        let locks = (first..first + LOCKS_PER_SESSION).map(|number| format!("GET_LOCK('bench:held:{number}', 0)"));
        let mut conn = MysqlConnection::establish(server.url()).expect("a connection");
        conn.batch_execute(&format!("DO {}", locks.collect::<Vec<_>>().join(", "))).expect("locks");
        holders.push(conn);
    }
}

/// Runs an empty section. Each `number` selects a different lock name.
fn section(conn: &mut MysqlConnection, number: u32) {
    let name = format!("bench:more:{number}");
    conn.with_named_lock(name, LOCK_TIMEOUT, |_| Ok::<_, NamedLockError>(())).expect("a section");
}

fn list(conn: &mut MysqlConnection, size: u32) {
    let locks = named_locks(conn).expect("the locks");
    assert_eq!(locks.with_prefix("bench:held:").count(), size as usize);
}
