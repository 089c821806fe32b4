//! The messages that a worker sends to the parent process, one per line on its standard output.
//!
//! A pipe keeps its contents when the writer is killed, so a message that was sent is never lost.

use std::{
    fmt,
    io::{self, Write as _},
    str::SplitAsciiWhitespace,
    time::Duration,
};

use clap::ValueEnum;

use crate::{
    history::{Closed, GivenUp, Outcome, Report, SectionId, SelfKill},
    violation::{Kind, Violation},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    Section(Report),
    /// The worker has opened a session with this id.
    Opened(u64),
    /// A session is about to kill itself.
    SelfKill(SelfKill),
    GivenUp(GivenUp),
    Closed(Closed),
    /// A `NamedLockPool` has passed a held lock from one section to the next.
    HandedOff,
    /// All threads are paused, and every connection is back in its pool.
    Idle,
    Violation(Violation),
}

impl Message {
    pub fn send(&self) {
        // Write the whole line at once. Errors can be ignored: if the parent has exited, the worker finds out when its
        // standard input ends.
        let _ = io::stdout().lock().write_all(format!("{self}\n").as_bytes());
    }

    /// Parses a message. Returns `None` if the line is incomplete.
    pub fn read(line: &str) -> Option<Self> {
        let (what, rest) = line.split_once(' ').unwrap_or((line, ""));
        match what {
            "section" => read_report(rest.split_ascii_whitespace()).map(Self::Section),
            "opened" => rest.parse().ok().map(Self::Opened),
            "killed" => read_killed(rest).map(Self::SelfKill),
            "given-up" => read_given_up(rest).map(Self::GivenUp),
            "closed" => {
                let (connection, last) = rest.split_once(' ')?;
                Some(Self::Closed(Closed { connection: connection.parse().ok()?, last: read_statements(last) }))
            }
            "handed-off" => Some(Self::HandedOff),
            "idle" => Some(Self::Idle),
            "violation" => {
                let (kind, what) = rest.split_once(' ')?;
                Some(Self::Violation(Violation::new(Kind::from_str(kind, false).ok()?, what)))
            }
            _ => None,
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Section(Report {
                section,
                connection,
                via_lock_pool,
                by_guard,
                updates,
                timeout,
                waited,
                outcome,
                alone,
                nested_in_same_lock,
            }) => {
                write!(
                    f,
                    "section {} {} {via_lock_pool} {by_guard} {updates} {} {} {} {alone} {nested_in_same_lock}",
                    section.0,
                    connection.map_or_else(|| "-".to_owned(), |id| id.to_string()),
                    timeout.map_or_else(|| "-".to_owned(), |timeout| timeout.as_micros().to_string()),
                    waited.as_micros(),
                    value_name(outcome)
                )
            }
            Self::Opened(connection) => write!(f, "opened {connection}"),
            Self::SelfKill(SelfKill { connection, at_grant, last }) => {
                write!(f, "killed {connection} {at_grant} {}", statements(last))
            }
            Self::GivenUp(GivenUp { connection, free_after }) => {
                write!(f, "given-up {connection} {}", free_after.as_micros())
            }
            Self::Closed(Closed { connection, last }) => write!(f, "closed {connection} {}", statements(last)),
            Self::HandedOff => write!(f, "handed-off"),
            Self::Idle => write!(f, "idle"),
            Self::Violation(Violation { kind, what, .. }) => {
                write!(f, "violation {} {}", value_name(kind), what.replace('\n', " / "))
            }
        }
    }
}

fn statements(last: &[String]) -> String {
    let last: Vec<String> = last.iter().map(|text| text.replace(['\n', '\t'], " ")).collect();
    last.join("\t")
}

fn read_statements(last: &str) -> Vec<String> {
    last.split('\t').map(str::to_owned).collect()
}

fn read_killed(rest: &str) -> Option<SelfKill> {
    let (connection, rest) = rest.split_once(' ')?;
    let (at_grant, last) = rest.split_once(' ')?;
    let (connection, at_grant) = (connection.parse().ok()?, at_grant.parse().ok()?);
    Some(SelfKill { connection, at_grant, last: read_statements(last) })
}

fn read_given_up(rest: &str) -> Option<GivenUp> {
    let (connection, micros) = rest.split_once(' ')?;
    Some(GivenUp { connection: connection.parse().ok()?, free_after: Duration::from_micros(micros.parse().ok()?) })
}

fn read_report(mut words: SplitAsciiWhitespace<'_>) -> Option<Report> {
    Some(Report {
        section: SectionId(words.next()?.parse().ok()?),
        connection: words.next()?.parse().ok(),
        via_lock_pool: words.next()?.parse().ok()?,
        by_guard: words.next()?.parse().ok()?,
        updates: words.next()?.parse().ok()?,
        timeout: words.next()?.parse().ok().map(Duration::from_micros),
        waited: Duration::from_micros(words.next()?.parse().ok()?),
        outcome: Outcome::from_str(words.next()?, false).ok()?,
        alone: words.next()?.parse().ok()?,
        nested_in_same_lock: words.next()?.parse().ok()?,
    })
}

/// Returns the name that represents `value` on a command line and in a message.
pub fn value_name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}
