//! Tests that `named-lock` interprets option files in the same way as MariaDB's own programs.

use std::fs;

use diesel::connection::SimpleConnection;
use testkit::{common::*, program::Finished};

use crate::{
    fixture::*,
    login::{PASSWORD, account},
};

/// Writes `content` to an option file, and runs the shell command `line`. In that command, `$FILE` expands to
/// `--defaults-file=` and the file's path. The default socket is the test server's socket.
fn with_file(line: &str, content: &str) -> Finished {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, format!("{content}\n")).unwrap();
    let mut command = shell(line);
    command.env("FILE", format!("--defaults-file={}", file.path().display())).env_remove("DATABASE_URL");
    command.env("MYSQL_UNIX_PORT", socket(server()));
    finish(command)
}

#[test]
fn the_last_value_of_all_client_groups_wins_as_for_my_print_defaults() {
    for content in [
        "[client]\nsocket=/none/a\n[client-server]\nsocket=/none/b",
        "[client-mariadb]\nsocket=/none/a\n[client]\nsocket=/none/b\n[client-mariadb]\nsocket = '/none/c d' # e",
        "[CLIENT-SERVER] # both\nsocket=/none/a\n; socket=/none/b\n[mysqld]\nsocket=/none/c",
        "[client]\nsocket=/none/a\n!include /no/such.cnf\nsocket=/none/b",
    ] {
        let printed = with_file("my_print_defaults $FILE client client-server client-mariadb", content);
        let (_, socket) = printed.stdout.trim_end().rsplit_once("--socket=").expect(content);
        let ours = with_file("named-lock holder $FILE x", content);
        assert_failure(&ours, 69, &format!("the server at {socket}: "));
    }
}

#[test]
fn an_option_file_selects_the_same_server_and_account_as_for_the_mariadb_client() {
    let login = format!("user={}\npassword='{PASSWORD}'", account(""));
    let own = finish(shell("id -un")).stdout;
    connect().batch_execute(&format!("CREATE USER IF NOT EXISTS '{}'@localhost", own.trim())).unwrap();
    for content in [
        format!("[client]\nsocket={}", socket(server())),
        format!("[client]\n{login}"),
        format!("[client-server]\nport={}\n[client]\nhost=127.0.0.1\n{login}", port(server())),
        // This case imitates Debian's `debian.cnf`.
        "[client]\nhost     = localhost\nuser     = root\n[mysql_upgrade]\nhost     = localhost\nuser     = root"
            .into(),
    ] {
        let name = unique_name("same");
        let query = format!(
            "SELECT COUNT(*), COUNT(DISTINCT USER) FROM {} WHERE ID IN (CONNECTION_ID(), IS_USED_LOCK('{name}'))",
            process_list()
        );
        let line = format!("named-lock run $FILE {name} mariadb $FILE --skip-ssl -Ne \"{query}\"");
        let seen = with_file(&line, &content);
        assert_eq!(seen.stdout, "2\t1\n", "{content}: {}", seen.stderr);
    }
}

#[test]
fn an_inherited_url_is_refused_if_the_option_file_names_another_server() {
    let (url, port) = (server().tcp_url(), port(server()));
    let run = format!("named-lock run $FILE {} echo ran", unique_name("overridden"));
    for (options, server) in [
        ("socket=/none", "/none".to_owned()),
        ("host=localhost\nsocket=/none", "/none".to_owned()),
        ("host=127.0.0.1\nport=1", "127.0.0.1:1".to_owned()),
        ("port=1", "localhost:1".to_owned()),
        (&format!("host=127.0.0.2\nport={port}"), format!("127.0.0.2:{port}")),
    ] {
        let file = format!("[client]\n{options}");
        let refused = with_file(&format!("DATABASE_URL={url} {run}"), &file);
        assert_eq!((refused.status, &*refused.stdout), (64, ""), "{options}");
        assert_one_message(&refused.stderr, &format!("127.0.0.1:{port}, but the option file names {server};"));
        let advised = refused.stderr.split('`').find(|code| code.starts_with("--url")).expect("advice");
        let chosen = with_file(&format!("export DATABASE_URL={url}; named-lock holder $FILE {advised} x"), &file);
        assert_eq!((chosen.status, &*chosen.stderr), (1, ""), "{options}");
    }
}

