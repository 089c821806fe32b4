//! Tests `named-lock run --fenced`, which passes a fencing token to the command.

use testkit::{
    common::{assert_free, unique_name},
    database::{Database, database},
    program::Finished,
};

use crate::fixture::*;

fn run(database: &Database, name: &str, options: &[&str]) -> Finished {
    let print_token = ["--", "sh", "-c", "echo token ${NAMED_LOCK_TOKEN-none}"];
    let mut command = tool_at(&database.url, &[&["run", "--name", name], options, &print_token].concat());
    command.env("NAMED_LOCK_TOKEN", "of somebody else");
    finish(command)
}

#[test]
fn the_command_gets_an_increasing_token_only_with_the_fenced_option() {
    let (database, name) = (database(), unique_name("fenced"));
    init(&database, &["--fence"]);
    for expected in ["token 1\n", "token 2\n"] {
        let ran = run(&database, &name, &["--fenced"]);
        assert_eq!((ran.status, &*ran.stdout), (0, expected), "{}", ran.stderr);
    }
    assert_eq!(run(&database, &name, &[]).stdout, "token none\n");
}

#[test]
fn without_the_table_the_command_does_not_run_and_the_lock_is_free() {
    let (database, name) = (database(), unique_name("unfenced"));
    let refused = run(&database, &name, &["--fenced"]);
    assert_eq!((refused.status, &*refused.stdout), (69, ""));
    assert_one_message(&refused.stderr, "run `named-lock init --apply`");
    assert_free(&name);
}
