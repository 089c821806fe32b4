//! Follows a message to the section of the manual that it names, as the message's reader would.

use std::{fmt::Display, fs};

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs");

/// Returns the section that `message` names as `docs/PAGE#HEADING`, on a single line. Panics if there is no such
/// section.
#[track_caller]
fn section_named_by(message: &str) -> String {
    let link = message.split_whitespace().find_map(|word| word.split_once("docs/")?.1.split_once('#'));
    let (page, anchor) = link.unwrap_or_else(|| panic!("the message names no section: {message}"));
    let text = fs::read_to_string(format!("{DOCS}/{page}")).expect(page);
    let mut sections = text.split("\n##").filter_map(|section| section.trim_start_matches(['#', ' ']).split_once('\n'));
    let section = sections.find(|(heading, _)| heading.to_lowercase().replace(' ', "-") == anchor);
    let (_, body) = section.unwrap_or_else(|| panic!("{page} has no section {anchor}"));
    body.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Asserts that the section that `message` names contains the `parts` in this order.
#[track_caller]
pub fn assert_guide_says(message: &impl Display, parts: &[&str]) {
    let section = section_named_by(&message.to_string());
    let mut rest = section.as_str();
    for part in parts {
        rest = rest.split_once(part).unwrap_or_else(|| panic!("no {part:?} in its place: {section}")).1;
    }
}

/// Returns the first inline code that begins with `start` in the section that `message` names.
#[track_caller]
pub fn guides_code(message: &str, start: &str) -> String {
    section_named_by(message).split('`').find(|code| code.starts_with(start)).expect(start).to_owned()
}

/// Asserts that `message` has at most 50 words, apart from the names in backticks.
#[track_caller]
pub fn assert_short(message: &str) {
    let words = message.split('`').step_by(2).flat_map(str::split_whitespace).count();
    assert!(words <= 50, "{words} words: {message}");
}
