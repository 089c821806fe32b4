//! Tests that a section on a warm connection allocates no more than Diesel does for two statements.
//!
//! These tests have their own program, because the logging tests install a logger, which also allocates.

use std::time::Duration;

use diesel::{prelude::*, select};
use diesel_named_lock::{LockName, NamedLock, NamedLockError, NamedLockExt};
use test_server::Server;

use sql::{coalesce, get_lock, is_used_lock, release_lock};
use testkit::{backend::DbConnection, round_trips::warm_up};

mod sql {
    use diesel::{declare_sql_function, sql_types::*};

    #[declare_sql_function]
    extern "SQL" {
        fn get_lock(name: Text, seconds: Unsigned<Integer>) -> Nullable<Integer>;
        fn release_lock(name: Text) -> Nullable<Integer>;
        fn is_used_lock(name: Text) -> Nullable<Unsigned<BigInt>>;
        fn coalesce(one: Nullable<Unsigned<BigInt>>, other: Nullable<Unsigned<BigInt>>) -> Nullable<Unsigned<BigInt>>;
    }
}

const TIMEOUT: Duration = Duration::from_secs(20);

fn connect() -> DbConnection {
    DbConnection::establish(Server::shared().url()).expect("a connection to the test server")
}

/// Counts the allocations of `work` on a warm connection.
fn allocations(work: impl Fn(&mut DbConnection)) -> u64 {
    let mut conn = connect();
    warm_up(|| work(&mut conn));
    allocation_counter::measure(|| work(&mut conn)).count_total
}

/// Counts the allocations of two plain Diesel statements that imitate a section's acquire and release. Their parameters
/// and columns match those of the real statements in number and type.
fn allocations_of_two_statements(name: &str) -> u64 {
    let count = allocations(|conn| {
        let acquire = select((coalesce(is_used_lock(name), is_used_lock(name)), get_lock(name, 20_u32)));
        let release = select((release_lock(name), coalesce(is_used_lock(name), 7_u64)));
        assert_eq!(acquire.get_result(conn), Ok((None::<u64>, Some(1_i32))));
        assert_eq!(release.get_result(conn), Ok((Some(1_i32), Some(7_u64))));
    });
    assert!(count > 0, "nothing is counted");
    count
}

#[test]
fn a_section_allocates_no_more_than_its_two_statements() {
    let name = LockName::new("allocations_run").unwrap();
    let lock = NamedLock::new(&name).unwrap().timeout(TIMEOUT);
    let section = allocations(|conn| lock.run(conn, |_| Ok::<_, NamedLockError>(())).unwrap());
    assert_eq!(section, allocations_of_two_statements(name.as_str()));
}

#[test]
fn with_named_lock_allocates_nothing_extra_for_a_lock_name() {
    let name = LockName::new("allocations_method").unwrap();
    let section = allocations(|conn| conn.with_named_lock(&name, TIMEOUT, |_| Ok::<_, NamedLockError>(())).unwrap());
    assert_eq!(section, allocations_of_two_statements(name.as_str()));
}

#[test]
fn with_named_lock_allocates_once_more_for_a_str_name() {
    let name = "allocations_text";
    let section = allocations(|conn| conn.with_named_lock(name, TIMEOUT, |_| Ok::<_, NamedLockError>(())).unwrap());
    assert_eq!(section, allocations_of_two_statements(name) + 1);
}
