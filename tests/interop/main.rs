//! Clients that others wrote, in other languages, beside sections and a pool of this crate, on one lock:
//! `TEST_SERVER=mariadb` (the default) or `TEST_SERVER=mysql`, or that of `DATABASE_URL`.
//!
//! All of them increment a number in a file that nothing but the lock protects.

mod client;
mod counter;

use std::{path::Path, thread};

use diesel_named_lock::{NamedLockError, NamedLockExt, pool::NamedLockPool};
use testkit::{
    database::{Database, database},
    interpreters::{php, python, ruby},
    world::{PATIENCE, assert_free, connect, fresh, hold_elsewhere, number, process_list, skip_without, wait_until},
};

use crate::{client::Client, counter::Counter};

/// Increments of each contender.
const ROUNDS: u32 = 20;
/// Processes of the client; threads with sections; threads with a pool.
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

/// What the others would show if the lock were none. On a busy machine, one thread may be done before the next one
/// begins.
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
    let (database, name, counter) = (database(), fresh("interop"), Counter::new());
    let locks = NamedLockPool::new(database.pool_of_one());
    // Nobody begins before all are there, for which the first one waits long on a busy machine.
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
        // Of the pool, one thread waits on the server.
        wait_until("all contenders to wait", || waiter_count(&database) == i64::from(2 * CONTENDERS_PER_KIND + 1));
        drop(gate);
    });
    clients.into_iter().for_each(Client::finish);
    assert_eq!(counter.value(), 3 * CONTENDERS_PER_KIND * ROUNDS, "increments were lost: two were inside at once");
    assert_free(&name);
}

/// How many sessions of this database wait for a named lock.
fn waiter_count(database: &Database) -> i64 {
    let query = format!(
        "SELECT COUNT(*) AS number FROM {} WHERE DB = '{}' AND STATE = 'User lock'",
        process_list(),
        database.name
    );
    number(&mut connect(), &query).expect("a number")
}
