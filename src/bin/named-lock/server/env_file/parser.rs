//! Parses an env file, and expands its variables.

use std::{collections::HashMap, env, fmt};

use super::invalid_line::assigned_names;
use crate::server::text_file::{NOT_UTF8, is_garbled};

/// The limit for the total size of all substitutions. Without it, a few lines `A=$A$A` would use up the memory.
const MAX_SUBSTITUTED_MIB: usize = 16;

/// The limit for nested defaults, as in `${A:-${B:-c}}`. Without it, the parser could overflow its stack.
const MAX_DEPTH: usize = 32;

const URL: &str = "DATABASE_URL";

/// The expanded value of a variable, or the reason why it can't be expanded. The error is reported only if
/// `DATABASE_URL` depends on the variable.
pub type Value = Result<String, String>;

/// The rule for a variable that a file sets more than once.
#[derive(PartialEq)]
pub enum Repeated {
    /// The rule of dotenvy.
    FirstWins,
    /// The rule of a shell.
    LastWins,
}

/// The place of a reference to a variable. Messages give the place and not the variable's name, because the `$` and the
/// name may really be a part of a password.
#[derive(Clone, Copy)]
struct Reference {
    line: usize,
    number: usize,
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the variable at `$` number {} of line {}", self.number, self.line)
    }
}

/// A parser for `.env` files. Its parsing methods return `None` on a syntax error.
pub struct Parser<'a> {
    rest: &'a str,
    variables: HashMap<&'a str, Value>,
    /// The variables that an invalid line sets, with the number of that line.
    invalid: HashMap<&'a str, usize>,
    repeated: Repeated,
    /// The number of the line on which the current assignment begins.
    line: usize,
    /// How many references to variables the current assignment has had so far.
    references: usize,
    substituted_bytes: usize,
    depth: usize,
    /// The limit that the file has exceeded. Unlike a syntax error, this ends the parsing.
    exceeded: Option<String>,
}

impl<'a> Parser<'a> {
    pub fn new(text: &'a str, repeated: Repeated) -> Self {
        let (variables, invalid) = Default::default();
        Self {
            rest: text,
            variables,
            invalid,
            repeated,
            line: 1,
            references: 0,
            substituted_bytes: 0,
            depth: 0,
            exceeded: None,
        }
    }

    /// Parses the whole file. Returns each value of `DATABASE_URL` that is not empty, with its line number. Fails if
    /// the file exceeds a limit.
    pub fn urls(mut self) -> Result<Vec<(Value, usize)>, String> {
        let mut urls = Vec::new();
        while !self.rest.is_empty() {
            let (start, number) = (self.rest, self.line);
            self.references = 0;
            let url = match self.assignment() {
                Some((name, value)) => self.set(name, value, number),
                None => {
                    // Rewind, so that an unmatched quote affects only its own line.
                    self.rest = start;
                    self.skip_invalid_line(number)
                }
            };
            if let Some(limit) = self.exceeded {
                return Err(format!("line {number}: {limit}"));
            }
            urls.extend(url.map(|url| (url, number)));
            self.take_while(|c| c != '\n');
            self.eat("\n");
            self.line += start[..start.len() - self.rest.len()].matches('\n').count();
        }
        Ok(urls)
    }

    /// Stores the variable of line `number`. Returns the value if it is a URL.
    fn set(&mut self, name: &'a str, mut value: Value, number: usize) -> Option<Value> {
        if value.as_deref().is_ok_and(is_garbled) {
            value = Err(format!("depends on line {number}, which {NOT_UTF8}"));
        }
        let url = (name == URL && value.as_deref() != Ok("")).then(|| value.clone());
        if self.repeated == Repeated::LastWins || !self.variables.contains_key(name) {
            self.variables.insert(name, value);
        }
        url
    }

    /// Skips a comment, or a line in a syntax that only Docker or systemd accepts, for example. Remembers the variables
    /// that the line sets, and returns an error as the URL if `DATABASE_URL` is among them.
    fn skip_invalid_line(&mut self, number: usize) -> Option<Value> {
        let names = assigned_names(self.take_while(|c| c != '\n'));
        self.invalid.extend(names.iter().map(|name| (*name, number)));
        names.contains(&URL).then(|| invalid_line(number))
    }

