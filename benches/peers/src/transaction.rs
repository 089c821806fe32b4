//! Measures locked transactions under contention, where each round trip that is made under the lock delays all clients.

use diesel::{connection::SimpleConnection, prelude::*, r2d2::Pool};
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};
use test_server::{Product, Server};

use crate::{
    figure::{Figure, compare},
    slow_network::start_proxy,
    threads::{LOCK_TIMEOUT, Manager, ROUND, ROUNDS, run_threads},
};

const NAME: &str = "bench:transaction";
const CLIENTS: u32 = 4;

static PREPARED: NamedLock = NamedLock::from_static(NAME).timeout(LOCK_TIMEOUT).prepared_transaction();

diesel::table! {
    counters {
        id -> Integer,
        value -> BigInt,
    }
}

type Work = fn(&mut MysqlConnection) -> Result<(), NamedLockError>;
type Transaction = fn(&mut MysqlConnection, Work) -> Result<(), NamedLockError>;

pub const VARIANTS: [(&str, Transaction); 3] = [
    ("`with_named_lock` around Diesel's `transaction`", |conn, work| {
        conn.with_named_lock(NAME, LOCK_TIMEOUT, |conn| conn.transaction(work))
    }),
    ("`with_named_lock_transaction`", |conn, work| conn.with_named_lock_transaction(NAME, LOCK_TIMEOUT, work)),
    ("the same with `prepared_transaction`", |conn, work| PREPARED.run_transaction(conn, work)),
];

pub fn measure() -> Vec<Figure> {
    let server = Server::start(Product::wanted()).expect("a private server");
    let manager = Manager::new(start_proxy(&server));
    let pool = Pool::builder().max_size(CLIENTS).test_on_check_out(false).build(manager).expect("a pool");
    let conn = || pool.get().expect("a connection");
    let table = "CREATE TABLE counters (id INT PRIMARY KEY, value BIGINT NOT NULL); INSERT INTO counters VALUES (1, 0)";
    conn().batch_execute(table).expect("a table");

    let throughput = |(_, run): (_, Transaction)| {
        run_threads(CLIENTS, ROUND, &server, || run(&mut conn(), increment).expect("a transaction")).per_second
    };
    let rounds: Vec<_> = (0..ROUNDS).map(|_| VARIANTS.map(throughput).into()).collect();
    let rows = VARIANTS.iter().map(|(title, _)| *title).zip(0..);
    compare("Locked transaction: 4 clients, one `UPDATE`, 1 ms a round trip", &server, rows, &rounds, "/s")
}

fn increment(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    diesel::update(counters::table.find(1)).set(counters::value.eq(counters::value + 1)).execute(conn)?;
    Ok(())
}
