//! Tests the options `--password-file`, `--defaults-file` and `--env-file`.

use std::fs;

use diesel::prelude::*;
use testkit::{common::server, program::Finished};

use crate::{
    fixture::*,
    login::{ENCODED_PASSWORD, PASSWORD, account, url_of},
};

/// Runs `named-lock holder`, and passes a file that contains `content` as the value of `option`.
pub fn log_in(url: &str, option: &str, content: impl AsRef<[u8]>) -> Finished {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    finish(tool_at(url, &["holder", "x", option, file.path().to_str().unwrap()]))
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
    for (options, message) in [
        ("ssl-mode=VERIFY_IDENTITY", "no connection"),
        ("ssl-verify-server-cert", "no connection"),
        (r##"ssl-ca="/no\ssuch\\[file];\"#\d""##, r##"/no such\[file];"#\d: No such file"##),
    ] {
        let refused = log_in(server().tcp_url(), "--defaults-file", format!("[client]\n{options}"));
        assert_one_message(&refused.stderr, message);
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
        ("--env-file", "DATABASE_URL=mysql://app:secret@localhost?socket=/none/${UNSET}", "`UNSET`, which is not set"),
        ("--env-file", "DIR=$NO_DIR\nDATABASE_URL=mysql://localhost?socket=/none/$DIR", "`NO_DIR`, which is not set"),
        ("--env-file", "DATABASE_URL=mysql://app:top$secret@localhost?socket=/none", "%24"),
        ("--env-file", "D\0A\0", "save it as UTF-8"),
    ] {
        let refused = log_in("", option, content);
        assert_one_message(&refused.stderr, message);
        assert!(refused.status == 64 && !refused.stderr.contains("secret"), "{refused:?}");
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
        // dotenvy finds no database in this URL, so the program does not compare its own reading with dotenvy's.
        let url = format!("mysql://localhost/${{UNSET:-test}}?socket=/none/{value}");
        let content = format!("EMPTY=\nexport DB_NAME=shop\nDATABASE_URL={url}\n");
        let socket = finish(shell(&format!("{content}printf %s ${{DATABASE_URL#*=}}"))).stdout;
        assert_one_message(&log_in("", "--env-file", content).stderr, &format!("the server at {socket}: "));
    }
}

#[test]
fn an_env_file_is_refused_if_dotenvy_would_reach_another_server_or_database() {
    let port = port(server());
    let url = |port: &str, database: &str| format!("DATABASE_URL=mysql://root@127.0.0.1:{port}/{database}");
    let (by_variable, plain) = (url("${DB_PORT}", "test"), url(&port.to_string(), "test"));
    for (content, of_dotenvy) in [
        (format!("DB_PORT=1\nDB_PORT={port}\n{by_variable}"), Some("127.0.0.1:1/test")),
        (format!("DB_PORT=$UNSET\nDB_PORT={port}\n{by_variable}"), Some("127.0.0.1:3306/test")),
        (format!("BASE=1\nBASE={port}\nDB_PORT=$BASE\n{by_variable}"), Some("127.0.0.1:1/test")),
        (url(&format!("${{UNSET:-{port}}}"), "test"), Some("127.0.0.1:3306/test")),
        (format!("DB=shop\nDB_NAME=test\n{}", url(&port.to_string(), "$DB_NAME")), Some("/shop_NAME")),
        (format!("DB_PORT={port}\nDB_PORT={port}\n{by_variable}"), None),
        (format!("DB_PORT={port}\n{by_variable}\nDB_PORT=1"), None),
        (format!("OTHER=1\nOTHER=2\nDB_PORT={port}\n{by_variable}"), None),
        // With dotenvy, an application could not use these URLs, so it must read the file in another way.
        (format!("DB_NAME=test\n{}", url(&port.to_string(), "$DB_NAME")), None),
        (url(&format!("${{UNSET:-{port}}}"), "${UNSET:-test}"), None),
        (plain.replace("127.0.0.1", "${UNSET:-127.0.0.1}"), None),
        (plain.replace("root", "${UNSET:-root}"), None),
    ] {
        let ended = log_in("", "--env-file", &content);
        let Some(of_dotenvy) = of_dotenvy else {
            assert_eq!((&*ended.stdout, &*ended.stderr), ("`x` is free\n", ""), "{content}");
            continue;
        };
        assert!(ended.status == 64 && !ended.stderr.contains("root"), "{content}: {ended:?}");
        assert_one_message(&ended.stderr, &format!("127.0.0.1:{port}/test"));
        assert_one_message(&ended.stderr, of_dotenvy);
    }
}

#[test]
fn an_env_file_is_refused_if_the_environment_names_another_server_or_database() {
    let url = format!("mysql://root@127.0.0.1:{}/test", port(server()));
    let with_variable = |variable: &str| log_in(variable, "--env-file", format!("DATABASE_URL={url}"));
    for other in ["mysql://app:secret@127.0.0.1:1/test", &url.replace("/test", "/other")] {
        let refused = with_variable(other);
        assert!(refused.status == 64 && !refused.stderr.contains("secret"), "{refused:?}");
        assert_one_message(&refused.stderr, "env -u DATABASE_URL");
    }
    for harmless in [&url.replace("root@127.0.0.1", "app:secret@localhost"), "postgres://127.0.0.1:1/other"] {
        let free = with_variable(harmless);
        assert_eq!((&*free.stdout, &*free.stderr), ("`x` is free\n", ""), "{harmless}");
    }
}

#[test]
fn a_url_whose_socket_diesel_would_not_use_causes_a_warning() {
    let (login, socket) = (format!("{}:{ENCODED_PASSWORD}", account("")), socket(server()));
    let url = |host: &str, parameter: &str| format!("mysql://{login}@{host}/test?{parameter}={socket}");
    let ambiguous = url("127.0.0.1:1", "unix_socket");
    assert!(MysqlConnection::establish(&ambiguous).is_err(), "Diesel connects by TCP");
    for (free, source) in [
        (finish(tool_at(&ambiguous, &["holder", "x"])), "the URL"),
        (log_in("", "--env-file", format!("\nDATABASE_URL={ambiguous}")), ": line 2"),
    ] {
        assert_eq!((free.status, &*free.stdout), (1, "`x` is free\n"), "{}", free.stderr);
        let warning = format!("{source}: using the socket {socket}, but Diesel connects to 127.0.0.1 by TCP");
        assert_one_message(&free.stderr, &warning);
        assert!(!free.stderr.contains(ENCODED_PASSWORD) && !free.stderr.contains(PASSWORD), "{}", free.stderr);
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
