//! Tests that `named-lock` handles failed writes to its standard output, and never prints a password.

use std::{
    os::{fd::OwnedFd, unix::net::UnixStream},
    process::Stdio,
};

use testkit::common::{hold_elsewhere, server, skip, unique_name};

use crate::fixture::*;

#[test]
fn a_closed_stdout_pipe_causes_no_panic_and_does_not_change_the_exit_status() {
    listing_server();
    let elsewhere = hold_elsewhere(&unique_name("closed"));
    let name = unique_name("also_closed");
    let _held = hold_elsewhere(&name);
    let status = |arguments: &[&str]| {
        let (ours, theirs) = UnixStream::pair().expect("a pair of sockets");
        drop(ours);
        let written = tool(arguments).stdout(Stdio::from(OwnedFd::from(theirs))).output().expect("a program");
        let stderr = String::from_utf8_lossy(&written.stderr).into_owned();
        assert_eq!(stderr, "", "{arguments:?}");
        written.status.code()
    };
    for arguments in [
        &["list"][..],
        &["list", "--json"],
        &["holder", &name],
        &["doctor"],
        &["init"],
        &["man"],
        &["completions", "bash"],
        &["--help"],
        &["run", "--help"],
        &["break", &name, "--yes"],
    ] {
        assert_eq!(status(arguments), Some(0), "{arguments:?}");
    }
    assert_eq!(status(&["holder", &unique_name("free")]), Some(1));
    drop(elsewhere);
}

#[test]
fn a_full_disk_on_stdout_is_reported_with_status_74() {
    let Ok(full) = std::fs::File::options().write(true).open("/dev/full") else { return skip("/dev/full") };
    let written = bare_tool(&["init"]).stdout(full).output().expect("a program");
    assert_eq!(written.status.code(), Some(74));
    assert_one_message(&String::from_utf8_lossy(&written.stderr), "can't write to standard output");
}

#[test]
fn error_messages_and_help_never_show_the_password() {
    let server = server().tcp_url().replace("root@", "nobody:topsecret@");
    let urls = [
        (&*server, 69),
        ("mysql://nobody:topsecret@127.0.0.1:1/test", 69),
        ("mysql://nobody:topsecret@127.0.0.1:wrong/test", 64),
        ("mysql://nobody:topsecret@127.0.0.1:1/a/b", 64),
        ("mysql://nobody:topsecret@127.0.0.1:1/test?wrong=1", 64),
        ("mysql://nobody:topsecret@127.0.0.1:1/test?ssl_mode=wrong", 64),
        ("mysql://nobody:topsecret@127.0.0.1:1/test?ssl_ca=/no/such/file", 64),
        ("postgres://nobody:topsecret@127.0.0.1:1/test", 64),
        ("nobody:topsecret", 64),
        // These passwords contain a special character that is not percent-encoded.
        ("mysql://nobody:2024?topsecret@127.0.0.1/test", 64),
        ("mysql://nobody:2024#topsecret@127.0.0.1/test", 64),
        ("mysql://nobody:2024/topsecret@127.0.0.1/test", 64),
    ];
    for (url, status) in urls {
        for arguments in [&["holder", "x"][..], &["run", "--name", "x", "true"]] {
            let refused = finish(tool_at(url, arguments));
            assert_eq!(refused.status, status, "{url}");
            assert_one_message(&refused.stderr, "server");
            assert!(!refused.stderr.contains("topsecret"), "{}", refused.stderr);
        }
        let help = finish(tool_at(url, &["run", "--help"]));
        assert!(!help.stdout.contains("topsecret"), "{}", help.stdout);
    }
}

#[test]
fn a_misplaced_argument_that_looks_like_a_url_is_refused_and_not_echoed() {
    for url in ["mysql://app:topsecret@db/shop", "mysql://app:topsecret", "app:topsecret@db/shop"] {
        for arguments in [
            &["list", url][..],
            &["holder", "x", url],
            &["holder", &url.repeat(5)],
            &["run", "--name", "x", "-w", url, "true"],
            &[url, "list"],
        ] {
            let refused = finish(bare_tool(arguments));
            assert_eq!(refused.status, 64, "{arguments:?}");
            assert_one_message(&refused.stderr, "URL with --url");
            assert!(!refused.stderr.contains("topsecret"), "{}", refused.stderr);
        }
        assert_eq!(finish(bare_tool(&["doctor", url])).status, 3);
        let no_command = finish(tool(&["run", "--name", &unique_name("url"), url, "true"]));
        assert_eq!(no_command.status, 127);
        assert_one_message(&no_command.stderr, "the command: No such file");
    }
}

#[test]
fn a_database_url_is_refused_as_a_lock_name() {
    let url = "mysql://app:topsecret@db/shop";
    for (arguments, status) in [
        (&["run", url, "true"][..], 64),
        (&["holder", url], 64),
        (&["break", url], 64),
        (&["jobs", url, "--success-within", "1h"], 3),
    ] {
        let refused = finish(tool(arguments));
        assert!(refused.status == status && !format!("{refused:?}").contains("topsecret"), "{refused:?}");
    }
    for name in ["https://example.org/@feed", "mail:ann@example.org"] {
        assert_eq!(finish(tool(&["holder", name])).stdout, format!("`{name}` is free\n"));
    }
}
