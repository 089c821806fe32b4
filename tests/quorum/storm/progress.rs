//! Reads the history while the storm is running, to count the outcomes and to detect sections that hang.

use std::{collections::HashMap, path::Path, time::Duration};

use super::history::{Event, Nanos, Outcome, Tail, Thread, now};

/// The storm fails if a section exceeds its timeout by this much, or if no section returns `Ok` for this long. The
/// limit is high because two servers may be down at once, and a restart can take two minutes on a busy machine.
const HANG_LIMIT: Duration = Duration::from_mins(3);

pub struct Progress {
    tail: Tail,
    pub events: Vec<Event>,
    pub ok: usize,
    pub lost: usize,
    last_ok: Nanos,
    /// Maps each thread that is in a section to the thread's latest event and the deadline for its next event.
    busy: HashMap<Thread, (Event, Nanos)>,
}

impl Progress {
    pub fn of(history: &Path) -> Self {
        let tail = Tail::of(history).expect("the history");
        Self { tail, events: Vec::new(), ok: 0, lost: 0, last_ok: now(), busy: HashMap::new() }
    }

    /// Reads the new events from the history.
    ///
    /// Panics if a section hangs, or if no section has returned `Ok` for [`HANG_LIMIT`].
    pub fn poll(&mut self) {
        for event in self.tail.read() {
            self.record(&event);
            self.events.push(event);
        }
        let now = now();
        if let Some((event, _)) = self.busy.values().find(|(_, until)| *until < now) {
            panic!("a section hangs; the last that it did was, {HANG_LIMIT:?} ago: {event}");
        }
        assert!(
            now < self.last_ok + HANG_LIMIT.as_nanos() as Nanos,
            "no section was `Ok` for {HANG_LIMIT:?}: all hang"
        );
    }

    fn record(&mut self, event: &Event) {
        let until = |at| at + HANG_LIMIT.as_nanos() as Nanos;
        match *event {
            Event::Requested { id, at, timeout } => {
                self.busy.insert(id.of, (event.clone(), until(at) + timeout));
            }
            Event::Began { id, at } => {
                self.busy.insert(id.of, (event.clone(), until(at)));
            }
            Event::Ended { id, at, outcome, .. } => {
                self.busy.remove(&id.of);
                match outcome {
                    Outcome::Ok => (self.ok, self.last_ok) = (self.ok + 1, at),
                    Outcome::Lost => self.lost += 1,
                    _ => {}
                }
            }
            Event::Killed { process } => self.busy.retain(|thread, _| thread.process != process),
            Event::Frozen { .. } | Event::Violation { .. } => {}
        }
    }
}
