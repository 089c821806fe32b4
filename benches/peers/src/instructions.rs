//! Counts the instructions that the client executes per section. Unlike times, these counts don't change on a busy
//! machine.

use std::env;

use test_server::{Product, Server};

use crate::{
    callgrind::{self, Instructions, Origin},
    contenders::{self, Contender},
    figure::Figure,
    nonblocking,
    section::socket,
};

/// Each contender runs once with `FEW` sections and once with `MANY`. Both runs connect and prepare statements, so the
/// difference between the two counts is the cost of the sections alone.
const FEW: u64 = 100;
const MANY: u64 = 600;

/// The label of each origin. For async sections, "client library" means mysql_async, and tokio counts as part of
/// "Rust's library".
const PARTS: [(Origin, &str); 6] = [
    (Origin::Ours, "this crate"),
    (Origin::Diesel, "Diesel"),
    (Origin::ClientLibrary, "client library"),
    (Origin::Allocator, "allocator"),
    (Origin::CLibrary, "rest of the C library"),
    (Origin::RustLibrary, "Rust's library"),
];

pub fn measure() -> Vec<Figure> {
    let server = Server::start(Product::wanted()).expect("a private server");
    let figure = |Contender { title, .. }| {
        let instructions = instructions_per_section(title, server.url());
        let parts = PARTS.map(|(origin, name)| (name, instructions.get(&origin).copied().unwrap_or(0.0)));
        Figure::new("Client instructions per section", &server, title, &[instructions.values().sum()], "").parts(parts)
    };
    contenders(server.url()).map(figure).collect()
}

fn contenders(url: &str) -> impl Iterator<Item = Contender> {
    let [bare, ours, ..] = contenders::all(url);
    let [ours_async, bare_async, ..] = nonblocking::all(socket(url));
    [bare, ours, bare_async, ours_async].into_iter()
}

fn instructions_per_section(title: &str, database_url: &str) -> Instructions {
    let count = |sections: u64| callgrind::count(&["repeat", title, &sections.to_string()], database_url);
    let few = count(FEW);
    let per_section = |(origin, many): (Origin, f64)| {
        let few = few.get(&origin).copied().unwrap_or(0.0);
        (origin, (many - few) / (MANY - FEW) as f64)
    };
    count(MANY).into_iter().map(per_section).collect()
}

/// Runs `count` sections of one contender on the server at `DATABASE_URL`. This is the client that valgrind profiles.
pub fn repeat(title: &str, count: u64) {
    let url = env::var("DATABASE_URL").expect("a server");
    let mut contender = contenders(&url).find(|contender| contender.title == title).expect("a contender");
    (contender.sections)(count);
}
