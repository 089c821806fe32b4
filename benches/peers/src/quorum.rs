//! Compares a section on a quorum of three servers with a section on one server, including the checkout of a
//! connection. Both are measured over Unix sockets, and with a simulated round-trip time of 1 ms.

use diesel::{
    MysqlConnection,
    r2d2::{ConnectionManager, Pool},
};
use diesel_named_lock::{
    IdleLimit, NamedLock, NamedLockError,
    quorum::{Quorum, QuorumError},
};
use test_server::{Product, Server};

use crate::{
    contenders::Contender,
    figure::{Figure, time},
    slow_network::start_proxy,
};

static LOCK: NamedLock = NamedLock::from_static("bench:quorum");

type Manager = ConnectionManager<MysqlConnection>;

pub fn measure() -> Vec<Figure> {
    let servers = [(); 3].map(|()| Server::start(Product::wanted()).expect("a private server"));
    let socket_urls = servers.each_ref().map(|server| server.url().to_owned());
    let delayed_urls = servers.each_ref().map(start_proxy);
    let tables = [("Quorum, Unix sockets", socket_urls), ("Quorum, 1 ms a round trip", delayed_urls)];
    tables
        .iter()
        .flat_map(|(table, urls)| {
            let plain = quorum("a quorum of three", urls, pool);
            let limited = quorum("the same, pools with IdleLimit", urls, limited_pool);
            time(table, &servers[0], &mut [one_server(&urls[0]), plain, limited])
        })
        .collect()
}

fn pool(url: &str) -> Pool<Manager> {
    Pool::builder().max_size(4).min_idle(Some(0)).build(Manager::new(url)).expect("a pool")
}

fn limited_pool(url: &str) -> Pool<Manager> {
    let limit = Box::new(IdleLimit::new(Quorum::<Manager>::DEFAULT_IDLE_LIMIT).expect("a valid limit"));
    Pool::builder().max_size(4).min_idle(Some(0)).connection_customizer(limit).build(Manager::new(url)).expect("a pool")
}

fn one_server(url: &str) -> Contender {
    let pool = pool(url);
    timed("one server, including the pool checkout", move || {
        let mut conn = pool.get().expect("a connection");
        LOCK.run(&mut *conn, |_| Ok::<_, NamedLockError>(())).expect("a section");
    })
}

fn quorum(title: &'static str, urls: &[String; 3], pool: fn(&str) -> Pool<Manager>) -> Contender {
    let nodes = ["a", "b", "c"].into_iter().zip(urls);
    let quorum = nodes.fold(Quorum::builder(), |quorum, (name, url)| quorum.node(name, pool(url)));
    let quorum = quorum.build().expect("three nodes");
    timed(title, move || quorum.run(&LOCK, |_| Ok::<_, QuorumError>(())).expect("a section"))
}

fn timed(title: &'static str, section: impl Fn() + 'static) -> Contender {
    Contender { batch: 5, ..Contender::new(title, section) }
}
