//! Parses an env file, and expands its variables.

use std::{collections::HashMap, env};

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

/// A parser for `.env` files. Its parsing methods return `None` on a syntax error.
pub struct Parser<'a> {
    rest: &'a str,
    variables: HashMap<&'a str, Value>,
    /// The variables that an invalid line sets, with the number of that line.
    invalid: HashMap<&'a str, usize>,
    repeated: Repeated,
    substituted_bytes: usize,
    depth: usize,
    /// The limit that the file has exceeded. Unlike a syntax error, this ends the parsing.
    exceeded: Option<String>,
}

impl<'a> Parser<'a> {
    pub fn new(text: &'a str, repeated: Repeated) -> Self {
        let (variables, invalid) = Default::default();
        Self { rest: text, variables, invalid, repeated, substituted_bytes: 0, depth: 0, exceeded: None }
    }

    /// Parses the whole file. Returns each value of `DATABASE_URL` that is not empty, with its line number. Fails if
    /// the file exceeds a limit.
    pub fn urls(mut self) -> Result<Vec<(Value, usize)>, String> {
        let (mut urls, mut number) = (Vec::new(), 1);
        while !self.rest.is_empty() {
            let start = self.rest;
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
            number += start[..start.len() - self.rest.len()].matches('\n').count();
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
        if !self.eat("{") {
            let name = self.take_while(is_in_name);
            return Some(self.unbraced(name));
        }
        let name = self.take_while(|c| is_in_name(c) || c == '.');
        let is_empty_unset = self.eat(":");
        let mut value = self.look_up(name).filter(|value| !is_empty_unset || value.as_deref() != Ok(""));
        if self.eat("-") {
            value = value.or(Some(self.value(|c| c == '}')?));
        } else if self.eat("?") {
            self.take_while(|c| c != '}' && c != '\n');
        }
        self.eat("}").then(|| value.unwrap_or_else(|| unset(name)))
    }

    fn unbraced(&self, name: &str) -> Value {
        // dotenvy reads `$APP_test` as `${APP}_test`. Fall back to that reading if no variable has the full name.
        let (head, tail) = name.split_at(name.find('_').unwrap_or(name.len()));
        match self.look_up(name).or_else(|| Some(self.look_up(head)?.map(|value| value + tail))) {
            Some(value) => value,
            None if name.is_empty() => Ok("$".into()),
            None if name.chars().all(|c| c.is_ascii_uppercase() || c == '_') => unset(name),
            // Don't show the name in this message, because the `$` and the name may really be the end of a password.
            None => Err("has a `$` before a name that is not set; in a password, write it as %24".into()),
        }
    }

    fn look_up(&self, name: &str) -> Option<Value> {
        let not_utf8 = |_| format!("needs the environment variable `{name}`, which is not UTF-8");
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

fn unset(name: &str) -> Value {
    Err(format!("needs the variable `{name}`, which is not set; set it in the environment or on an earlier line"))
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn is_blank(c: char) -> bool {
    c.is_whitespace() && c != '\n'
}
