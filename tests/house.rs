//! The order in `src/`, as CONTRIBUTING.md tells it.

use std::{
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
};

/// From the lowest. What is on a floor uses its neighbours and what is below, never what is above.
const FLOORS: [&[&str]; 8] = [
    &[
        "backoff",
        "connection_id",
        "deadline",
        "error",
        "error_text",
        "family",
        "guard_error",
        "holder",
        "idle_limit",
        "keep_alive_error",
        "log_target",
        "name",
        "names",
        "operator_error",
        "owned",
        "permits_error",
        "slots",
        "watch",
    ],
    &["driver", "statement"],
    &["section"],
    &["lock", "permits"],
    &["queue"],
    &["operator"],
    &["blocking", "deprecated", "fence", "job", "leadership", "migration", "nonblocking", "quorum"],
    &["docs", "lib"],
];
const SQL: [&str; 9] =
    ["sql_query", "batch_execute", "push_sql", "dsl::sql", "\"SELECT ", "\"INSERT ", "\"UPDATE ", "\"SET ", "\"KILL "];

#[test]
fn no_file_uses_a_floor_above_its_own() {
    let on_floor = |(floor, modules): (usize, &&'static [&'static str])| modules.iter().map(move |name| (*name, floor));
    let floors: HashMap<&str, usize> = FLOORS.iter().enumerate().flat_map(on_floor).collect();
    let floor = |module: &str| *floors.get(module).unwrap_or_else(|| panic!("`{module}` is on no floor: give it one"));
    // The program's `crate` is the program, a user of the library.
    for file in files(Path::new("src")).into_iter().filter(|file| !file.starts_with("src/bin")) {
        let own = floor(&module(&file));
        for used in code(&file).split("crate::").skip(1).flat_map(paths) {
            assert!(floor(&used[0]) <= own, "{} uses `{}`, which is above it", file.display(), used[0]);
        }
    }
}

#[test]
fn sql_is_written_on_the_statements_floor_only() {
    for file in files(Path::new("src")).iter().filter(|file| !["statement", "driver"].contains(&&*module(file))) {
        let code = code(file);
        let sql: Vec<_> = SQL.into_iter().filter(|sql| code.contains(sql)).collect();
        assert!(sql.is_empty(), "{} has {sql:?}", file.display());
    }
}

/// A folder's files of Rust, at any depth.
fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let (folders, others): (Vec<_>, Vec<_>) = entries.partition(|path| path.is_dir());
    let rust = others.into_iter().filter(|file| file.extension().is_some_and(|extension| extension == "rs"));
    rust.chain(folders.iter().flat_map(|folder| files(folder))).collect()
}

/// `lock` for `src/lock.rs`, `job` for `src/job/due.rs`.
fn module(file: &Path) -> String {
    file.iter().nth(1).unwrap().to_str().unwrap().trim_end_matches(".rs").to_owned()
}

/// A file without comments, and so without the examples in its documentation.
fn code(file: &Path) -> String {
    let text = fs::read_to_string(file).unwrap();
    text.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

/// The paths with which a text begins: `a::b`, `a::c` and `d` for `{a::{b, c}, d}`.
fn paths(text: &str) -> Vec<Vec<String>> {
    let mut paths = Vec::new();
    read_paths(text, &[], &mut paths);
    paths
}

/// Adds what begins here, under `parent`, and returns the text after it.
fn read_paths<'a>(text: &'a str, parent: &[String], paths: &mut Vec<Vec<String>>) -> &'a str {
    if let Some(mut list) = text.strip_prefix('{') {
        loop {
            list = list.trim_start_matches(|c: char| c == ',' || c.is_whitespace());
            if let Some(rest) = list.strip_prefix('}') {
                return rest;
            }
            list = read_paths(list, parent, paths);
            // `as …`
            list = &list[list.find([',', '}']).expect("the end of a list")..];
        }
    }
    let (name, rest) = text.split_at(text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len()));
    let path = [parent, &[name.to_owned()]].concat();
    match rest.strip_prefix("::") {
        Some(rest) => read_paths(rest, &path, paths),
        None => {
            paths.push(path);
            rest
        }
    }
}
