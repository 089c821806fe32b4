//! Tests how `named-lock` logs in: passwords, TLS and the options in a URL.

use std::{fs, net::TcpListener};

use diesel::{connection::SimpleConnection, prelude::*};
use testkit::{
    common::{connect, has_tls, is_mysql, server, skip, unique_name, wait_until},
    program::Program,
};

use crate::{fixture::*, terminal::Terminal};

/// A password with characters that must be percent-encoded in a URL.
pub const PASSWORD: &str = "p@ss/w:rd#%";
pub const ENCODED_PASSWORD: &str = "p%40ss%2Fw%3Ard%23%25";

/// Creates an account whose password is [`PASSWORD`], and returns its name. `requires` is a clause such as
/// `REQUIRE SSL`, or empty.
pub fn account(requires: &str) -> String {
    let name = unique_name("u").replace('_', "");
    let name = &name[name.len() - 12..];
    let create = format!("CREATE USER '{name}'@'%' IDENTIFIED BY '{PASSWORD}' {requires}");
    connect().batch_execute(&format!("{create}; GRANT SELECT ON test.* TO '{name}'@'%'")).expect("a new account");
    name.to_owned()
}

pub fn url_of(account: &str, server_url: &str) -> String {
    server_url.replacen("root@", &format!("{account}@"), 1)
}

/// The test server has no IPv6 address, so this test can only check the error message.
#[test]
fn an_ipv6_address_is_not_looked_up_as_a_host_name() {
    let refused = finish(tool_at("mysql://root@[::1]:1/test", &["holder", "x"]));
    assert_eq!(refused.status, 69);
    assert_one_message(&refused.stderr, "no connection to the server at [::1]:1: ");
    assert!(!refused.stderr.contains("lookup"), "{}", refused.stderr);
}

#[test]
fn the_password_comes_from_the_url_or_a_file() {
    let name = account("");
    for server_url in [server().url(), server().tcp_url()] {
        let url = url_of(&name, server_url);
        let refused = finish(tool_at(&url, &["holder", "x"]));
        assert_eq!(refused.status, 69, "{}", refused.stdout);

        let in_url = finish(tool_at(&url_of(&format!("{name}:{ENCODED_PASSWORD}"), server_url), &["holder", "x"]));
        assert_eq!(in_url.stdout, "`x` is free\n", "{}", in_url.stderr);

        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("password");
        fs::write(&file, format!("{PASSWORD}\n")).expect("a file");
        let file = file.to_str().expect("a plain path");
        let by_file = finish(tool_at(&url, &["holder", "x", "--password-file", file]));
        assert_eq!(by_file.stdout, "`x` is free\n", "{}", by_file.stderr);
    }
}

#[test]
fn ask_password_reads_from_the_terminal_without_echo() {
    let url = url_of(&account(""), server().url());
    let name = unique_name("asked");
    for (arguments, output, status) in [
        (&["holder", &name, "--ask-password"][..], "is free", 1),
        (&["run", "--ask-password", &name, "echo", "has run"], "has run", 0),
    ] {
        let (mut terminal, mut program) = Terminal::start(&tool_at(&url, arguments));
        program.stdout.wait_for("Password: ");
        wait_until("the terminal to show nothing", || !terminal.echoes());
        terminal.type_in(&format!("{PASSWORD}\n"));
        program.stdout.wait_for(output);
        assert_eq!((program.status(), terminal.echoes()), (status, true));
        assert!(!program.stdout.to_string().contains(PASSWORD), "{}", program.stdout);
    }
}

#[test]
fn ctrl_c_at_the_password_prompt_ends_the_program_and_restores_the_terminal() {
    for arguments in [&["holder", "x", "--ask-password"][..], &["run", "--ask-password", "x", "true"]] {
        let (mut terminal, mut program) = Terminal::start(&tool(arguments));
        program.stdout.wait_for("Password: ");
        wait_until("the terminal to show nothing", || !terminal.echoes());
        terminal.type_in("half\x03");
        assert_eq!((program.status(), terminal.echoes()), (128 + 2, true), "{}", program.stdout);
        assert!(!program.stdout.to_string().contains("half"), "{}", program.stdout);
    }
}

