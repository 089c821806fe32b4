//! Tests `named-lock list` and `named-lock holder`.

use std::thread;

use diesel_named_lock::NamedLock;
use serde_json::Value;
use testkit::{
    common::{connect, hold_elsewhere, id, is_mysql, skip, unique_name, wait_until, wait_until_idle},
    program::Program,
};

use crate::fixture::*;

fn listed() -> String {
    let list = finish(tool(&["list"]));
    assert_eq!((list.status, &*list.stderr), (0, ""));
    list.stdout
}

/// Runs `list --json`, and returns the index and the entry of the lock `name`.
fn lock_json(name: &str) -> Option<(usize, Value)> {
    let list = finish(tool(&["list", "--json"]));
    assert_eq!((list.status, &*list.stderr), (0, ""));
    let list: Value = serde_json::from_str(&list.stdout).expect("JSON");
    assert!(list["unassigned_waiters"].is_array());
    let locks = list["locks"].as_array().expect("a list");
    locks.iter().cloned().enumerate().find(|(_, lock)| lock["name"] == name)
}

#[test]
fn holders_and_waiters_are_listed_and_contended_locks_come_first() {
    listing_server();
    let (quiet, contended) = (unique_name("a"), unique_name("z"));
    let (_quiet, held) = (hold_elsewhere(&quiet), hold_elsewhere(&contended));
    wait_until_idle(held.id);
    let lock = NamedLock::new(&*contended).expect("a valid name").wait_forever();
    let mut conn = connect();
    let waiter = id(&mut conn);
    let waits = thread::spawn(move || lock.acquire(conn).map(drop).map_err(|failed| failed.error));
    let mut list = String::new();
    wait_until("the waiter to be listed with its statement", || {
        list = listed();
        list.lines().any(|line| line.contains(&format!(" {waiter} ")) && !line.contains("  idle"))
    });

    let line =
        |part: &str| list.lines().position(|line| line.contains(part)).unwrap_or_else(|| panic!("{part}: {list}"));
    let row = |part: &str| list.lines().nth(line(part)).expect("a line").split_whitespace().take(4).collect::<Vec<_>>();
    assert_eq!(row(&contended), [&*contended, "holds", &held.id.to_string(), "root"]);
    assert!(row(&format!(" {waiter} ")).contains(&"waits"), "{list}");
    assert!(list.lines().nth(line(&format!(" {waiter} "))).unwrap().ends_with("  GET_LOCK(…)"), "{list}");

    let ((quiet_place, quiet), (place, contended)) = (lock_json(&quiet).unwrap(), lock_json(&contended).unwrap());
    assert_eq!(contended["holder"]["connection_id"], held.id);
    assert_eq!(contended["holder"]["user"], "root");
    assert_eq!(contended["holder"]["statement"], Value::Null);
    assert_eq!(quiet["waiters"], Value::Array(Vec::new()));
    // MariaDB's plugin does not say which lock a session waits for.
    if is_mysql() {
        assert_eq!(contended["waiters"][0]["connection_id"], waiter);
        assert!(place < quiet_place, "{list}");
    }
    drop(held);
    waits.join().expect("no panic").expect("the lock");
}

#[test]
fn list_suggests_the_plugin_if_mariadb_cannot_list_locks() {
    if is_mysql() {
        return skip("MariaDB");
    }
    let server = private_server();
    for arguments in [&["list"][..], &["list", "--json"]] {
        let refused = finish(tool_at(server.url(), arguments));
        assert_eq!((refused.status, &*refused.stdout), (69, ""));
        assert_one_message(&refused.stderr, "INSTALL SONAME 'metadata_lock_info'");
    }
}

#[test]
fn list_prints_a_message_if_no_lock_is_held() {
    let server = private_server();
    enable_lock_listing(&mut connect_to(&server));
    assert_eq!(finish(tool_at(server.url(), &["list"])).stdout, "no named lock is held\n");
}

#[test]
fn holder_prints_the_session_or_exits_with_1_if_the_lock_is_free() {
    let name = unique_name("holder");
    let elsewhere = hold_elsewhere(&name);
    let held = finish(tool(&["holder", &name]));
    assert_eq!((held.status, &*held.stderr), (0, ""));
    assert!(held.stdout.starts_with(&format!("connection {} (root@", elsewhere.id)), "{}", held.stdout);
    drop(elsewhere);
    wait_until("the lock to be free", || {
        let free = finish(tool(&["holder", &name]));
        free.status == 1 && free.stdout == format!("`{name}` is free\n")
    });
}

#[test]
fn list_escapes_control_characters_in_lock_names() {
    listing_server();
    let name = unique_name("\u{1b}[2Jevil");
    let _elsewhere = hold_elsewhere(&name);
    let list = listed();
    assert!(list.contains("\\u{1b}[2j") || list.contains("\\u{1b}[2J"), "{list}");
    assert!(!list.contains('\u{1b}'), "{list}");
}

#[test]
fn a_run_is_listed_in_one_row_whose_hold_time_is_correct_or_absent() {
    listing_server();
    let name = unique_name("timed");
    let running = Program::start(&mut tool(&["run", &name, "-c", "sleep 3; echo held; read line"]));
    running.stdout.wait_for("held");
    let list = listed();
    let rows: Vec<_> = list.lines().filter(|row| row.starts_with(&name)).collect();
    assert_eq!(rows.len(), 1, "{list}");
    let time = rows[0].split_whitespace().nth(5).and_then(|cell| cell.strip_suffix('s')?.parse::<u64>().ok());
    assert!(time.is_none_or(|seconds| seconds >= 3), "{list}");
    assert_eq!(time.is_none(), lock_json(&name).unwrap().1["held_for_seconds"].is_null());
}
