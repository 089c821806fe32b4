//! Tests env, option and password files as people save them: in other encodings, with mistakes, or far too large.

use std::fs;

use diesel::connection::SimpleConnection;
use testkit::{
    common::{connect, server},
    program::Finished,
};

use crate::{
    credential_files::log_in,
    fixture::*,
    login::{PASSWORD, account, url_of},
};

const NON_ASCII_PASSWORD: &str = "pässwörd ";

fn account_with_non_ascii_password() -> String {
    let user = account("");
    connect().batch_execute(&format!("ALTER USER '{user}'@'%' IDENTIFIED BY '{NON_ASCII_PASSWORD}'")).unwrap();
    user
}

fn latin1(text: &str) -> Vec<u8> {
    text.chars().map(|character| character as u8).collect()
}

#[track_caller]
fn assert_logged_in(free: Finished) {
    assert_eq!((&*free.stdout, &*free.stderr), ("`x` is free\n", ""));
}

#[track_caller]
fn assert_refused(refused: Finished, message: &str) {
    assert_one_message(&refused.stderr, message);
    assert!(refused.status == 64 && !refused.stderr.contains("secret"), "{refused:?}");
}

#[test]
fn each_kind_of_file_is_read_with_common_encodings_and_line_endings() {
    let (user, tcp, port) = (account_with_non_ascii_password(), server().tcp_url(), port(server()));
    let options = format!(
        "[client]\n# café\nhost = 127.0.0.1\nport={port} # it's a comment\n  user={user}\ncompress\n\
         password = \"{NON_ASCII_PASSWORD}\"\n[mysqldump]\nuser=other\n"
    );
    let variables = format!(
        "LOGIN='{user}:{NON_ASCII_PASSWORD}'\n# café\nTITLE=two words\nexport DATABASE_URL=\"{}\"\n",
        url_of("${LOGIN}", tcp)
    );
    for (url, option, text) in [
        (&*url_of(&user, tcp), "--password-file", format!("{NON_ASCII_PASSWORD}\n")),
        ("", "--defaults-file", options),
        ("mysql://127.0.0.1:1", "--env-file", variables),
    ] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        for content in [
            text.as_bytes().to_vec(),
            text.trim_end_matches('\n').into(),
            text.replace('\n', "\r").into(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            [text.as_bytes(), &latin1("# Jürgen\nOWNER=Jürgen\n")].concat(),
            [windows.as_bytes(), &latin1("# Jürgen\r\n")].concat(),
            windows.into(),
        ] {
            let free = log_in(url, option, &content);
            assert_eq!(free.stdout, "`x` is free\n", "{}: {}", content.escape_ascii(), free.stderr);
        }
    }
}

#[test]
fn concatenated_files_may_each_have_a_byte_order_mark() {
    let options = "\u{feff}[client]\nsocket=/none/first\n[mysqld]\n\u{feff}[client]\nsocket=/none/second";
    assert_failure(&log_in("", "--defaults-file", options), 69, "the server at /none/second: ");
}

#[test]
fn a_value_that_is_not_utf8_is_refused_only_if_it_is_needed() {
    for (option, content, line) in [
        ("--password-file", "secretä", 1),
        ("--defaults-file", "[client]\npassword=secretä", 2),
        ("--defaults-file", "[client]\n\ndatabase=secretä", 3),
        ("--defaults-file", "[client]\nuser\u{a0}= secret", 2),
        ("--defaults-file", "[client]\n!include /none/secretä.cnf", 2),
        ("--env-file", "\nDATABASE_URL=mysql://app:secretä@127.0.0.1:1", 2),
        ("--env-file", "A=secretä\nB=$A\nDATABASE_URL=mysql://app:$B@127.0.0.1:1", 1),
    ] {
        let refused = log_in("mysql://127.0.0.1:1", option, latin1(content));
        assert_one_message(&refused.stderr, &format!("line {line}"));
        assert_refused(refused, "is not UTF-8");
    }
    assert_logged_in(log_in(server().tcp_url(), "--defaults-file", latin1("[client]\nuser=ä\ndatabase=ä\nprompt=ä")));
    let in_environment = r"DATABASE_URL=$'mysql://app:secret\xe4@127.0.0.1:1' named-lock holder x";
    assert_refused(finish(shell(in_environment)), "DATABASE_URL is not UTF-8");
}

