//! Finds violations in the history of a run.
//!
//! A session runs its statements one at a time, and the server frees the session's locks only after its last statement.
//! A section writes on the session that acquired its lock. So all of the section's writes happened under that lock,
//! even if the session was killed later. Two sections therefore must not overlap, whatever results they returned.
//! Leaders are the exception, because they write on a second session. Two leaders may overlap unless both were told
//! that they held the lock to the end.
//!
//! To cover permits and shared locks, each lock has a *capacity* and each section has a *weight*. The capacity is the
//! lock's number of permits, or 1 for an ordinary lock. A shared lock has the capacity `SharedLock::MAX_SHARED`. A
//! section with permits weighs as many permits as it holds. An exclusive section weighs the whole capacity, and any
//! other section weighs 1. The total weight of concurrent sections must not exceed the capacity.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use crate::{
    healthy_sessions,
    history::{Event, History, Outcome, Report, Write},
    subject::capacity,
    tables::LEADER,
    violation::{Kind, Violation},
};

/// A wait that exceeds its timeout by more than this is a `NeverWoken` violation. The margin allows for a busy machine
/// and for a server that is paused periodically.
const MAX_OVERRUN: Duration = Duration::from_mins(1);

/// The longest acceptable wait for a section without a timeout. No wait should take this long, because all sections are
/// short.
const MAX_UNLIMITED_WAIT: Duration = Duration::from_mins(2);

pub fn check(history: &History) -> Vec<Violation> {
    let reports: HashMap<u64, &Report> = history.reports.iter().map(|report| (report.section.0, report)).collect();
    let mut violations = history.runtime_violations.clone();
    violations.extend(overlaps(&history.events, &reports));
    violations.extend(lost_updates(history));
    violations.extend(missing_updates(history));
    violations.extend(history.reports.iter().filter_map(|report| check_report(report, history)));
    violations.extend(dead_connections(history));
    violations.extend(healthy_sessions::find_killed(history));
    violations
}

/// The first and the last event that one section wrote under one lock.
struct Span<'h> {
    first: &'h Event,
    last: &'h Event,
}

fn spans_by_lock(events: &[Event]) -> BTreeMap<&str, Vec<Span<'_>>> {
    let mut indexes = HashMap::new();
    let mut spans: BTreeMap<&str, Vec<Span<'_>>> = BTreeMap::new();
    for event in events {
        let spans = spans.entry(&event.name).or_default();
        let index = *indexes.entry((&event.name, event.section)).or_insert_with(|| {
            spans.push(Span { first: event, last: event });
            spans.len() - 1
        });
        spans[index].last = event;
    }
    spans
}

fn overlaps(events: &[Event], reports: &HashMap<u64, &Report>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (name, spans) in spans_by_lock(events) {
        let mut running: Vec<&Span<'_>> = Vec::new();
        let is_alone = |span: &&Span<'_>| reports.get(&span.first.section).is_some_and(|report| report.alone);
        for span in spans.iter().filter(|span| name != LEADER || is_alone(span)) {
            running.retain(|other| other.last.id > span.first.id);
            running.push(span);
            if weight(&running) > capacity(name) {
                violations.push(overlap(name, &running, reports));
            }
        }
    }
    violations
}

