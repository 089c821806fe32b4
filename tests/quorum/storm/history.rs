//! The *history* of a storm is a file with one event per line, to which all threads and processes append.
//!
//! Each line is written with a single unbuffered `write`, so the line survives if its writer is killed afterwards.

use std::{
    collections::BTreeMap,
    fmt,
    fs::File,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::ValueEnum;
use rustix::time::{ClockId, clock_gettime};

/// Nanoseconds on the clock that all processes of a machine share.
pub type Nanos = u64;

pub fn now() -> Nanos {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Thread {
    pub process: u32,
    pub thread: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SectionId {
    pub of: Thread,
    pub number: u32,
}

/// How a section ended, from its caller's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum)]
pub enum Outcome {
    /// The section held the lock until its end.
    Ok,
    /// The section held the lock until its end, but left a transaction open.
    LeftOpen,
    Lost,
    /// `try_run` found the lock busy.
    Busy,
    Timeout,
    NoMajority,
    /// The closure returned an error. In that case, a lost lock is only logged, so the caller can't tell whether the
    /// section was exclusive.
    WorkFailed,
    Panicked,
    /// The guard was dropped without a call to `release`.
    Dropped,
    /// The quorum returned an error that no fault of the storm should cause.
    Impossible,
}

impl Outcome {
    /// Returns whether this outcome guarantees that no other client held the lock during the section.
    pub fn is_exclusive(self) -> bool {
        matches!(self, Self::Ok | Self::LeftOpen)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    Requested {
        id: SectionId,
        at: Nanos,
        timeout: Nanos,
    },
    /// The section has acquired the lock, and its closure has started.
    Began {
        id: SectionId,
        at: Nanos,
    },
    /// The section returned to its caller at the time `at`. `closure_end` is `None` if the closure never ran.
    Ended {
        id: SectionId,
        at: Nanos,
        closure_end: Option<Nanos>,
        outcome: Outcome,
    },
    /// A process was killed, so its running sections never get an `Ended` event.
    Killed {
        process: u32,
    },
    /// A process was suspended between the times `from` and `to`.
    Frozen {
        process: u32,
        from: Nanos,
        to: Nanos,
    },
    /// A contender noticed a violation itself, such as an unexpected error or panic.
    Violation {
        process: u32,
        what: String,
    },
}

/// Appends events to the history file.
#[derive(Clone)]
pub struct Log(Arc<File>);

impl Log {
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(Arc::new(File::options().append(true).create(true).open(path)?)))
    }

    pub fn write(&self, event: &Event) {
        (&*self.0).write_all(format!("{event}\n").as_bytes()).expect("the history");
    }
}

/// Reads the events that have been appended to the history file since the last read.
pub struct Tail {
    file: File,
    /// The bytes of an incomplete last line, kept until the rest of that line is written.
    rest: Vec<u8>,
}

impl Tail {
    pub fn of(path: &Path) -> io::Result<Self> {
        Ok(Self { file: File::open(path)?, rest: Vec::new() })
    }

    pub fn read(&mut self) -> Vec<Event> {
        self.file.read_to_end(&mut self.rest).expect("the history");
        let whole = self.rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let lines: Vec<u8> = self.rest.drain(..whole).collect();
        let lines = String::from_utf8(lines).expect("text");
        lines.lines().map(|line| Event::parse(line).unwrap_or_else(|| panic!("no event: {line:?}"))).collect()
    }
}

/// A temporary directory for the history file. The directory is removed on drop.
pub struct TempHistory(tempfile::TempDir);

impl TempHistory {
    pub fn new() -> Self {
        Self(tempfile::tempdir().expect("a folder"))
    }

    pub fn path(&self) -> PathBuf {
        self.0.path().join("history")
    }
}

/// The times and the outcome of one section, collected from its events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Section {
    pub id: SectionId,
    pub requested: Nanos,
    pub timeout: Nanos,
    pub began: Option<Nanos>,
    pub closure_end: Option<Nanos>,
    pub ended: Option<(Nanos, Outcome)>,
}

impl Section {
    pub fn outcome(&self) -> Option<Outcome> {
        self.ended.map(|(_, outcome)| outcome)
    }
}

pub fn sections(events: &[Event]) -> Vec<Section> {
    let mut sections = BTreeMap::new();
    for event in events {
        match *event {
            Event::Requested { id, at, timeout } => {
                let requested = Section { id, requested: at, timeout, began: None, closure_end: None, ended: None };
                assert!(sections.insert(id, requested).is_none(), "{id} twice");
            }
            Event::Began { id, at } => sections.get_mut(&id).expect("it has asked").began = Some(at),
            Event::Ended { id, at, closure_end, outcome } => {
                let section: &mut Section = sections.get_mut(&id).expect("it has asked");
                (section.closure_end, section.ended) = (closure_end, Some((at, outcome)));
            }
            Event::Killed { .. } | Event::Frozen { .. } | Event::Violation { .. } => {}
        }
    }
    sections.into_values().collect()
}

impl fmt::Display for SectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.of.process, self.of.thread, self.number)
    }
}