#[test]
fn ctrl_d_at_the_password_prompt_says_that_no_password_was_entered() {
    let (mut terminal, mut program) = Terminal::start(&tool(&["run", "--ask-password", "x", "true"]));
    program.stdout.wait_for("Password: ");
    wait_until("the terminal to show nothing", || !terminal.echoes());
    terminal.type_in("\x04");
    let ended = program.finish();
    assert_eq!((ended.status, terminal.echoes()), (64, true));
    assert!(ended.stdout.contains("no password was entered"), "{ended:?}");
}

#[test]
fn ask_password_fails_without_a_terminal() {
    let mut in_no_session = std::process::Command::new("setsid");
    in_no_session.args([
        "--wait",
        env!("CARGO_BIN_EXE_named-lock"),
        "holder",
        "x",
        "--ask-password",
        "--url",
        server().url(),
    ]);
    let refused = Program::start(&mut in_no_session).finish();
    assert_eq!(refused.status, 64);
    assert_one_message(&refused.stderr, "no terminal to ask for the password");
}

#[test]
fn a_unix_socket_works_with_ssl_mode_disabled_preferred_or_required() {
    assert!(server().url().contains("unix_socket="), "unset DATABASE_URL: this test needs a socket");
    for mode in ["disabled", "preferred", "required"] {
        let free = finish(tool_at(&format!("{}&ssl_mode={mode}", server().url()), &["holder", "x"]));
        assert_eq!((free.status, &*free.stderr), (1, ""), "{mode}");
    }
}

#[test]
fn a_connection_is_never_less_secure_than_the_ssl_mode_of_the_url() {
    let holder = |account: &str, mode: &str| {
        let url = url_of(&format!("{account}:{ENCODED_PASSWORD}"), server().tcp_url());
        finish(tool_at(&format!("{url}?ssl_mode={mode}"), &["holder", "x"]))
    };
    let (any, encrypted) = (account(""), account("REQUIRE SSL"));
    for mode in ["disabled", "preferred"] {
        assert_eq!(holder(&any, mode).status, 1, "{mode}");
    }
    if has_tls() {
        assert_eq!(holder(&encrypted, "disabled").status, 69);
        for mode in ["preferred", "required", "REQUIRED"] {
            assert_eq!(holder(&encrypted, mode).status, 1, "{mode}");
        }
        for mode in ["verify_ca", "verify_identity"] {
            let refused = holder(&any, mode);
            assert_eq!(refused.status, 69, "a certificate that nobody knows: {mode}");
            assert_one_message(&refused.stderr, "certificate");
        }
        let refused = holder(&any, "required&ssl_ca=/no/such/file");
        assert_failure(&refused, 64, "No such file");
    } else {
        for mode in ["required", "verify_ca", "verify_identity"] {
            let refused = holder(&any, mode);
            assert_eq!(refused.status, 69, "{mode}");
            assert_one_message(&refused.stderr, "no connection to the server at 127.0.0.1:");
        }
    }
}

/// Returns the folder with the certificates that MySQL generates automatically. They are not valid for any host name.
fn certificate_folder() -> Option<String> {
    let (_, socket) = server().url().split_once("unix_socket=").expect("a private server");
    (is_mysql() && has_tls()).then(|| std::path::Path::new(socket).with_file_name("data").display().to_string())
}

