//! What the documentation says of itself is so: where its links lead, the programs that it shows, the examples that it
//! lists.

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

#[test]
fn the_enum_in_the_guide_is_the_one_that_is_tested() {
    assert!(read("docs/pools.md").contains(&read("tests/compat/floors/shop/src/db.rs")));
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
