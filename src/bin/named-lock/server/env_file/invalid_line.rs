//! Works out which variables a line of an env file was meant to set, although the line can't be parsed.

const COMMENT_MARKERS: [&str; 7] = ["#", ";", "//", "--", "::", "REM ", "rem "];

/// Returns the names that `line` assigns in some syntax, such as `A=1 ; note`, `A: 1`, `set A=1` or `A=1 B=2`. A name
/// that the line only mentions, as in `HELP=please set A=1`, does not count.
pub fn assigned_names(line: &str) -> Vec<&str> {
    let line = line.trim();
    if COMMENT_MARKERS.iter().any(|marker| line.starts_with(marker)) {
        return Vec::new();
    }
    let line = line.split_once(" #").map_or(line, |(code, _)| code);
    let exported = line.strip_prefix("export ");
    let line = exported.unwrap_or(line).trim();
    // `export A B` only exports its names. A name that stands alone sets nothing either. Docker takes its value from
    // the environment, as we do.
    let is_export_list = exported.is_some() && line.split('=').take(1).flat_map(str::split_whitespace).all(is_name);
    let first_word = line.split_once(is_separator).map(|(word, _)| word).filter(|_| !is_export_list);

    // Each of these parts comes before a `=`, so its last word may be a name.
    let mut parts = line.rsplit_once('=').into_iter().flat_map(|(before, _)| before.split('='));
    let first_part = parts.next();
    // A shell reads further assignments as long as each value is directly followed by the next name.
    let further_parts = parts.take_while(|part| part.split_whitespace().filter(|word| *word != "export").count() == 2);
    let names = first_part.into_iter().chain(further_parts).filter_map(last_word);
    first_word.into_iter().chain(names).filter(|name| !name.is_empty()).collect()
}

/// Returns the word at the end of `text`, ignoring quotes and the first character of operators such as `+=`.
fn last_word(text: &str) -> Option<&str> {
    text.trim_end_matches(|c: char| c.is_whitespace() || "\"'+?:".contains(c)).rsplit(is_separator).next()
}

fn is_name(word: &str) -> bool {
    !word.starts_with(char::is_numeric) && word.chars().all(|c| c.is_alphanumeric() || c == '_')
}

/// `$` is not a separator, because `$A` reads a variable and does not set it.
fn is_separator(c: char) -> bool {
    !c.is_alphanumeric() && !"_.-$".contains(c)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assignment_in_another_syntax_counts() {
        for line in ["A=1 ; note", "A: 1", "set A=1", "B=2 A=1", "export B=2 A=1", "A+=1", "\"A\"=1", "A='1"] {
            assert!(assigned_names(line).contains(&"A"), "{line}");
        }
    }

    #[test]
    fn a_name_that_is_only_mentioned_does_not_count() {
        for line in ["# A=1", "; A=1", "REM A=1", "HELP=please set A=1", "B=x y # A=1", "echo $A", "A", "export A B"] {
            assert!(!assigned_names(line).contains(&"A"), "{line}");
        }
    }
}
