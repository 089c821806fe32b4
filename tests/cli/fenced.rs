//! Tests `named-lock run --fenced`, which passes a fencing token to the command.

use diesel::connection::SimpleConnection;
use testkit::{
    common::{assert_free, number, unique_name},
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
fn tokens_increase_across_runs_with_and_without_the_exclusive_option() {
    let (database, name) = (database(), unique_name("mixed"));
    init(&database, &[]);
    let options: [&[&str]; 5] = [&[], &["-x"], &[], &["-x", "--once-for", "a"], &["--once-for", "b"]];
    for (options, token) in options.into_iter().zip(1..) {
        let ran = run(&database, &name, &[options, &["--fenced"]].concat());
        assert_eq!((ran.status, ran.stdout), (0, format!("token {token}\n")), "{}", ran.stderr);
    }
}

/// Release 0.3.0 counts under `NAME:shared#wait` if the run has `-x`, and otherwise under `NAME`.
#[test]
fn a_token_exceeds_both_stored_counters_of_its_name_and_is_stored_in_both() {
    let database = database();
    init(&database, &["--fence"]);
    let conn = &mut database.connect();
    for (plain, exclusive) in [(40, 7), (7, 40), (40, 40), (40, 39), (39, 40)] {
        for options in [&["--fenced"][..], &["--fenced", "-x"]] {
            let name = unique_name("counters");
            let rows = format!("('{name}', {plain}), ('{name}:shared#wait', {exclusive})");
            conn.batch_execute(&format!("INSERT INTO named_lock_fences (name, token) VALUES {rows}")).unwrap();
            assert_eq!(run(&database, &name, options).stdout, "token 41\n", "{rows}");
            let stored = format!(
                "SELECT COUNT(*) AS number FROM named_lock_fences \
                 WHERE name IN ('{name}', '{name}:shared#wait') AND token = 41"
            );
            assert_eq!(number(conn, &stored), Some(2), "{rows}");
        }
    }
}

#[test]
fn a_name_that_is_too_long_for_a_shared_lock_gets_tokens() {
    let (database, name) = (database(), format!("{:x<64}", unique_name("long")));
    init(&database, &["--fence"]);
    let tokens = [&["--fenced"][..], &["--fenced", "-x"]].map(|options| run(&database, &name, options).stdout);
    assert_eq!(tokens, ["token 1\n", "token 2\n"]);
}

#[test]
fn without_the_table_the_command_does_not_run_and_the_lock_is_free() {
    let (database, name) = (database(), unique_name("unfenced"));
    let refused = run(&database, &name, &["--fenced"]);
    assert_eq!((refused.status, &*refused.stdout), (69, ""));
    assert_one_message(&refused.stderr, "run `named-lock init --apply`");
    assert_free(&name);
}
