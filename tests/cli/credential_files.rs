//! Tests the options `--password-file`, `--defaults-file` and `--env-file`.

use std::fs;

use testkit::{common::server, program::Finished};

use crate::{
    fixture::*,
    login::{ENCODED_PASSWORD, PASSWORD, account, url_of},
};

/// Runs `named-lock holder`, and passes a file that contains `content` as the value of `option`.
fn log_in(url: &str, option: &str, content: impl AsRef<[u8]>) -> Finished {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, content).unwrap();
    finish(tool_at(url, &["holder", "x", option, file.path().to_str().unwrap()]))
}

fn encoding_variants(text: &str) -> [Vec<u8>; 7] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        text.into(),
        text.trim_end().into(),
        text.replace('\n', "\r").into(),
        text.chars().map(|latin1| latin1 as u8).collect(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into(),
    ]
}

#[test]
fn each_kind_of_file_is_read_with_common_encodings_and_line_endings() {
    let (user, tcp) = (account(""), server().tcp_url());
    let port = port(server());
    let options = format!(
        "[client]\n# café\nhost = 127.0.0.1\nport={port} # it's a comment\n  user={user}\ncompress\npassword = \"{PASSWORD}\"\n\
         [mysqldump]\nuser=other\n"
    );
    let variables = format!(
        "LOGIN={user}:{ENCODED_PASSWORD}\n# café\nTITLE=two words\nexport DATABASE_URL=\"{}\"\n",
        url_of("${LOGIN}", tcp)
    );
    for (url, option, text) in [
        (&*url_of(&user, tcp), "--password-file", format!("{PASSWORD}\n")),
        ("", "--defaults-file", options),
        ("mysql://127.0.0.1:1", "--env-file", variables),
    ] {
        for content in encoding_variants(&text) {
            let free = log_in(url, option, &content);
            assert_eq!(free.stdout, "`x` is free\n", "{}: {}", content.escape_ascii(), free.stderr);
        }
    }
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
        ("--env-file", "DATABASE_URL='secret", "no valid line DATABASE_URL"),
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
        let content = format!("EMPTY=\nexport DB_NAME=shop\nDATABASE_URL=mysql://localhost?socket=/none/{value}\n");
        let socket = finish(shell(&format!("{content}printf %s ${{DATABASE_URL#*=}}"))).stdout;
        assert_one_message(&log_in("", "--env-file", content).stderr, &format!("the server at {socket}: "));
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