/// Returns the total weight of concurrent sections. Sections on the same session are nested and share their locks, so
/// only the heaviest one of each session counts.
fn weight(spans: &[&Span<'_>]) -> u32 {
    let mut sessions: HashMap<u64, u32> = HashMap::new();
    for Span { first, .. } in spans {
        let weight = sessions.entry(first.connection).or_default();
        *weight = first.weight.max(*weight);
    }
    sessions.into_values().sum()
}

fn overlap(name: &str, spans: &[&Span<'_>], reports: &HashMap<u64, &Report>) -> Violation {
    let report = |span: &&&Span<'_>| reports.get(&span.first.section).filter(|report| report.alone);
    let alone: Vec<_> = spans.iter().filter(|span| report(span).is_some()).copied().collect();
    let is_false_ok = !alone.is_empty() && weight(&alone) <= capacity(name);
    let kind = if is_false_ok { Kind::FalseOk } else { Kind::Overlap };
    let what = format!(
        "{} sections over `{name}` at once, too many by {}; {} of them told that there were none",
        spans.len(),
        weight(spans) - capacity(name),
        alone.len()
    );
    let mut rows: Vec<_> = spans.iter().flat_map(|span| [span.first, span.last]).collect();
    rows.sort_by_key(|event| event.id);
    rows.dedup_by_key(|event| event.id);
    let violation = rows.into_iter().fold(Violation::new(kind, what), Violation::with);
    spans.iter().filter_map(|span| reports.get(&span.first.section)).fold(violation, Violation::with)
}

/// Checks that each write increased its counter by exactly one, and that each counter's final value equals its number
/// of writes.
fn lost_updates(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for counter in &history.counters {
        let writes = || history.writes.iter().filter(|write| write.name == counter.name);
        for (before, write) in writes().zip(writes().skip(1)) {
            if write.value != write.found + 1 {
                violations.push(overwritten(before, write, history));
            }
        }
        let count = writes().count() as i64;
        if counter.value != count {
            let what = format!("counter `{}` is {}, after {count} updates", counter.name, counter.value);
            violations.push(Violation::new(Kind::LostUpdate, what));
        }
    }
    violations
}

fn overwritten(before: &Write, write: &Write, history: &History) -> Violation {
    let what = format!("counter `{}` was {}, and {} was written", write.name, write.found, write.value);
    let violation = Violation::new(Kind::LostUpdate, what).with(before).with(write);
    let of_both = |event: &&Event| event.section == before.section || event.section == write.section;
    let of_this = |event: &&Event| event.name == write.name;
    history.events.iter().filter(of_both).filter(of_this).fold(violation, Violation::with)
}

/// Finds sections that returned `Ok` although their updates are missing.
fn missing_updates(history: &History) -> Vec<Violation> {
    let mut written: HashMap<u64, usize> = HashMap::new();
    history.writes.iter().for_each(|write| *written.entry(write.section).or_default() += 1);
    let count = |section: u64| written.get(&section).copied().unwrap_or(0);
    // A rollback of the outer section's transaction also removes the inner section's updates. That is not a violation
    // by the inner section. The outer section is checked separately, and its id is one less than the inner section's.
    let is_rolled_back =
        |report: &Report| report.nested_in_same_lock && count(report.section.0) + count(report.section.0 - 1) == 0;
    let missing = |report: &&Report| {
        report.outcome == Outcome::Ok && count(report.section.0) != report.updates && !is_rolled_back(report)
    };
    let what = "a section was `Ok`, and its updates are not there";
    history.reports.iter().filter(missing).map(|report| Violation::new(Kind::LostUpdate, what).with(report)).collect()
}

/// Returns a violation if the section waited too long, or if neither the workload nor a fault explains its outcome.
fn check_report(report: &Report, history: &History) -> Option<Violation> {
    let Report { connection, timeout, waited, outcome, nested_in_same_lock, .. } = *report;
    let had_no_fault = connection.is_some_and(|id| !history.interrupted.contains(&id));
    let alive = connection.is_some_and(|id| {
        !history.killed_by_injector.contains(&id) && !healthy_sessions::was_killed_at_grant(history, id)
    });
    let (kind, what) = match outcome {
        _ if waited > timeout.map_or(MAX_UNLIMITED_WAIT, |timeout| timeout + MAX_OVERRUN) => {
            (Kind::NeverWoken, "it waited too long")
        }
        Outcome::Timeout if timeout.is_none_or(|timeout| waited < timeout) => (Kind::TooEarly, "it gave up early"),
        Outcome::AlreadyHeld if !nested_in_same_lock => (Kind::Leak, "its session held the lock before"),
        Outcome::Swapped | Outcome::Refused => (Kind::Impossible, "nothing here can lead to this"),
        Outcome::WorkBroke | Outcome::Lost | Outcome::Interrupted | Outcome::Broken if had_no_fault => {
            (Kind::Unprovoked, "nobody has harmed its session")
        }
        Outcome::Lost | Outcome::Broken if alive => {
            (Kind::Unprovoked, "nothing but `KILL QUERY` has interrupted its session")
        }
        _ => return None,
    };
    Some(Violation::new(kind, what).with(report))
}

/// Returns a violation if the number of interrupted sections exceeds the number of `KILL` statements. One `KILL`
/// interrupts at most one section, so an excess means that a pool keeps handing out a dead connection that was not
/// marked as broken.
fn dead_connections(history: &History) -> Option<Violation> {
    let is_interrupted = |report: &&Report| report.outcome == Outcome::Interrupted;
    let interrupted = history.reports.iter().filter(is_interrupted).count();
    let what = format!("{interrupted} sections were interrupted, by no more than {} `KILL`", history.kills);
    let last = history.reports.iter().rfind(is_interrupted)?;
    (interrupted > history.kills).then(|| Violation::new(Kind::Unprovoked, what).with(last))
}
