//! Tests that the documentation matches the repository. The tests check links, code listings and the list of examples.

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

/// rustdoc also renders the pages in `docs/`. If a link has no entry in `src/docs/links.md`, rustdoc's version of the
/// page links to a file that doesn't exist.
#[test]
fn every_link_between_pages_has_a_target_for_rustdoc() {
    let (pages, targets) = (files("docs", &["md"]).iter().map(read).collect::<String>(), read("src/docs/links.md"));
    for (label, _) in pages.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: ")) {
        assert!(targets.contains(&format!("[{label}]: ")), "add [{label}] to src/docs/links.md");
    }
}

#[test]
fn the_pools_page_shows_the_tested_enum_verbatim() {
    assert!(read("docs/pools.md").contains(&read("tests/compat/recipes/src/db.rs")));
}

fn files(folder: &str, extensions: &[&str]) -> Vec<PathBuf> {
    let mut folders = vec![PathBuf::from(folder)];
    let mut files = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            match path.extension() {
                _ if path.is_dir() => folders.push(path),
                Some(extension) if extensions.iter().any(|other| *other == extension) => files.push(path),
                _ => {}
            }
        }
    }
    files
}

#[test]
fn every_example_has_a_heading_in_the_examples_readme() {
    let list = read("examples/README.md");
    for entry in fs::read_dir("examples").expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() || path.extension().is_some_and(|extension| extension == "rs") {
            let name = path.file_stem().and_then(|name| name.to_str()).expect("a name");
            assert!(list.contains(&format!("\n## `{name}`\n")), "{name} is not in examples/README.md");
        }
    }
}