#[test]
fn an_inherited_url_is_accepted_if_the_option_file_names_the_same_server_or_none() {
    let (tcp, port, socket) = (server().tcp_url(), port(server()), socket(server()));
    for (url, options) in [
        (tcp, "user=root".to_owned()),
        (tcp, format!("port={port}")),
        (tcp, format!("host=127.0.0.1\nport={port}")),
        (tcp, format!("host=LocalHost\nport={port}")),
        (tcp, format!("port={port}\nsocket={socket}")),
        (server().url(), format!("port={port}\nsocket={socket}")),
        (server().url(), "host=localhost".to_owned()),
    ] {
        let line = format!("DATABASE_URL='{url}' named-lock holder $FILE x");
        let free = with_file(&line, &format!("[client]\n{options}"));
        assert_eq!((free.status, &*free.stderr), (1, ""), "{url}: {options}");
    }
}

#[test]
fn an_empty_url_does_not_fall_back_to_the_local_server() {
    for line in ["DATABASE_URL= named-lock holder $FILE x", "named-lock holder $FILE x --url ''"] {
        let refused = with_file(line, "[client]\nuser=root");
        assert_eq!(refused.status, 64, "{line}");
    }
}

/// Runs a command under a lock, with `options` from line 3 of the option file.
fn run_with(options: &str) -> Finished {
    let line = format!("named-lock run $FILE {} echo ran", unique_name("options"));
    with_file(&line, &format!("[client]\nuser=root\n{options}"))
}

#[test]
fn an_option_that_the_mariadb_client_reads_differently_is_refused_without_showing_its_value() {
    for (option, advice) in [
        ("sock=/secret", "write `socket`"),
        ("loose-so = /secret", "write `socket`"),
        ("proto=secret", "write `protocol`"),
        ("hos=secret", "write `host`"),
        ("hostname=secret", "write `host`"),
        ("por=1", "write `port`"),
        ("use=secret", "write `user`"),
        ("pass=secret", "write `password`"),
        ("data=secret", "write `database`"),
        ("skip-ssl=0", "write `ssl`"),
        ("disable_ssl = '0'", "write `ssl`"),
        ("skip-ssl-verify-server-cert=0", "write `ssl_verify_server_cert`"),
    ] {
        let refused = run_with(option);
        assert_eq!((refused.status, &*refused.stdout), (64, ""), "{option}");
        for part in ["the option file /", ": line 3: ", advice] {
            assert_one_message(&refused.stderr, part);
        }
        assert!(!refused.stderr.contains("secret"), "{}", refused.stderr);
    }
}

#[test]
fn an_unsupported_tls_option_is_refused_only_if_the_connection_is_encrypted() {
    let tcp = format!("host=127.0.0.1\nport={}", port(server()));
    for name in ["ssl_capath", "ssl_crl", "ssl_crlpath"] {
        for without_tls in [format!("{tcp}\nskip-ssl"), format!("{tcp}\nssl-mode=DISABLED"), "protocol=socket".into()] {
            let ran = run_with(&format!("{name}=/none\n{without_tls}"));
            assert_eq!((ran.status, &*ran.stderr), (0, ""), "{name}: {without_tls}");
        }
        let refused = run_with(&format!("{name}=/none\n{tcp}"));
        assert_eq!(refused.status, 64);
        assert_one_message(&refused.stderr, &format!("line 3: the TLS option `{name}` is not supported"));
    }
}

#[test]
fn ordinary_options_and_the_groups_of_other_programs_are_accepted() {
    for options in [
        "\n# sock=/none\n; sock=/none\npassword=\nprotocol=socket\ndatabase=test",
        "default-character-set=utf8mb4\npager=less\nprompt=db\npassword1=a\nuser_note=a",
        "skip-ssl\nskip-ssl=1\nskip-ssl=false\nssl=0\ndisable-ssl-verify-server-cert",
        "[mysqldump]\nsock=/none\nhostname=other\nskip-ssl=0",
    ] {
        let ran = run_with(options);
        assert_eq!((ran.status, &*ran.stdout, &*ran.stderr), (0, "ran\n", ""), "{options}");
    }
}

#[test]
fn the_variables_of_the_standard_clients_do_not_select_the_server_or_the_password() {
    let line = "MYSQL_HOST=127.0.0.1 MYSQL_TCP_PORT=1 MYSQL_PWD=wrong named-lock holder $FILE x";
    let free = with_file(line, "[client]\nuser=root");
    assert_eq!((&*free.stdout, &*free.stderr), ("`x` is free\n", ""));
}
