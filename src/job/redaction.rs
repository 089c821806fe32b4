//! Hides the passwords of URLs in a text, before the text is stored where others can read it.
//!
//! A URL parser would not do, because a URL often appears in an error because it is invalid, for example if its
//! password has an unescaped `@` or `/`.

use std::ops::Range;

const HIDDEN: &str = "***";

/// Replaces the password of each URL in `text`, both before the host and in a parameter `password`.
pub(super) fn hide_passwords(text: &str) -> String {
    let mut parts: Vec<String> = text.split("://").map(String::from).collect();
    for part in parts.iter_mut().skip(1) {
        for find in [password_before_host, password_parameter] {
            let url = part.split(char::is_whitespace).next().unwrap_or_default();
            if let Some(password) = find(url).filter(|password| !password.is_empty()) {
                part.replace_range(password, HIDDEN);
            }
        }
    }
    parts.join("://")
}

/// Finds the password in `user:password@host`. `url` begins after the scheme.
fn password_before_host(url: &str) -> Option<Range<usize>> {
    let (user, rest) = url.split_once(':')?;
    // The colon may instead belong to a path, an IPv6 address or a port, and any `@` to what follows them.
    let after_digits = rest.trim_start_matches(|c: char| c.is_ascii_digit());
    let is_port = after_digits.len() < rest.len() && after_digits.starts_with(['/', '?', '"']);
    if user.contains(['/', '?', '[', '"']) || is_port {
        return None;
    }
    // The password may contain `@`, so it ends at the last one before the path or a closing quote.
    let first_at = rest.find('@')?;
    let host_end = rest[first_at..].find(['/', '"']).map_or(rest.len(), |end| first_at + end);
    let start = user.len() + 1;
    Some(start..start + rest[..host_end].rfind('@')?)
}

fn password_parameter(url: &str) -> Option<Range<usize>> {
    let start = ["?password=", "&password="].into_iter().find_map(|name| Some(url.find(name)? + name.len()))?;
    Some(start..url[start..].find(['&', '"']).map_or(url.len(), |end| start + end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_password_is_hidden() {
        for text in [
            "can't reach mysql://app:PW@db.example:3306/shop, ask bob@example.com",
            "mysql://app:PW@db/users/bob@example.com",
            "mysql://a:PW@one,redis://:PW@two/0;https://api.example:8443/",
            "mysql://app@server:PW@[::1]:3306",
            r#"{"url":"amqp://app:PW@mq","mail":"bob@example.com"}"#,
        ] {
            for password in ["s3cret", "p@ss@word", "12:34", "a/b?c#d", "größe", "1234"] {
                assert_eq!(hide_passwords(&text.replace("PW", password)), text.replace("PW", HIDDEN));
            }
        }
        assert_eq!(hide_passwords("jdbc:mysql://db/x?password=a1&user=b"), "jdbc:mysql://db/x?password=***&user=b");
    }

    #[test]
    fn a_text_without_a_password_is_unchanged() {
        for text in [
            "https://api.example:8443/users/bob@example.com",
            "https://api.example/users:search?mail=bob@example.com",
            "https://[::1]:8443/users/bob@example.com",
            "https://bob@api.example:8443?mail=bob@example.com",
            "mysql://app:@db mysql://app@db:3306 mysql://db: bob@example.com",
            "12:30 bob@example.com ://",
        ] {
            assert_eq!(hide_passwords(text), text);
        }
    }
}
