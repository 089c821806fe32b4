//! Tests that a password on the command line of `named-lock` is hidden from ps(1) and from the command.

use std::{fs, net::TcpListener};

use testkit::{common::*, program::Program};

use crate::{
    descendants::pid,
    fixture::*,
    login::{ENCODED_PASSWORD, account, url_of},
};

/// Returns the command line that ps(1) shows for the process whose id `program` has printed after `label`.
fn command_line(program: &Program, label: &str) -> String {
    fs::read_to_string(format!("/proc/{}/cmdline", pid(program, label))).unwrap().replace('\0', " ")
}

fn url_with_password() -> String {
    url_of(&format!("{}:{ENCODED_PASSWORD}", account("")), server().tcp_url())
}

#[test]
fn a_run_shows_its_password_neither_in_the_process_list_nor_in_the_commands_environment() {
    let url = url_with_password();
    for arguments in [r#"--url "$1" $0"#, r#"$0 --url="$1""#] {
        let script = r#"env; echo "supervisor=$PPID;"; cat"#;
        let line = format!(r#"echo "launcher=$$;"; exec named-lock run {arguments} -c '{script}'"#);
        let name = unique_name("hidden");
        let mut program = Program::start(shell(&line).args([&name, &url]).env_remove("DATABASE_URL"));
        for shown in ["supervisor", "launcher"].map(|label| command_line(&program, label)) {
            assert!(shown.contains(&url.replace(ENCODED_PASSWORD, "***")) && shown.contains(&name), "{shown}");
        }
        let ended = program.finish();
        assert!(ended.status == 0 && !ended.stdout.contains(ENCODED_PASSWORD), "{ended:?}");
    }
}

#[test]
fn the_command_gets_its_own_url_option_unchanged_also_if_it_is_another_run() {
    let (url, [outer, inner]) = (url_with_password(), ["outer", "inner"].map(unique_name));
    let arguments = ["run", "--url", &url, &outer, "named-lock", "run", &inner, "--url", &url, "echo", "--url", &url];
    let ran = finish(tool(&arguments));
    assert_eq!((ran.status, ran.stdout), (0, format!("--url {url}\n")), "{}", ran.stderr);
}

#[test]
fn other_subcommands_hide_their_passwords_while_they_wait_for_a_server() {
    for arguments in ["holder x --url $0", "quorum x --node a=$0 --node=b=$0 --node \"c=$0 d=$0\""] {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("mysql://app:top@secret@{}?connect_timeout=1h", silent.local_addr().unwrap());
        let program = Program::start(shell(&format!(r#"echo "program=$$;"; exec named-lock {arguments}"#)).arg(url));
        silent.set_nonblocking(true).unwrap();
        let mut connection = None;
        wait_until("a connection", || {
            connection = silent.accept().ok();
            connection.is_some()
        });
        let shown = command_line(&program, "program");
        assert!(shown.contains("app:***@127.0.0.1") && !shown.contains("secret"), "{shown}");
    }
}
