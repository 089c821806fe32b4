//! Tests the directives with which an option file includes other files, such as `!include` and `?includedir`.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
};

use tempfile::TempDir;
use testkit::program::Finished;

use crate::fixture::*;

const HOLDER: &str = "named-lock holder --defaults-file my.cnf x";

/// A home folder with option files. Each file names a different socket that does not exist, so the program's error
/// message shows which file it read last.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        let home = Self(tempfile::tempdir().unwrap());
        fs::create_dir(home.0.path().join("conf.d")).unwrap();
        for file in ["b.cnf", "conf.d/1.cnf", "conf.d/2.cnf"] {
            home.write(file, &format!("[client]\nsocket=/none/{file}"));
        }
        home
    }

    fn write(&self, file: &str, content: &str) {
        fs::write(self.0.path().join(file), format!("{content}\n")).unwrap();
    }

    fn set_mode(&self, file: &str, mode: u32) {
        fs::set_permissions(self.0.path().join(file), Permissions::from_mode(mode)).unwrap();
    }

    /// Puts `directive` on line 3 of `my.cnf`, and runs `command` in this folder. File permissions apply to the command
    /// even if the tests run as root.
    fn run(&self, command: &str, directive: &str) -> Finished {
        self.write("my.cnf", &format!("[client]\nsocket=/none/my.cnf\n{directive}"));
        let is_root = rustix::process::geteuid().is_root();
        let prefix = if is_root { "setpriv --bounding-set -dac_override,-dac_read_search" } else { "" };
        let mut command = shell(&format!("{prefix} {command}"));
        command.current_dir(&self.0).env("HOME", self.0.path()).env_remove("DATABASE_URL");
        finish(command)
    }

    #[track_caller]
    fn assert_last_file(&self, directive: &str, file: &str) {
        assert_failure(&self.run(HOLDER, directive), 69, &format!("the server at /none/{file}: "));
    }
}

#[test]
fn a_directive_may_have_a_home_folder_or_a_space_as_for_my_print_defaults() {
    let home = Home::new();
    for (directive, file) in [
        ("!include ~/b.cnf", "b.cnf"),
        ("!include ~//b.cnf", "b.cnf"),
        ("!include ~/missing.cnf", "my.cnf"),
        ("! include b.cnf", "b.cnf"),
        ("!\tincludedir conf.d", "conf.d/2.cnf"),
    ] {
        let printed = home.run("my_print_defaults --defaults-file=my.cnf client", directive).stdout;
        assert!(printed.ends_with(&format!("--socket=/none/{file}\n")), "{directive}: {printed}");
        home.assert_last_file(directive, file);
    }
}

#[test]
fn a_directive_with_a_question_mark_is_followed() {
    let home = Home::new();
    home.assert_last_file("?include ~/b.cnf", "b.cnf");
    home.assert_last_file("?include missing.cnf", "my.cnf");
    home.assert_last_file("[mysqld]\n? includedir conf.d/", "conf.d/2.cnf");
}

#[test]
fn only_a_directive_with_a_question_mark_skips_what_it_may_not_read() {
    let home = Home::new();
    for (path, mode, directive, file) in [
        ("b.cnf", 0o000, "include b.cnf", "my.cnf"),
        ("conf.d/2.cnf", 0o000, "includedir conf.d", "conf.d/1.cnf"),
        ("conf.d", 0o400, "includedir conf.d", "my.cnf"),
        ("conf.d", 0o000, "includedir conf.d", "my.cnf"),
    ] {
        home.set_mode(path, mode);
        home.assert_last_file(&format!("?{directive}"), file);
        assert_failure(&home.run(HOLDER, &format!("!{directive}")), 64, "Permission denied");
        home.set_mode(path, 0o700);
    }
}

#[test]
fn a_missing_folder_or_an_error_in_an_included_file_is_refused_for_every_directive() {
    let home = Home::new();
    home.write("conf.d/2.cnf", "[client]\nssl-mdoe=required");
    for (directive, message) in [
        ("?includedir missing", "my.cnf: line 3: missing: No such file"),
        ("?includedir conf.d", "2.cnf: line 2: unknown TLS option"),
        ("!include ~/conf.d/2.cnf", "2.cnf: line 2: unknown TLS option"),
        ("?include my.cnf", "it includes itself"),
    ] {
        let refused = home.run(HOLDER, directive);
        assert_eq!(refused.status, 64, "{directive}");
        assert_one_message(&refused.stderr, message);
    }
}

#[test]
fn a_file_that_only_other_clients_include_is_refused() {
    let home = Home::new();
    for (environment, directive, advice) in [
        ("", "!include ~app/b.cnf", "full path"),
        ("-u HOME", "!include ~/b.cnf", "HOME is not set"),
        ("HOME=", "!include ~/b.cnf", "HOME is not set"),
        ("", "!include b.cnf # note", "move the comment"),
        ("", "!include ~/b.cnf#note", "move the comment"),
    ] {
        let refused = home.run(&format!("env {environment} {HOLDER}"), directive);
        assert_eq!(refused.status, 64, "{directive}");
        assert_one_message(&refused.stderr, "the option file my.cnf: line 3: ");
        assert_one_message(&refused.stderr, advice);
    }
}

#[test]
fn a_number_sign_is_accepted_if_all_clients_read_the_same_files() {
    let home = Home::new();
    home.write("b.cnf#2", "[client]\nsocket=/none/b.cnf2");
    home.assert_last_file("!include b.cnf#2", "b.cnf2");
    home.assert_last_file("!include missing.cnf # note", "my.cnf");
    home.assert_last_file("!include conf.d/#missing.cnf", "my.cnf");
}