impl SectionId {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(|number| number.parse().ok());
        let of = Thread { process: numbers.next()??, thread: numbers.next()?? };
        Some(Self { of, number: numbers.next()?? })
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Requested { id, at, timeout } => write!(f, "asked {id} {at} {timeout}"),
            Self::Began { id, at } => write!(f, "began {id} {at}"),
            Self::Ended { id, at, closure_end, outcome } => {
                let closure_end = closure_end.map_or_else(|| "-".to_owned(), |closure_end| closure_end.to_string());
                write!(f, "ended {id} {at} {closure_end} {}", outcome.to_possible_value().expect("a word").get_name())
            }
            Self::Killed { process } => write!(f, "killed {process}"),
            Self::Frozen { process, from, to } => write!(f, "frozen {process} {from} {to}"),
            Self::Violation { process, what } => write!(f, "found {process} {}", what.replace('\n', " / ")),
        }
    }
}

impl Event {
    /// Parses a line in the format that `Display` writes. Returns `None` if the line is malformed.
    pub fn parse(line: &str) -> Option<Self> {
        let (what, rest) = line.split_once(' ')?;
        let words: Vec<&str> = rest.split(' ').collect();
        let number = |place: usize| words.get(place)?.parse().ok();
        let process = || words.first()?.parse().ok();
        let id = || SectionId::parse(words.first()?);
        Some(match what {
            "asked" => Self::Requested { id: id()?, at: number(1)?, timeout: number(2)? },
            "began" => Self::Began { id: id()?, at: number(1)? },
            "ended" => {
                let outcome = Outcome::from_str(words.get(3)?, false).ok()?;
                Self::Ended { id: id()?, at: number(1)?, closure_end: number(2), outcome }
            }
            "killed" => Self::Killed { process: process()? },
            "frozen" => Self::Frozen { process: process()?, from: number(1)?, to: number(2)? },
            "found" => Self::Violation { process: process()?, what: rest.split_once(' ')?.1.to_owned() },
            _ => return None,
        })
    }
}

#[test]
fn events_are_read_back_unchanged_once_their_line_is_complete() {
    let temp_history = TempHistory::new();
    let log = Log::open(&temp_history.path()).unwrap();
    let mut tail = Tail::of(&temp_history.path()).unwrap();
    let id = SectionId { of: Thread { process: 70_000, thread: 2 }, number: 3 };
    let events = [
        Event::Requested { id, at: 1, timeout: 2 },
        Event::Began { id, at: u64::MAX },
        Event::Ended { id, at: 3, closure_end: Some(2), outcome: Outcome::LeftOpen },
        Event::Ended { id, at: 3, closure_end: None, outcome: Outcome::NoMajority },
        Event::Killed { process: 4 },
        Event::Frozen { process: 4, from: 5, to: 6 },
        Event::Violation { process: 4, what: "two words / and more".into() },
    ];
    for event in &events {
        log.write(event);
        assert_eq!(tail.read(), std::slice::from_ref(event));
    }
    (&*log.0).write_all(b"killed 1").unwrap();
    assert_eq!(tail.read(), []);
    (&*log.0).write_all(b"2\n").unwrap();
    assert_eq!(tail.read(), [Event::Killed { process: 12 }]);
}
