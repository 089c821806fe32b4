//! Hides the secrets of URLs in a text, before the text is stored where others can read it.
//!
//! A URL parser would not do, because a URL often appears in an error because it is invalid, for example if its
//! password has an unescaped `@` or `/`. Where a URL can be read in several ways, each possible secret is hidden.

use std::ops::Range;

const HIDDEN: &str = "***";

/// Replaces the credentials before the host of each URL in `text`, the values of its query, and the value of any
/// `;password=`. A URL ends at the next whitespace.
pub(super) fn hide_secrets(text: &str) -> String {
    let mut hidden = String::new();
    for piece in text.split_inclusive(char::is_whitespace) {
        let word = piece.trim_end();
        let mut secrets = Vec::from_iter(credentials(word).into_iter().chain(query_values(word)).chain(password(word)));
        secrets.retain(|secret| !secret.is_empty());
        secrets.sort_by_key(|secret| secret.start);
        let mut copied = 0;
        for secret in secrets {
            if secret.start > copied {
                hidden.extend([&word[copied..secret.start], HIDDEN]);
            }
            copied = copied.max(secret.end);
        }
        hidden.push_str(&piece[copied..]);
    }
    hidden
}

/// Finds everything from the scheme to the last `@`, except for the account's name in a database's URL.
fn credentials(word: &str) -> Option<Range<usize>> {
    let end = word.rfind('@')?;
    word[..end].match_indices("://").find_map(|(index, separator)| {
        let start = index + separator.len();
        let scheme = word[..index].rsplit(|c: char| !c.is_ascii_alphabetic()).next()?;
        if ["http", "https"].iter().any(|web| scheme.eq_ignore_ascii_case(web)) {
            // The path of a web address may have an `@`, and its account's name may be a token.
            let authority = word[start..].split(['/', '?', '#']).next()?;
            (!is_host(authority)).then_some(start..end)
        } else {
            Some(word[start..end].find(':').map_or(start, |colon| start + colon + 1)..end)
        }
    })
}

/// Returns whether `authority` is only a host, with or without a port.
fn is_host(authority: &str) -> bool {
    let port = authority.rsplit(']').next().and_then(|rest| rest.split_once(':')).map_or("0", |(_, port)| port);
    !authority.contains('@') && port.parse::<u16>().is_ok()
}

/// Finds the value of each parameter in a URL's query or fragment. A parameter without a name is found as a whole.
fn query_values(word: &str) -> impl Iterator<Item = Range<usize>> {
    let query = word.find("://").and_then(|url| Some(url + word[url..].find(['?', '#'])? + 1));
    let mut start = query.unwrap_or(word.len());
    word[start..].split('&').map(move |parameter| {
        let value = start + parameter.find('=').map_or(0, |equals| equals + 1)..start + parameter.len();
        start = value.end + 1;
        value
    })
}

/// Finds the rest of a connection string after `;password=`, because a quoted password may contain `;`.
fn password(word: &str) -> Option<Range<usize>> {
    let lower = word.to_ascii_lowercase();
    let start = [";password=", ";pwd="].iter().filter_map(|name| Some(lower.find(name)? + name.len())).min()?;
    Some(start..word.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_of_an_ordinary_url_is_hidden() {
        for text in [
            "can't reach mysql://app:PW@db.example:3306/shop, ask bob@example.com",
            "redis://:PW@two/0\nmysql://app@server:PW@[::1]:3306",
            r#"{"web":"https://api.example:8443/","queue":"amqp://app:PW@mq"}"#,
        ] {
            for password in ["s3cret", "p@ss@word", "12:34", "a/b", "größe", "1234", "x@y/z"] {
                assert_eq!(hide_secrets(&text.replace("PW", password)), text.replace("PW", HIDDEN));
            }
        }
    }

    #[test]
    fn every_possible_secret_of_a_url_is_hidden() {
        for (text, hidden) in [
            ("mysql://app:x@y/SECRET@db/shop", "mysql://app:***@db/shop"),
            ("mysql://app:1?a=SECRET@db", "mysql://app:***"),
            ("mysql://app:a/b?c#SECRET@db", "mysql://app:***"),
            ("mysql://db/x?password=a@SECRET&user=b", "mysql://***&user=***"),
            ("amqp://SECRET@mq:5672", "amqp://***@mq:5672"),
            ("jdbc:sqlserver://db:1433;user=a;password=SECRET", "jdbc:sqlserver://db:1433;user=a;password=***"),
            ("Server=db;PWD={a;SECRET} failed", "Server=db;PWD=*** failed"),
            ("https://host/path?api_key=SECRET&page=2 failed", "https://host/path?api_key=***&page=*** failed"),
            ("https://host/?SECRET HTTP://host/#token=SECRET", "https://host/?*** HTTP://host/#token=***"),
            ("https://SECRET:x@host/a https://app:a/SECRET@host", "https://***@host/a https://***@host"),
        ] {
            assert_eq!(hide_secrets(text), hidden);
        }
    }

    #[test]
    fn a_text_without_a_secret_is_unchanged() {
        for text in [
            "https://api.example:8443/users/bob@example.com",
            "https://[::1]:8443/users/bob@example.com",
            "mysql://app:@db mysql://db:3306/shop? mysql://db: bob@example.com",
            "12:30 bob@example.com ://  a?b=c",
        ] {
            assert_eq!(hide_secrets(text), text);
        }
    }
}
