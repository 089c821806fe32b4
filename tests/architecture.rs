//! Tests that `src/` keeps to the layers that docs/architecture.md describes.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
};

/// The layers, lowest first. A module may import only from layers below its own, which rules out cycles.
const LAYERS: [&[&str]; 10] = [
    &["escape", "excerpt", "guide"],
    &["name", "nesting", "time", "timestamp", "value_types"],
    &["error", "migration_mark", "queue", "statement"],
    &["driver"],
    &["section"],
    &["lock"],
    &["fence", "job", "migration", "permits", "pool", "quorum"],
    &["leadership", "operator"],
    &["cli_support", "docs", "nonblocking"],
    &["lib"],
];
/// Imports that may cross the layers upwards: the unit tests' fake server.
const EXCEPTIONS: [&str; 1] = ["driver::test_doubles::script::Scripted"];
const SQL: [&str; 9] =
    ["sql_query", "batch_execute", "push_sql", "dsl::sql", "\"SELECT ", "\"INSERT ", "\"UPDATE ", "\"SET ", "\"KILL "];

#[test]
fn a_module_imports_only_from_lower_layers() {
    let layer = |module: &str| {
        LAYERS.iter().position(|layer| layer.contains(&module)).unwrap_or_else(|| panic!("add `{module}` to a layer"))
    };
    let mut upward = Vec::new();
    // `src/bin` is skipped, because `crate::` there refers to the program rather than the library.
    for file in rust_files(Path::new("src")).into_iter().filter(|file| !file.starts_with("src/bin")) {
        let own_module = module(&file);
        for used in code_without_comments(&file).split("crate::").skip(1).flat_map(paths) {
            if used[0] != own_module
                && layer(&used[0]) >= layer(&own_module)
                && !EXCEPTIONS.contains(&&*used.join("::"))
            {
                upward.push(format!("{} imports {}", file.display(), used.join("::")));
            }
        }
    }
    assert!(upward.is_empty(), "{upward:#?}");
}

#[test]
fn sql_appears_only_in_the_designated_modules() {
    let is_for_sql = |part: &OsStr| ["driver", "init", "sql", "statement"].iter().any(|name| part == *name);
    for file in rust_files(Path::new("src")).iter().filter(|file| !file.with_extension("").iter().any(is_for_sql)) {
        let code = code_without_comments(file);
        let sql: Vec<_> = SQL.into_iter().filter(|sql| code.contains(sql)).collect();
        assert!(sql.is_empty(), "{} has {sql:?}", file.display());
    }
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let (folders, others): (Vec<_>, Vec<_>) = entries.partition(|path| path.is_dir());
    let rust = others.into_iter().filter(|file| file.extension().is_some_and(|extension| extension == "rs"));
    rust.chain(folders.iter().flat_map(|folder| rust_files(folder))).collect()
}

/// Returns the top-level module of a file, such as `time` for `src/time.rs` or `job` for `src/job/due.rs`.
fn module(file: &Path) -> String {
    file.iter().nth(1).unwrap().to_str().unwrap().trim_end_matches(".rs").to_owned()
}

/// Reads a file without its comment lines, so that documentation examples don't count as code.
fn code_without_comments(file: &Path) -> String {
    let text = fs::read_to_string(file).unwrap();
    text.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

/// Expands the import tree at the start of `text`. For example, `{a::{b, c}, d}` gives `a::b`, `a::c` and `d`.
fn paths(text: &str) -> Vec<Vec<String>> {
    let mut paths = Vec::new();
    read_paths(text, &[], &mut paths);
    paths
}

/// Parses the import tree at the start of `text`, and adds its paths to `paths` with the prefix `parent`. Returns the
/// rest of the text.
fn read_paths<'a>(text: &'a str, parent: &[String], paths: &mut Vec<Vec<String>>) -> &'a str {
    if let Some(mut list) = text.strip_prefix('{') {
        loop {
            list = list.trim_start_matches(|c: char| c == ',' || c.is_whitespace());
            if let Some(rest) = list.strip_prefix('}') {
                return rest;
            }
            list = read_paths(list, parent, paths);
            // Skip an alias (`as name`), if there is one.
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
