//! Tests `named-lock quorum`, which shows the state of a lock on several servers.

use std::process::Command;

use test_server::Server;
use testkit::common::{get_lock, hold_elsewhere, id, unique_name};

use crate::fixture::*;

const UNREACHABLE_URL: &str = "mysql://root@127.0.0.1:1/test";

fn quorum<const N: usize>(name: &str, urls: [&str; N]) -> Command {
    let nodes =
        ["a", "b", "c", "d"].iter().zip(urls).flat_map(|(node, url)| ["--node".to_owned(), format!("{node}={url}")]);
    let mut command = bare_tool(&["quorum", name]);
    command.args(nodes);
    command
}

fn other_server() -> &'static Server {
    static OTHER: std::sync::LazyLock<Server> = std::sync::LazyLock::new(private_server);
    &OTHER
}

#[test]
fn quorum_shows_the_holder_on_each_node_and_whether_a_majority_is_held() {
    let (name, here) = (unique_name("quorum"), testkit::common::server().url());
    let elsewhere = hold_elsewhere(&name);
    let mut there = connect_to(other_server());
    assert_eq!(get_lock(&mut there, &name, 0), Some(1));

    let held = finish(quorum(&name, [here, other_server().url(), UNREACHABLE_URL]));
    assert_eq!((held.status, &*held.stderr), (0, ""));
    let lines: Vec<&str> = held.stdout.lines().collect();
    assert!(lines[1].starts_with("a ") && lines[1].contains(&format!("held by connection {} (", elsewhere.id)));
    assert!(lines[2].starts_with("b ") && lines[2].contains(&format!("held by connection {} (", id(&mut there))));
    assert!(lines[3].starts_with("c ") && lines[3].contains("127.0.0.1:1") && lines[3].contains("no connection"));
    assert_eq!(lines[4], format!("`{name}` is held on 2 of 3 nodes, a majority"), "{}", held.stdout);

    drop(there);
    testkit::common::wait_until("the lock to be free there", || {
        let partly = finish(quorum(&name, [here, other_server().url(), UNREACHABLE_URL]));
        partly.status == 69 && partly.stderr.contains("too few nodes have responded")
    });
}

#[test]
fn a_lock_that_is_free_on_a_majority_is_reported_as_free() {
    let (name, here) = (unique_name("quorum_free"), testkit::common::server().url());
    let free = finish(quorum(&name, [here, other_server().url(), UNREACHABLE_URL]));
    assert_eq!((free.status, &*free.stderr), (1, ""));
    assert!(free.stdout.ends_with(&format!("\n`{name}` is free\n")), "{}", free.stdout);
}

#[test]
fn the_nodes_in_the_environment_may_be_separated_by_several_spaces() {
    let (here, there) = (testkit::common::server().url(), other_server().url());
    let mut command = bare_tool(&["quorum", &unique_name("quorum_blanks")]);
    command.env("NAMED_LOCK_NODES", format!(" a={here}  b={there} c={UNREACHABLE_URL} "));
    let free = finish(command);
    assert_eq!((free.status, &*free.stderr), (1, ""), "{}", free.stdout);
}

/// A lock can be held on only a minority of the nodes while a section is acquiring or releasing it, or if another
/// program holds it.
#[test]
fn a_lock_that_is_held_on_a_minority_is_not_reported_as_free() {
    let (name, here, third) = (unique_name("quorum_partly"), testkit::common::server().url(), private_server());
    let _held = hold_elsewhere(&name);
    let partly = finish(quorum(&name, [here, other_server().url(), third.url()]));
    assert_eq!((partly.status, &*partly.stderr), (1, ""));
    assert!(partly.stdout.contains(&format!("`{name}` is held on 1 of 3 nodes, no majority;")), "{}", partly.stdout);
}

#[test]
fn a_lock_that_is_free_on_half_of_the_nodes_is_reported_as_having_no_majority() {
    let (name, here, third) = (unique_name("quorum_half"), testkit::common::server().url(), private_server());
    let half = finish(quorum(&name, [here, third.url(), UNREACHABLE_URL, UNREACHABLE_URL]));
    assert_eq!((half.status, &*half.stderr), (1, ""), "{}", half.stdout);
    let free = format!("\n`{name}` is free on 2 of 4 nodes, so no majority holds it\n");
    assert!(half.stdout.ends_with(&free), "{}", half.stdout);

    let (_held, fourth) = (hold_elsewhere(&name), private_server());
    let mut there = connect_to(other_server());
    assert_eq!(get_lock(&mut there, &name, 0), Some(1));
    let half = finish(quorum(&name, [here, other_server().url(), third.url(), fourth.url()]));
    assert_eq!((half.status, &*half.stderr), (1, ""), "{}", half.stdout);
    assert!(half.stdout.contains(&format!("`{name}` is held on 2 of 4 nodes, no majority;")), "{}", half.stdout);
}

/// A server that is listed as two nodes would count twice towards the majority.
#[test]
fn two_nodes_that_point_to_the_same_server_are_refused() {
    let (name, here) = (unique_name("quorum_same"), testkit::common::server());
    let _held = hold_elsewhere(&name);
    let same = finish(quorum(&name, [here.url(), other_server().url(), here.tcp_url()]));
    assert_eq!(same.status, 64, "{}", same.stdout);
    assert_one_message(&same.stderr, "nodes `a` and `c` are one server: give each node its own");
}

#[test]
fn invalid_nodes_are_refused_without_showing_a_password() {
    let secret = "mysql://app:hidden@127.0.0.1:1/test";
    let none = finish(bare_tool(&["quorum", "x"]));
    assert_eq!(none.status, 64, "{}", none.stderr);
    for (nodes, why) in [
        (vec![secret], "give each node as NAME=URL"),
        (vec!["mysql://app:hidden@localhost/?unix_socket=/x"; 3], "give each node as NAME=URL"),
        (vec![&*format!("a={secret}"), &*format!("b={secret}")], "three nodes or more, not 2"),
        (vec!["a=http://app:hidden@host", "b=x", "c=x"], "is not valid"),
        (vec!["a=mysql://x", "b=mysql://y", "a=mysql://z"], "two nodes have the name `a`"),
    ] {
        let arguments = nodes.iter().flat_map(|node| ["--node", node]);
        let mut command = bare_tool(&["quorum", "x"]);
        command.args(arguments);
        let refused = finish(command);
        assert_eq!(refused.status, 64, "{}", refused.stderr);
        assert_one_message(&refused.stderr, why);
        assert!(!refused.stderr.contains("hidden"), "{}", refused.stderr);
    }
}

#[test]
fn the_nodes_may_come_from_the_environment() {
    let here = testkit::common::server().url();
    let mut command = bare_tool(&["quorum", &unique_name("quorum_env")]);
    command.env("NAMED_LOCK_NODES", format!("a={here} b={UNREACHABLE_URL} c={}", other_server().url()));
    assert_eq!(finish(command).status, 1);
}
