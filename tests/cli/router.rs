//! Tests `named-lock run` behind MySQL Router.

use rustix::process::Signal;
use test_server::Product;
use testkit::{
    clusters::{signal, wait_until_waiting_on},
    common::*,
    program::Program,
    real_proxy::RealProxy,
};

use crate::fixture::*;

/// While its server is down, Router accepts a connection and greets the client with error 2003.
#[test]
fn behind_mysql_router_a_wait_with_a_timeout_survives_a_server_restart() {
    if Product::wanted().is_mariadb() {
        return skip("MySQL");
    }
    let mut server = private_server();
    // Router blocks a host after this many failed handshakes. The low value shows that our retries don't count.
    let Some(router) = RealProxy::router(&server, "max_connect_errors=2", "") else {
        return skip_without("MySQL Router");
    };
    let start = |options: &[&str]| {
        Program::start(&mut tool_at(&router.url(), &[&["run", "x"], options, &["echo", "ran"]].concat()))
    };
    let mut holder = connect_to(&server);
    assert_eq!(get_lock(&mut holder, "x", 0), Some(1));
    let early = start(&["-w", "5m", "--verbose"]);
    wait_until_waiting_on(&server);
    signal(&server, Signal::KILL);
    assert!(server.ends_within(PATIENCE));

    for options in [&[][..], &["-n"], &["-w", "0.3", "-E", "0"]] {
        let refused = start(options).finish();
        assert_eq!(refused.status, 69);
        assert_one_message(&refused.stderr, "no connection to the server");
    }
    let runs = [early, start(&["-w", "5m", "--verbose"])];
    for run in &runs {
        let is_retry = |line: &&str| line.contains("no connection") && line.ends_with("retrying");
        wait_until("three retries", || run.stderr.to_string().lines().filter(is_retry).count() >= 3);
    }

    server.start_again().unwrap();
    for ran in runs.map(|mut run| run.finish()) {
        assert_eq!((ran.status, &*ran.stdout), (0, "ran\n"), "{}", ran.stderr);
    }
}
