//! Splits SQL into tokens, as far as that is possible without knowing the server and its `sql_mode`.

use std::iter;

/// The last token of SQL whose meaning depends on the server, such as an executable comment or a backslash in a string.
pub(crate) const UNREADABLE: &str = "\\";

/// Returns the words, the quoted strings and names, and each other character. Skips blanks and comments.
pub(crate) fn tokens(mut sql: &str) -> impl Iterator<Item = &str> {
    iter::from_fn(move || {
        sql = skip_comments(sql);
        let is_in_word = |character: char| character.is_alphanumeric() || character == '_';
        let length = match sql.chars().next()? {
            '/' if sql.starts_with("/*") => None,
            quote @ ('\'' | '"' | '`') => {
                sql[1..].find(quote).map(|end| end + 2).filter(|&end| !sql[..end].contains('\\'))
            }
            first if is_in_word(first) => Some(sql.find(|character| !is_in_word(character)).unwrap_or(sql.len())),
            other => Some(other.len_utf8()),
        };
        let (token, rest) = length.map_or((UNREADABLE, ""), |length| sql.split_at(length));
        sql = rest;
        Some(token)
    })
}

/// Returns whether `token` is one of the `keywords`, in any letter case.
pub(crate) fn is(token: &str, keywords: &[&str]) -> bool {
    keywords.iter().any(|keyword| token.eq_ignore_ascii_case(keyword))
}

/// Skips blanks and complete comments, except for the comments that a server may execute.
fn skip_comments(mut sql: &str) -> &str {
    loop {
        sql = sql.trim_start();
        let is_dashes = sql.strip_prefix("--").is_some_and(|rest| rest.starts_with(char::is_whitespace));
        let block = sql.strip_prefix("/*").filter(|text| !text.starts_with('!') && !text.starts_with("M!"));
        sql = match block.and_then(|text| text.split_once("*/")) {
            Some((_, rest)) => rest,
            None if is_dashes || sql.starts_with('#') => sql.split_once('\n').map_or("", |(_, rest)| rest),
            None => return sql,
        };
    }
}
