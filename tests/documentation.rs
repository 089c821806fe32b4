//! What the documentation says of itself is so: where its links lead, the tests that it names, the examples that it lists.

use std::{
    fs,
    path::{Path, PathBuf},
};

fn read(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[test]
fn the_readme_links_to_every_page() {
    let readme = read("README.md");
    for page in files("docs", &["md"]).iter().filter(|page| !page.starts_with("docs/upstream")) {
        assert!(readme.contains(&format!("]({})", page.display())), "{}", page.display());
    }
}

/// Otherwise rustdoc would link to a file that it does not have.
#[test]
fn every_link_between_pages_has_a_target_for_rustdoc() {
    let (pages, targets) = (files("docs", &["md"]).iter().map(read).collect::<String>(), read("src/docs/links.md"));
    for (label, _) in pages.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: ")) {
        assert!(targets.contains(&format!("[{label}]: ")), "add [{label}] to src/docs/links.md");
    }
}

#[test]
fn the_programs_in_the_comparison_are_those_that_are_tested() {
    for program in ["docs/from_pymysqllock.py", "docs/from_pymysqllock.rs"] {
        assert!(read("docs/comparison.md").contains(&read(program)), "{program}");
    }
}

fn files(folder: &str, endings: &[&str]) -> Vec<PathBuf> {
    let mut folders = vec![PathBuf::from(folder)];
    let mut files = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            match path.extension() {
                _ if path.is_dir() => folders.push(path),
                Some(ending) if endings.iter().any(|other| *other == ending) => files.push(path),
                _ => {}
            }
        }
    }
    files
}

/// Names of tests are sentences: whatever has six words or more, and is no variable of the server.
fn names_of_tests(text: &str) -> impl Iterator<Item = &str> {
    let is_name = |word: &&str| word.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_'));
    let names = text.split('`').filter(is_name).filter(|word| word.split('_').count() >= 6);
    names.filter(|word| !word.starts_with("innodb_"))
}

#[test]
fn every_test_that_the_documentation_names_exists() {
    let tests: String = ["src", "tests"].iter().flat_map(|folder| files(folder, &["rs"])).map(read).collect();
    let mut documents = files("src", &["rs", "md"]);
    documents.extend(files("docs", &["md"]));
    documents.extend(["README.md", "CHANGELOG.md", "examples/README.md"].map(PathBuf::from));
    let mut named = 0;
    for document in documents {
        for name in names_of_tests(&read(&document)) {
            named += 1;
            // As a function, or as a scenario's name.
            let exists = tests.contains(&format!("fn {name}(")) || tests.contains(&format!("\"{name}\""));
            assert!(exists, "{} names {name}, and there is no such test", document.display());
        }
    }
    assert!(named > 30, "only {named} found");
}

#[test]
fn every_example_is_listed_with_its_output() {
    let list = read("examples/README.md");
    for entry in fs::read_dir("examples").expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() || path.extension().is_some_and(|ending| ending == "rs") {
            let name = path.file_stem().and_then(|name| name.to_str()).expect("a name");
            assert!(list.contains(&format!("\n## `{name}`\n")), "{name} is not in examples/README.md");
        }
    }
}