    fn assignment(&mut self) -> Option<(&'a str, Value)> {
        let words = self.take_while(|c| is_in_name(c) || is_blank(c) || c == '.');
        let (["export", name] | [name]) = words.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        self.eat("=").then_some(())?;
        self.take_while(is_blank);
        let value = if self.rest.starts_with('#') { Ok(String::new()) } else { self.value(char::is_whitespace)? };
        self.take_while(is_blank);
        (self.rest.is_empty() || self.rest.starts_with(['\n', '#'])).then_some((name, value))
    }

    fn value(&mut self, is_end: fn(char) -> bool) -> Option<Value> {
        // A value may span lines only if it begins with a quote. An apostrophe inside a value, as in `Bob's`, must not
        // swallow the following lines.
        let mut may_span_lines = self.rest.starts_with(['"', '\'']);
        let (mut value, mut quote) = (Ok(String::new()), None);
        while let Some(c) = self.next_if(|c| quote.is_some() || !is_end(c)) {
            let part = match (quote, c) {
                (_, '\n') if !may_span_lines => return None,
                (None, '"' | '\'') => {
                    quote = Some(c);
                    continue;
                }
                (Some(open), _) if open == c => {
                    (quote, may_span_lines) = (None, false);
                    continue;
                }
                (None | Some('"'), '$') => self.variable()?,
                (None | Some('"'), '\\') if self.eat("n") => Ok("\n".into()),
                (None | Some('"'), '\\') => Ok(self.next_if(|c| "\\'\"$ ".contains(c)).unwrap_or(c).into()),
                _ => Ok(c.into()),
            };
            value = value.and_then(|value| Ok(value + &part?));
        }
        quote.is_none().then_some(value)
    }

    /// Parses and expands a variable reference, such as `$NAME` or `${NAME:-default}`. The `$` is already consumed.
    fn variable(&mut self) -> Option<Value> {
        if self.depth == MAX_DEPTH {
            self.exceeded = Some(format!("variables are nested more than {MAX_DEPTH} levels deep"));
        } else if self.substituted_bytes > MAX_SUBSTITUTED_MIB << 20 {
            self.exceeded = Some(format!("the variables expand to more than {MAX_SUBSTITUTED_MIB} MiB in total"));
        }
        self.exceeded.is_none().then_some(())?;
        self.depth += 1;
        let value = self.expand();
        self.depth -= 1;
        value.inspect(|(Ok(text) | Err(text))| self.substituted_bytes += text.len())
    }

    fn expand(&mut self) -> Option<Value> {
        self.references += 1;
        let reference = Reference { line: self.line, number: self.references };
        if !self.eat("{") {
            let name = self.take_while(is_in_name);
            return Some(self.unbraced(name, reference));
        }
        let name = self.take_while(|c| is_in_name(c) || c == '.');
        let is_empty_unset = self.eat(":");
        let mut value = self.look_up(name, reference).filter(|value| !is_empty_unset || value.as_deref() != Ok(""));
        if self.eat("-") {
            value = value.or(Some(self.value(|c| c == '}')?));
        } else if self.eat("?") {
            self.take_while(|c| c != '}' && c != '\n');
        }
        self.eat("}").then(|| value.unwrap_or_else(|| unset(reference)))
    }

    fn unbraced(&self, name: &str, reference: Reference) -> Value {
        // dotenvy reads `$APP_test` as `${APP}_test`. Fall back to that reading if no variable has the full name.
        let (head, tail) = name.split_at(name.find('_').unwrap_or(name.len()));
        let look_up = |name| self.look_up(name, reference);
        match look_up(name).or_else(|| Some(look_up(head)?.map(|value| value + tail))) {
            Some(value) => value,
            None if name.is_empty() => Ok("$".into()),
            None => unset(reference),
        }
    }

