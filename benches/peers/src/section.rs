//! Times an uncontended section on a warm connection. The client and the server share one CPU, and communicate through
//! the Unix socket.

use diesel::{MysqlConnection, dsl::sql, mariadb::MariadbConnection, prelude::*, select, sql_types::BigInt};
use diesel_named_lock::{NamedLockError, NamedLockExt};
use test_server::{Product, Server};

use crate::{
    contenders::{
        self, Contender, NAME, TIMEOUT, seconds,
        sql::{get_lock, release_lock},
    },
    distributed_lock,
    figure::{Figure, time},
    nonblocking, pin, python,
};

pub fn blocking() -> Vec<Figure> {
    let server = pinned_server();
    let mut contenders = Vec::from(contenders::all(server.url()));
    contenders.push(python::contender("sqlalchemy-dlock", 10, socket(server.url())));
    contenders.push(python::contender("PyMySQLLock", 3, socket(server.url())));
    assert_all_through_the_socket(server.url());
    let mut figures = time("Uncontended section, blocking", &server, &mut contenders);
    figures.extend(time("The same on `MariadbConnection`", &server, &mut on_mariadb_backend(server.url())));
    figures
}

pub fn nonblocking() -> Vec<Figure> {
    let server = pinned_server();
    let mut contenders = vec![distributed_lock::contender(socket(server.url()))];
    contenders.extend(nonblocking::all(socket(server.url())));
    assert_all_through_the_socket(server.url());
    time("Uncontended section, async", &server, &mut contenders)
}

/// Starts a server after pinning this process to one CPU, so that every thread of the server inherits the pinning.
pub fn pinned_server() -> Server {
    pin::to_one_cpu().expect("to be pinned to one CPU");
    Server::start(Product::wanted()).expect("a private server")
}

pub fn socket(url: &str) -> &str {
    url.rsplit('=').next().expect("the socket's path")
}

fn on_mariadb_backend(url: &str) -> [Contender; 2] {
    let url = url.replacen("mysql://", "mariadb://", 1);
    let [mut bare, mut conn] = [(); 2].map(|()| MariadbConnection::establish(&url).expect("a connection"));
    [
        Contender::new("Diesel's typed queries, bare", move || {
            assert_eq!(select(get_lock(NAME, TIMEOUT)).get_result(&mut bare), Ok(Some(1)));
            assert_eq!(select(release_lock(NAME)).get_result(&mut bare), Ok(Some(1)));
        }),
        Contender::new("with_named_lock", move || {
            conn.with_named_lock(NAME, seconds(TIMEOUT), |_| Ok::<_, NamedLockError>(())).expect("a section");
        }),
    ]
}

/// Asserts that no open connection uses TCP. The process list shows a port for each TCP connection. PyMySQLLock's
/// connections are too short-lived to appear in the list, so `section.py` checks their transport instead.
fn assert_all_through_the_socket(url: &str) {
    let mut conn = MysqlConnection::establish(url).expect("one more connection");
    let by_tcp = "(SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE HOST LIKE '%:%')";
    assert_eq!(select(sql::<BigInt>(by_tcp)).get_result(&mut conn), Ok(0), "connections by TCP");
}
