//! Runs the Python and Rust programs that docs/comparison.md names against the same lock.

use std::{
    fs::{self, File},
    io,
    process::{Command, Stdio},
};

use testkit::{
    common::{assert_free, connect, number, process_list, skip_without, unique_name, wait_until},
    database::{Database, database},
    interpreters::python,
};

use crate::program::{Program, example};

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/from_pymysqllock.py");

const LANGUAGES: [&str; 6] = ["Python", "Rust", "Python", "Rust", "Python", "Rust"];

/// All programs write to the same file, so its lines show the order in which they held the lock.
#[test]
fn pymysqllock_and_this_crate_wait_for_each_other_and_never_overlap() {
    let Some(python) = python() else { return skip_without("Python with the lock libraries") };
    let (database, name, folder) = (database(), unique_name("pymysqllock"), tempfile::tempdir().unwrap());
    let log = folder.path().join("log");
    let (output, read) = (File::create(&log).unwrap(), || fs::read_to_string(&log).unwrap());

    let mut programs = Vec::new();
    for (before, language) in LANGUAGES.into_iter().enumerate() {
        let mut command = if language == "Python" { Command::new(&python) } else { example("from_pymysqllock") };
        if language == "Python" {
            command.args(["-W", "ignore", PROGRAM]);
        }
        command.arg(&name).env("DATABASE_URL", database.tcp_url());
        programs.push(start(&mut command, &output));
        wait_until(&format!("{language} to begin or to wait"), || match before {
            0 => !read().is_empty(),
            _ => waiter_count(&database) == before,
        });
    }

    // The servers grant a lock in the order in which it was requested.
    let mut expected = String::new();
    for (before, (language, program)) in LANGUAGES.into_iter().zip(&mut programs).enumerate() {
        expected += &format!("{language} begins\n");
        wait_until(&format!("{expected:?}"), || read().len() >= expected.len());
        assert_eq!(read(), expected);
        wait_until("all others to wait", || waiter_count(&database) == LANGUAGES.len() - 1 - before);
        program.close_input();
        assert_eq!(program.status(), 0, "{language}: {}", program.stderr);
        expected += &format!("{language} ends\n");
    }
    assert_eq!(read(), expected);
    assert_free(&name);
}

fn start(command: &mut Command, output: &File) -> Program {
    let output = output.try_clone().unwrap();
    let mut process = command.stdin(Stdio::piped()).stdout(output).stderr(Stdio::piped()).spawn().unwrap();
    let stderr = process.stderr.take().expect("a pipe");
    Program::new(process, io::empty(), stderr)
}

/// Returns how many sessions of this database are waiting for a named lock.
fn waiter_count(database: &Database) -> usize {
    let query = format!(
        "SELECT COUNT(*) AS number FROM {} WHERE DB = '{}' AND STATE = 'User lock'",
        process_list(),
        database.name
    );
    number(&mut connect(), &query).expect("a number") as usize
}
