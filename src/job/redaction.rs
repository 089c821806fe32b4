//! Hides the passwords of URLs in a text, before the text is stored where others can read it.
//!
//! A URL parser would not do, because a URL often appears in an error because it is invalid, for example if its
//! password has an unescaped `@` or `/`.

use std::ops::Range;

const HIDDEN: &str = "***";

/// Replaces the password of each URL in `text`, both before the host and in a parameter `password`.
pub(super) fn hide_passwords(text: &str) -> String {
    let mut parts: Vec<String> = text.split("://").map(String::from).collect();
    for index in 1..parts.len() {
        let is_web = ["http", "https"].iter().any(|scheme| parts[index - 1].ends_with(scheme));
        hide(&mut parts[index], |url| password_before_host(url, is_web));
        hide(&mut parts[index], password_parameter);
    }
    parts.join("://")
}

/// Hides what `find` locates in the URL at the start of `text`.
fn hide(text: &mut String, find: impl FnOnce(&str) -> Option<Range<usize>>) {
    let url = text.split(char::is_whitespace).next().unwrap_or_default();
    if let Some(password) = find(url).filter(|password| !password.is_empty()) {
        text.replace_range(password, HIDDEN);
    }
}

/// Finds the password in `user:password@host`. `url` begins after the scheme.
fn password_before_host(url: &str, is_web: bool) -> Option<Range<usize>> {
    let (user, rest) = url.split_once(':')?;
    let first_at = rest.find('@')?;
    // The colon may instead belong to a path, an IPv6 address or a port, and the `@` to what follows them. But a
    // password can also begin with digits and a `/`, and only a web address is likely to have an `@` in its path.
    let after_digits = rest[..first_at].trim_start_matches(|c: char| c.is_ascii_digit());
    let is_in_parameter = after_digits.split_once('?').is_some_and(|(_, query)| query.contains('='));
    let may_follow_port = is_web || is_in_parameter || after_digits.contains('"');
    let is_port = after_digits.len() < first_at && after_digits.starts_with(['/', '?', '"']) && may_follow_port;
    if user.contains(['/', '?', '[', '"']) || is_port {
        return None;
    }
    // The password may contain `@`, so it ends at the last one before the path or a closing quote.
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
        assert_eq!(hide_passwords("mysql://app:7/Xk9+a==@db/shop"), "mysql://app:***@db/shop");
        assert_eq!(hide_passwords("mysql://app:12?ab@db/shop"), "mysql://app:***@db/shop");
    }

    #[test]
    fn a_text_without_a_password_is_unchanged() {
        for text in [
            "https://api.example:8443/users/bob@example.com",
            "https://api.example/users:search?mail=bob@example.com",
            "https://[::1]:8443/users/bob@example.com",
            "https://bob@api.example:8443?mail=bob@example.com",
            "mysql://app:@db mysql://app@db:3306 mysql://db: bob@example.com",
            "mysql://db:3306/shop?user=bob@example.com",
            "12:30 bob@example.com ://",
        ] {
            assert_eq!(hide_passwords(text), text);
        }
    }
}