    fn look_up(&self, name: &str, reference: Reference) -> Option<Value> {
        let not_utf8 = |_| format!("needs {reference}, whose value in the environment is not UTF-8");
        let in_environment = env::var_os(name).map(|value| value.into_string().map_err(not_utf8));
        in_environment
            .or_else(|| self.invalid.get(name).copied().map(invalid_line))
            .or_else(|| self.variables.get(name).cloned())
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).inspect(|rest| self.rest = rest).is_some()
    }

    fn next_if(&mut self, accept: impl Fn(char) -> bool) -> Option<char> {
        self.rest.chars().next().filter(|c| accept(*c)).inspect(|c| self.rest = &self.rest[c.len_utf8()..])
    }

    fn take_while(&mut self, accept: impl Fn(char) -> bool) -> &'a str {
        let (taken, rest) = self.rest.split_at(self.rest.find(|c| !accept(c)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }
}

fn invalid_line(number: usize) -> Value {
    Err(format!(
        "depends on line {number}, which can't be parsed; write it as NAME=value, close each quote, put quotes around a \
         value with spaces, and begin a comment with `#`"
    ))
}

fn unset(reference: Reference) -> Value {
    Err(format!(
        "needs {reference}, which is not set; set it in the environment or on an earlier line; if that `$` is part of \
         a password, write it as %24"
    ))
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn is_blank(c: char) -> bool {
    c.is_whitespace() && c != '\n'
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the only URL in `text`. The tests' variables have names that no environment is expected to set.
    #[track_caller]
    fn url(text: &str, repeated: Repeated) -> Value {
        let mut urls = Parser::new(text, repeated).urls().unwrap();
        assert_eq!(urls.len(), 1, "{text}");
        urls.remove(0).0
    }

    #[test]
    fn a_value_is_unquoted_and_expanded() {
        for (value, expected) in [
            ("a # comment", "a"),
            (r#""a b"'$T_SET'\$"#, "a b$T_SET$"),
            ("$T_SET/${T_SET}x/${T_SET:?needed}", "1/1x/1"),
            ("${T_UNSET-a}${T_EMPTY-b}${T_EMPTY:-c}${T_SET:-$T_UNSET}", "ac1"),
            ("${T_UNSET:-${T_SET}}", "1"),
            ("$TSTEM_test", "shop_test"),
            ("a$@b", "a$@b"),
        ] {
            let text = format!("T_SET=1\nT_EMPTY=\nexport TSTEM=shop\nDATABASE_URL={value}");
            assert_eq!(url(&text, Repeated::LastWins).as_deref(), Ok(expected), "{value}");
        }
    }

    #[test]
    fn a_repeated_variable_follows_the_given_rule() {
        let text = "T_PORT=1\nT_PORT=2\nDATABASE_URL=$T_PORT";
        assert_eq!([Repeated::FirstWins, Repeated::LastWins].map(|rule| url(text, rule).unwrap()), ["1", "2"]);
    }

    #[test]
    fn a_variable_that_is_not_set_is_reported_by_its_place_and_not_by_its_name() {
        for (text, place) in [
            ("DATABASE_URL=mysql://app:x7$QZ@db/shop", "number 1 of line 1"),
            ("T_USER=app\nDATABASE_URL=mysql://$T_USER:x7${QZ}@db/shop", "number 2 of line 2"),
            ("T_NOTE='two\nlines'\nT_PASS=x7$QZ\nDATABASE_URL=mysql://app:$T_PASS@db/shop", "number 1 of line 3"),
        ] {
            let message = url(text, Repeated::LastWins).unwrap_err();
            assert!(message.contains(place) && !message.contains("QZ"), "{message}");
        }
    }

    #[test]
    fn an_invalid_line_matters_only_if_the_url_depends_on_it() {
        let with_url = |value| url(&format!("T_NAME=Bob's shop\nDATABASE_URL={value}"), Repeated::LastWins);
        assert_eq!(with_url("'a'").as_deref(), Ok("a"));
        assert_eq!(with_url("${T_NAME:-a}"), invalid_line(1));
    }

    #[test]
    fn a_file_that_exceeds_a_limit_is_refused() {
        let (nested, doubling) = (format!("T_A={}", "${T_A:-".repeat(100)), "T_A=x$T_A$T_A\n".repeat(40));
        for (text, limit) in [(nested, "levels deep"), (format!("T_A=x\n{doubling}"), "MiB in total")] {
            let message = Parser::new(&text, Repeated::LastWins).urls().unwrap_err();
            assert!(message.contains(limit), "{message}");
        }
    }
}
