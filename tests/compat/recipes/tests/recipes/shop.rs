//! Tests the application in `src`, whose `MultiConnection` has a MySQL and an SQLite variant. `docs/pools.md` shows its
//! module `db`.

use std::process::{Command, Stdio};

use testkit::database::database;

/// Runs several instances of the application at once. Asserts that together they migrate, seed and report exactly once,
/// and sell each item from 60 down to `last_item` exactly once.
fn assert_sells_down_to(last_item: u32, instances: usize, url: &str) {
    let mut shop = Command::new(env!("CARGO_BIN_EXE_shop"));
    shop.env("DATABASE_URL", url).stdout(Stdio::piped());
    let running: Vec<_> = (0..instances).map(|_| shop.spawn().unwrap()).collect();
    let outputs: Vec<_> = running.into_iter().map(|instance| instance.wait_with_output().unwrap()).collect();
    assert!(outputs.iter().all(|output| output.status.success()), "{outputs:?}");

    let mut printed: Vec<_> =
        outputs.iter().flat_map(|output| str::from_utf8(&output.stdout).unwrap().lines()).collect();
    let mut expected: Vec<_> = (last_item..=60).map(|item| item.to_string()).collect();
    expected.extend(["migrated", "seeded", "reported 1 product"].map(String::from));
    printed.sort_unstable();
    expected.sort_unstable();
    assert_eq!(printed, expected);
}

#[test]
fn one_instance_runs_on_sqlite() {
    assert_sells_down_to(41, 1, ":memory:");
}

#[test]
fn three_instances_on_one_server_do_each_action_once() {
    let database = database();
    assert_sells_down_to(1, 3, &database.tcp_url());
}
