//! Tests the options `--password-file`, `--defaults-file` and `--env-file`.

use std::fs;

use diesel::prelude::*;
use testkit::{common::server, program::Finished};

use crate::{
    fixture::*,
    login::{ENCODED_PASSWORD, PASSWORD, account, url_of},
};

/// Runs `named-lock holder`, and passes a file that contains `content` as the value of `option`. `url` is the
/// value of `DATABASE_URL`. Beside an option file, it is also given with `--url`, so that it may override the file.
pub fn log_in(url: &str, option: &str, content: impl AsRef<[u8]>) -> Finished {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    let mut command = tool_at(url, &["holder", "x", option, file.path().to_str().unwrap()]);
    if option == "--defaults-file" && !url.is_empty() {
        command.args(["--url", url]);
    }
    finish(command)
}

#[test]
fn an_option_file_supplies_what_the_url_leaves_out() {
    let (user, folder) = (account(""), tempfile::tempdir().unwrap());
    fs::write(folder.path().join("a.cnf"), format!("[client]\nloose-password='{PASSWORD}'\n[mysqld]")).unwrap();
    let (folder, socket) = (folder.path().display(), socket(server()));
    for (url, options) in [
        (&*url_of(&user, server().tcp_url()), format!("user=other\nport=1\nsocket=/none\n!include {folder}/a.cnf")),
        ("", format!("password=old\n!includedir {folder}\nuser={user}\nsocket={socket}")),
    ] {
        let free = log_in(url, "--defaults-file", format!("[client]\n{options}"));
        assert_eq!(free.stdout, "`x` is free\n", "{options}: {}", free.stderr);
    }
    for (options, status, message) in [
        ("ssl-mode=VERIFY_IDENTITY", 69, "no connection"),
        ("ssl-verify-server-cert", 69, "no connection"),
        (r##"ssl-ca="/no\ssuch\\[file];\"#\d""##, 64, r##"/no such\[file];"#\d: No such file"##),
    ] {
        let refused = log_in(server().tcp_url(), "--defaults-file", format!("[client]\n{options}"));
        assert_failure(&refused, status, message);
    }
}

#[test]
fn an_unusable_file_is_reported_without_showing_its_secrets() {
    for option in ["--defaults-file", "--env-file"] {
        let refused = finish(tool(&["holder", "x", option, "/no/such/file"]));
        assert_eq!(refused.status, 64);
        assert_one_message(&refused.stderr, "file /no/such/file: No such file");
    }
    for (option, content, message) in [
        ("--defaults-file", "[mysql]\npassword=secret", "no group [client]"),
        ("--defaults-file", "[client\npassword=secret", "line 1"),
        ("--defaults-file", "[client]\nssl-mdoe=required", "unknown TLS option `ssl_mdoe`"),
        ("--env-file", "DATABASE_URL='secret", "line 1"),
        ("--env-file", "URL=secret", "no line DATABASE_URL"),
        ("--env-file", "DATABASE_URL=secret\nDATABASE_URL=other", "twice"),
        ("--defaults-file", "[client]\nssl-passphrase secret", "unknown TLS option `ssl_passphrase`"),
        ("--env-file", "DATABASE_URL=mysql://app:secret@localhost?socket=$SHELL/${UNSET}", "`$` number 2 of line 1"),
        ("--env-file", "\nDIR=$NO_DIR\nDATABASE_URL=mysql://localhost?socket=/none/$DIR", "`$` number 1 of line 2"),
        ("--env-file", "DATABASE_URL=mysql://app:top$secret@localhost?socket=/none", "%24"),
        ("--env-file", "DATABASE_URL=mysql://app:x7$SECRET@localhost?socket=/none", "%24"),
        ("--env-file", "DATABASE_URL=mysql://app:x7${SECRET}@localhost?socket=/none", "%24"),
        ("--env-file", "PASS=x7$SECRET\nDATABASE_URL=mysql://app:${PASS}@localhost?socket=/none", "%24"),
        ("--env-file", "D\0A\0", "save it as UTF-8"),
    ] {
        let refused = log_in("", option, content);
        assert_one_message(&refused.stderr, message);
        assert!(refused.status == 64 && !refused.stderr.to_lowercase().contains("secret"), "{refused:?}");
    }
}

#[test]
fn unusual_lines_in_an_env_file_do_not_prevent_reading_the_url() {
    for other in [
        "TITLE=Bob's shop",
        "; don't edit",
        "SIZE=27\"",
        "SEASON='tis",
        "FOLDER=C:\\",
        "OTHER=${UNSET}",
        "NOTE=\"three\nDATABASE_URL=no\nlines\"",
    ] {
        for quote in ["", "'", "\""] {
            let content = format!("{other}\nDATABASE_URL={quote}{}{quote}\nOWNER=Ann's shop\n", server().tcp_url());
            let free = log_in("", "--env-file", &content);
            assert_eq!(free.stdout, "`x` is free\n", "{content}: {}", free.stderr);
        }
    }
}

#[test]
fn an_env_file_expands_variables_as_a_shell_does() {
    for value in [
        "${UNSET:-3307}",
        "${EMPTY:-a}${EMPTY-b}${UNSET-c}$EMPTY",
        "${DB_NAME:-$UNSET}${UNSET:-${DB_NAME}}",
        "\"$DB_NAME\"'$DB_NAME'\\$a # it's a comment",
        "${DB_NAME:?is required}$SHELL",
    ] {
        let content = format!("EMPTY=\nexport DB_NAME=shop\nDATABASE_URL=mysql://localhost?socket=/none/{value}\n");
        let socket = finish(shell(&format!("{content}printf %s ${{DATABASE_URL#*=}}"))).stdout;
        assert_failure(&log_in("", "--env-file", content), 69, &format!("the server at {socket}: "));
    }
}

#[test]
fn a_repeated_variable_in_an_env_file_is_refused_only_if_diesel_gets_another_url() {
    let (port, url) = (port(server()), "DATABASE_URL=mysql://root@127.0.0.1:${DB_PORT}/test");
    for (content, is_refused) in [
        (format!("DB_PORT=1\nDB_PORT={port}\n\n{url}"), true),
        (format!("DB_PORT=$UNSET\nDB_PORT={port}\n# note\n{url}"), true),
        (format!("BASE=1\nBASE={port}\nDB_PORT=$BASE\n{url}"), true),
        (format!("DB_PORT={port}\nDB_PORT={port}\n{url}"), false),
        (format!("DB_PORT={port}\n{url}\nDB_PORT=1"), false),
        (format!("OTHER=1\nOTHER=2\nDB_PORT={port}\n{url}"), false),
    ] {
        let free = log_in("", "--env-file", &content);
        if is_refused {
            assert_eq!(free.status, 64, "{content}");
            assert_one_message(&free.stderr, ": line 4: DATABASE_URL depends on a variable that is set more than once");
            assert!(!free.stderr.contains("root"), "{}", free.stderr);
        } else {
            assert_eq!((free.status, &*free.stdout, &*free.stderr), (1, "`x` is free\n", ""), "{content}");
        }
    }
}

#[test]
fn a_url_whose_socket_diesel_would_not_use_is_refused() {
    let (login, socket) = (format!("{}:{ENCODED_PASSWORD}", account("")), socket(server()));
    let url = |host: &str, parameter: &str| format!("mysql://{login}@{host}/test?{parameter}={socket}");
    let ambiguous = url("127.0.0.1:1", "unix_socket");
    assert!(MysqlConnection::establish(&ambiguous).is_err(), "Diesel connects by TCP");
    for (refused, source) in [
        (finish(tool_at(&ambiguous, &["holder", "x"])), "the URL"),
        (log_in("", "--env-file", format!("\nDATABASE_URL={ambiguous}")), ": line 2"),
    ] {
        assert_eq!((refused.status, &*refused.stdout), (64, ""));
        assert_one_message(&refused.stderr, &format!("{source} names both the host 127.0.0.1 and the socket {socket}"));
        assert!(!refused.stderr.contains(ENCODED_PASSWORD) && !refused.stderr.contains(PASSWORD), "{refused:?}");
    }

    MysqlConnection::establish(&url("localhost:1", "unix_socket")).expect("Diesel uses the socket");
    // The parameter `socket` belongs to diesel-async, which uses it with any host.
    for url in [url("localhost:1", "unix_socket"), url("127.0.0.1:1", "socket")] {
        let free = finish(tool_at(&url, &["holder", "x"]));
        assert_eq!((free.status, &*free.stderr), (1, ""), "{url}");
    }
}

#[test]
fn a_password_given_as_the_password_file_is_not_echoed() {
    for argument in ["secret", "/no/such/secret", "/etc/passwd/secret", &"secret".repeat(50)] {
        let refused = finish(tool(&["holder", "x", "--password-file", argument]));
        assert_eq!(refused.status, 64);
        assert_one_message(&refused.stderr, "can't read the file given to --password-file");
        assert!(!refused.stderr.contains("secret"), "{}", refused.stderr);
    }
}

#[test]
fn a_url_given_as_a_file_path_is_not_echoed() {
    for option in ["--env-file", "--defaults-file", "--password-file"] {
        let refused = finish(tool(&["holder", "x", option, "mysql://app:secret@127.0.0.1/shop"]));
        assert_eq!(refused.status, 64);
        assert_one_message(&refused.stderr, "must be a path");
        assert!(!refused.stderr.contains("secret"), "{}", refused.stderr);
    }
}
