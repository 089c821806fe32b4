//! Finds the interpreters for test clients in other languages. Each function returns `None` unless both the interpreter
//! and its MySQL driver are installed.

use std::{env, path::PathBuf, process::Command};

/// Returns the Python interpreter of the virtual environment that `tests/setup.sh` creates from
/// `tests/interop/requirements.txt`.
pub fn python() -> Option<PathBuf> {
    let test = env::current_exe().expect("a path");
    let python = test.ancestors().map(|target| target.join("interop/bin/python")).find(|python| python.exists())?;
    if_it_runs(python, ["-c", "import pymysql"])
}

pub fn php() -> Option<PathBuf> {
    if_it_runs("php".into(), ["--ri", "mysqli"])
}

pub fn ruby() -> Option<PathBuf> {
    if_it_runs("ruby".into(), ["-e", "require 'mysql2'"])
}

fn if_it_runs(program: PathBuf, arguments: [&str; 2]) -> Option<PathBuf> {
    Command::new(&program).args(arguments).output().is_ok_and(|output| output.status.success()).then_some(program)
}
