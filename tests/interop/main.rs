//! Tests that Python, PHP and Ruby clients and this crate exclude each other when they use the same lock. All
//! contenders increment a counter in a file that only the lock protects.
//!
//! Select the server with `TEST_SERVER=mariadb` (the default), `TEST_SERVER=mysql` or `DATABASE_URL`.

mod client;
mod counter;

use std::{path::Path, thread};

use diesel_named_lock::{NamedLockError, NamedLockExt, pool::NamedLockPool};
use testkit::{
    common::{
        PATIENCE, assert_free, connect, hold_elsewhere, number, process_list, skip_without, unique_name, wait_until,
    },
    database::{Database, database},
    interpreters::{php, python, ruby},
};

use crate::{client::Client, counter::Counter};

/// How often each contender increments the counter.
const ROUNDS: u32 = 20;
/// The number of contenders of each kind. The three kinds are script processes, threads with their own connection, and
/// threads that share a `NamedLockPool`.
const CONTENDERS_PER_KIND: u32 = 2;

#[test]
fn pymysqllock_never_overlaps_with_plain_or_pooled_sections() {
    let Some(python) = python() else { return skip_without("Python with the lock libraries") };
    contend(&python, "with_pymysqllock.py");
}

#[test]
fn sqlalchemy_dlock_never_overlaps_with_plain_or_pooled_sections() {
    let Some(python) = python() else { return skip_without("Python with the lock libraries") };
    contend(&python, "with_sqlalchemy_dlock.py");
}

#[test]
fn php_with_mysqli_never_overlaps_with_plain_or_pooled_sections() {
    let Some(php) = php() else { return skip_without("PHP with mysqli") };
    contend(&php, "with_mysqli.php");
}

#[test]
fn ruby_with_mysql2_never_overlaps_with_plain_or_pooled_sections() {
    let Some(ruby) = ruby() else { return skip_without("Ruby with mysql2") };
    contend(&ruby, "with_mysql2.rb");
}

/// Proves that the counter can detect a lock that does not work. The test retries, because on a busy machine one thread
/// may finish before the next one starts.
#[test]
fn without_a_lock_increments_are_lost() {
    wait_until("an increment to be lost", || {
        let counter = Counter::new();
        thread::scope(|scope| {
            for _ in 0..CONTENDERS_PER_KIND {
                scope.spawn(|| (0..ROUNDS).for_each(|_| counter.increment()));
            }
        });
        counter.value() < CONTENDERS_PER_KIND * ROUNDS
    });
}

fn contend(interpreter: &Path, script: &str) {
    let (database, name, counter) = (database(), unique_name("interop"), Counter::new());
    let locks = NamedLockPool::new(database.pool_of_one());
    // Hold the lock until all contenders are waiting, so that they really compete. On a busy machine, the first
    // contender may therefore wait for a long time.
    let gate = hold_elsewhere(&name);
    let arguments = [name.as_str(), counter.path(), &ROUNDS.to_string()];
    let clients: Vec<_> =
        (0..CONTENDERS_PER_KIND).map(|_| Client::start(interpreter, script, &arguments, &database)).collect();
    let increment = || {
        counter.increment();
        Ok::<_, NamedLockError>(())
    };
    thread::scope(|scope| {
        for _ in 0..CONTENDERS_PER_KIND {
            let mut conn = database.connect();
            let name = &name;
            scope.spawn(move || {
                (0..ROUNDS).try_for_each(|_| conn.with_named_lock(name, PATIENCE, |_| increment())).expect("sections");
            });
            let locks = &locks;
            scope.spawn(move || {
                (0..ROUNDS).try_for_each(|_| locks.with_named_lock(name, PATIENCE, |_| increment())).expect("a pool");
            });
        }
        // Only one of the threads that share the `NamedLockPool` waits on the server.
        wait_until("all contenders to wait", || waiter_count(&database) == i64::from(2 * CONTENDERS_PER_KIND + 1));
        drop(gate);
    });
    clients.into_iter().for_each(Client::finish);
    assert_eq!(counter.value(), 3 * CONTENDERS_PER_KIND * ROUNDS, "increments were lost: two were inside at once");
    assert_free(&name);
}

/// Returns how many sessions of this database are waiting for a named lock.
fn waiter_count(database: &Database) -> i64 {
    let query = format!(
        "SELECT COUNT(*) AS number FROM {} WHERE DB = '{}' AND STATE = 'User lock'",
        process_list(),
        database.name
    );
    number(&mut connect(), &query).expect("a number")
}