#[test]
fn only_verify_identity_checks_the_host_name_but_ssl_ca_is_checked_in_other_modes_too() {
    let Some(folder) = certificate_folder() else { return skip("MySQL's own certificates") };
    let url = url_of(&format!("{}:{ENCODED_PASSWORD}", account("REQUIRE SSL")), server().tcp_url());
    let run = |mode: &str, ca: &str| {
        finish(tool_at(
            &format!("{url}?{mode}&ssl_ca={folder}/{ca}"),
            &["run", "-w", "1h", &unique_name("tls"), "true"],
        ))
    };
    for mode in ["ssl_mode=verify_ca", "ssl_mode=required", ""] {
        let ran = run(mode, "ca.pem");
        assert_eq!(ran.status, 0, "{mode}: {}", ran.stderr);
        assert_failure(&run(mode, "client-cert.pem"), 69, "UnknownIssuer");
    }
    assert_failure(&run("ssl_mode=verify_identity", "ca.pem"), 69, "not valid for any names");
}

#[test]
fn a_client_certificate_implies_encryption() {
    let holder = |url: &str, cert: &str, key: &str| {
        finish(tool_at(&format!("{url}?ssl_cert={cert}&ssl_key={key}"), &["holder", "x"]))
    };
    assert_failure(&holder(server().tcp_url(), "/dev/null", "/no/key"), 64, "/no/key: No such file");
    assert_eq!(holder(server().tcp_url(), "/dev/null", "/dev/null").status, 69);
    let Some(folder) = certificate_folder() else { return skip("MySQL's own certificates") };
    let url = url_of(&format!("{}:{ENCODED_PASSWORD}", account("REQUIRE X509")), server().tcp_url());
    let free = holder(&url, &format!("{folder}/client-cert.pem"), &format!("{folder}/client-key.pem"));
    assert_eq!(free.status, 1, "{}", free.stderr);
}

#[test]
fn url_options_for_diesel_are_accepted_but_a_misspelt_tls_option_is_rejected() {
    let url = server().tcp_url().replace("mysql://", "mariadb://");
    let holder = |query: &str| finish(tool_at(&format!("{url}?{query}"), &["holder", "x"]));
    for query in ["local_infile=false&charset=utf8mb4", "connect_timeout=10", "ssl-mode=PREFERRED"] {
        MysqlConnection::establish(&format!("{}?{query}", server().tcp_url())).expect(query);
        assert_eq!(holder(query).stdout, "`x` is free\n", "{query}");
    }
    for misspelt in ["sslmode", "ssl-mdoe", "sll_mode", "tls"] {
        let refused = holder(&format!("{misspelt}=required"));
        assert_eq!(refused.status, 64);
        assert_one_message(&refused.stderr, misspelt);
    }
}

#[test]
fn prismas_parameters_are_ignored_unless_they_concern_encryption() {
    let holder = |query: &str| finish(tool_at(&format!("{}?{query}", server().tcp_url()), &["holder", "x"]));
    let free = holder(
        "connection_limit=5&pool_timeout=2&socket_timeout=3&schema=public&statement_cache_size=0\
         &max_connection_lifetime=60&max_idle_connection_lifetime=30",
    );
    assert_eq!((free.status, &*free.stderr), (1, ""));
    for parameter in ["sslaccept", "sslcert", "sslidentity", "sslpassword"] {
        let refused = holder(&format!("{parameter}=strict"));
        assert_eq!(refused.status, 64);
        assert_one_message(&refused.stderr, parameter);
    }
}

#[test]
fn a_wrong_password_fails_without_waiting_for_the_timeout_and_is_reported_despite_quiet() {
    let url = url_of(&format!("{}:wrong", account("")), server().tcp_url());
    let refused = finish(tool_at(&url, &["run", "-q", "-E", "0", "-w", "1h", "x", "true"]));
    assert_eq!(refused.status, 69);
    assert_one_message(&refused.stderr, "Access denied");
}

#[test]
fn connect_timeout_in_the_url_limits_the_time_to_connect() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("mysql://root@{}?connect_timeout=1", silent.local_addr().unwrap());
    assert_failure(&finish(tool_at(&url, &["holder", "x"])), 69, "no response within 1s");
}
