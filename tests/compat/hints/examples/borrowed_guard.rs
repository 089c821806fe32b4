//! `acquire` takes the connection by value

use diesel_named_lock::{NamedLock, nonblocking};

fn blocking(lock: NamedLock, mut conn: diesel::MysqlConnection) {
    lock.acquire(&mut conn);
}

fn nonblocking(lock: nonblocking::NamedLock, mut conn: diesel_async::AsyncMysqlConnection) {
    lock.acquire(&mut conn);
}

fn main() {}