#[test]
fn an_invalid_line_of_an_env_file_is_refused_if_the_url_depends_on_it() {
    let url = format!("DATABASE_URL={}", server().tcp_url().replace(&port(server()).to_string(), "${DB_PORT:-1}"));
    let valid = format!("DB_PORT={}\n{url}", port(server()));
    for invalid in [
        "DB_PORT=3307 ; secret",
        "DB_PORT='secret",
        "DB_PORT: secret",
        "set DB_PORT=secret",
        "$env:DB_PORT = \"secret\"",
        "export A=1 DB_PORT=secret",
        "export A DB_PORT=secret",
        "export DB_PORT 3307",
    ] {
        assert_refused(log_in("", "--env-file", format!("# note\n{invalid}\n{url}")), "line 2");
    }
    for (content, line) in [
        (format!("{valid}\nDATABASE_URL=\"mysql://app:secret@127.0.0.1:1"), "line 3"),
        (format!("DATABASE_URL: mysql://app:secret@127.0.0.1:1?pool=5\n{valid}"), "line 1"),
        (format!("NOTE='two\nlines'\nBASE=1 secret\nDB_PORT=${{BASE:-2}}\n{url}"), "line 3"),
    ] {
        assert_refused(log_in("", "--env-file", content), line);
    }
    let unrelated = "APP_NAME=My Shop\n# DB_PORT=1\n; DB_PORT=1\n// DATABASE_URL=old\nREM DB_PORT=1\nOLD-DB_PORT=1\n\
                     HELP=please set DB_PORT=1\necho $DB_PORT\nDB_PORT\nNAME=My Shop # DB_PORT=1";
    assert_logged_in(log_in("", "--env-file", format!("{unrelated}\n{valid}")));
    let exports = "export DATABASE_URL DB_PORT\nexport DB_PORT HOST # note\nexport DB_PORT HOST=db";
    assert_logged_in(log_in("", "--env-file", format!("{exports}\n{valid}\n{exports}")));
}

#[test]
fn a_file_beyond_a_limit_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, content: String| fs::write(folder.path().join(name), content).unwrap();
    let url = "DATABASE_URL=mysql://127.0.0.1:1";
    write("endless.cnf", "[client]\n!include /dev/zero".into());
    write("doubling", format!("A=x\n{}{url}", "A=$A$A\n".repeat(40)));
    write("nested", format!("A={}\n{url}", "${A:-".repeat(8000)));
    write("large.cnf", "#".repeat(200_000));
    write("repeating.cnf", "!include large.cnf\n".repeat(6));
    write("empty.cnf", String::new());
    write("many.cnf", "!include empty.cnf\n".repeat(1000));
    for (arguments, limit) in [
        ("--env-file /dev/zero", "1 MiB"),
        ("--password-file /dev/zero", "1 MiB"),
        ("--defaults-file /dev/zero", "1 MiB"),
        ("--defaults-file endless.cnf", "1 MiB"),
        ("--defaults-file repeating.cnf", "1 MiB"),
        ("--defaults-file many.cnf", "1000 files"),
        ("--env-file doubling", "16 MiB"),
        ("--env-file nested", "32 levels"),
    ] {
        let mut command = shell(&format!("ulimit -v 1000000; named-lock run {arguments} x true"));
        command.current_dir(&folder);
        assert_refused(finish(command), limit);
    }
}

#[test]
fn a_large_file_is_read_from_a_pipe() {
    for arguments in [
        r#"--env-file <(printf 'KEY=%0200000d\nCOPY=$KEY\nDATABASE_URL=%s' 0 "$DATABASE_URL")"#,
        r"--defaults-file <(printf '[client]\n#%0200000d' 0)",
        r"--password-file <(printf '\n%0200000d' 0)",
    ] {
        assert_logged_in(finish(shell(&format!("named-lock holder x {arguments}"))));
    }
}

#[test]
fn a_refused_login_names_the_source_of_the_password_and_mentions_its_spaces() {
    let (user, tcp) = (account(""), server().tcp_url());
    let (url, wrong_url) = (url_of(&user, tcp), url_of(&format!("{user}:secret"), tcp));
    for (option, content, parts) in [
        ("--password-file", "secret".to_owned(), &["the password file /"][..]),
        ("--password-file", format!("{PASSWORD}  \r\n"), &["the password file /", "whitespace"]),
        ("--password-file", format!("\n{PASSWORD}"), &["the password file /", "line 1", "is empty"]),
        ("--defaults-file", "[client]\npassword=' secret'".into(), &["the option file /", "line 2", "whitespace"]),
        ("--env-file", format!("\n\nDATABASE_URL={wrong_url}"), &["the env file /", "line 3"]),
    ] {
        let refused = log_in(&url, option, content);
        parts.iter().for_each(|part| assert_one_message(&refused.stderr, part));
        assert_eq!(refused.stderr.contains("whitespace"), parts.contains(&"whitespace"), "{refused:?}");
        assert!(refused.status == 69 && !refused.stderr.contains("secret") && !refused.stderr.contains(PASSWORD));
    }
    let from_url = log_in(&wrong_url, "--defaults-file", "[client]\npassword=unused");
    assert_failure(&from_url, 69, "Access denied");
    assert!(!from_url.stderr.contains("option file /"), "{from_url:?}");
}
