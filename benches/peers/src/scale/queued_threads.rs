//! Measures the cost of a section while many threads queue for one lock in a `NamedLockPool`.

use std::time::Duration;

use diesel_named_lock::pool::NamedLockPool;
use test_server::{Product, Server};

use super::{ROUNDS, TABLE};
use crate::{
    figure::Figure,
    threads::{LOCK_TIMEOUT, pool, run_threads, work},
};

const SIZES: [u32; 2] = [16, 1000];
const TIME: Duration = Duration::from_secs(2);

pub fn measure() -> Vec<Figure> {
    let server = Server::start(Product::wanted()).expect("a private server");
    let locks = NamedLockPool::new(pool(server.url(), 16));
    let section = || locks.with_named_lock("bench:in-line", LOCK_TIMEOUT, work).expect("a section");
    let figure = |size| {
        let rounds = [(); ROUNDS].map(|()| run_threads(size, TIME, &server, section).cpu_micros);
        Figure::new(TABLE, &server, format!("section, {size} threads queued"), &rounds, "µs")
    };
    SIZES.map(figure).into()
}
