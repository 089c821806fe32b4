//! Checks the history of a storm for overlapping sections, missed time limits and impossible outcomes.

use std::{array, collections::HashMap, fmt, time::Duration};

use super::history::{Event, Nanos, Outcome, Section, SectionId, sections};

/// The time limits for acquiring and releasing the lock.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// How long after its timeout a section may take to acquire the lock or to fail.
    pub acquire: Duration,
    /// How long the release may take, measured from the end of the closure.
    pub release: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// Two sections ran at the same time, although the outcome of each one guarantees exclusive access.
    Overlap {
        first: Section,
        second: Section,
    },
    LateAcquire(SectionId, Duration),
    LateRelease(SectionId, Duration),
    /// The section has an outcome that a storm should never produce, or the outcome is inconsistent with whether the
    /// closure ran.
    Impossible(Section),
    Reported(String),
}

/// Finds each section that began before an earlier section had finished, and pairs it with the earlier section that
/// finished last. Considers only the sections whose outcome satisfies `is_exclusive`, and therefore ignores unfinished
/// sections.
pub fn overlaps(sections: &[Section], is_exclusive: impl Fn(Outcome) -> bool) -> Vec<(Section, Section)> {
    let interval = |section: &Section| {
        let counts = section.outcome().is_some_and(&is_exclusive);
        counts.then_some((section.began?, section.closure_end?, *section))
    };
    let mut intervals: Vec<(Nanos, Nanos, Section)> = sections.iter().filter_map(interval).collect();
    intervals.sort_unstable_by_key(|(began, closure_end, _)| (*began, *closure_end));
    let mut longest: Option<(Nanos, Section)> = None;
    let mut found = Vec::new();
    for (began, closure_end, section) in intervals {
        match longest {
            Some((until, earlier)) if began < until => found.push((earlier, section)),
            _ => {}
        }
        if longest.is_none_or(|(until, _)| closure_end > until) {
            longest = Some((closure_end, section));
        }
    }
    found
}

/// Counts the overlaps as if `Lost` sections had also returned `Ok`. A quorum that only required a majority at the
/// start of a section would have allowed that many violations.
pub fn overlaps_if_lost_counts(sections: &[Section]) -> usize {
    overlaps(sections, |outcome| outcome.is_exclusive() || outcome == Outcome::Lost).len()
}

pub struct Verdict {
    pub sections: Vec<Section>,
    pub violations: Vec<Violation>,
    pub overlaps_if_lost_counts: usize,
    pub longest_acquire: Duration,
    pub longest_beyond_timeout: Duration,
    pub longest_release: Duration,
}

pub fn check(events: &[Event], bounds: Bounds) -> Verdict {
    let (sections, frozen) = (sections(events), FrozenPeriods::of(events));
    let found = overlaps(&sections, Outcome::is_exclusive).into_iter();
    let mut violations: Vec<_> = found.map(|(first, second)| Violation::Overlap { first, second }).collect();
    violations.extend(events.iter().filter_map(|event| match event {
        Event::Violation { process, what } => Some(Violation::Reported(format!("process {process}: {what}"))),
        _ => None,
    }));
    violations.extend(sections.iter().filter(|section| !is_possible(section)).copied().map(Violation::Impossible));
    let mut longest = [Duration::ZERO; 3];
    for section in &sections {
        let times @ [acquire, beyond, release] = frozen.times(section);
        if beyond > bounds.acquire {
            violations.push(Violation::LateAcquire(section.id, acquire));
        }
        if release > bounds.release {
            violations.push(Violation::LateRelease(section.id, release));
        }
        longest = array::from_fn(|which| longest[which].max(times[which]));
    }
    let [longest_acquire, longest_beyond_timeout, longest_release] = longest;
    let overlaps_if_lost_counts = overlaps_if_lost_counts(&sections);
    Verdict { sections, violations, overlaps_if_lost_counts, longest_acquire, longest_beyond_timeout, longest_release }
}

fn is_possible(section: &Section) -> bool {
    let has_run = section.began.is_some() && section.closure_end.is_some();
    match section.outcome() {
        None => true,
        Some(Outcome::Impossible) => false,
        Some(Outcome::Busy | Outcome::Timeout | Outcome::NoMajority) => section.began.is_none(),
        Some(_) => has_run && section.began <= section.closure_end,
    }
}

/// The periods during which each process was suspended. These periods don't count towards the time limits.
struct FrozenPeriods(HashMap<u32, Vec<(Nanos, Nanos)>>);

impl FrozenPeriods {
    fn of(events: &[Event]) -> Self {
        let mut all: HashMap<u32, Vec<(Nanos, Nanos)>> = HashMap::new();
        for event in events {
            if let Event::Frozen { process, from, to } = *event {
                all.entry(process).or_default().push((from, to));
            }
        }
        Self(all)
    }

    /// Returns how long the section took to acquire the lock, by how much that time exceeded the timeout, and how long
    /// the release took. A step that never finished counts as zero.
    fn times(&self, section: &Section) -> [Duration; 3] {
        let ended = section.ended.map(|(at, _)| at);
        let acquired = section.began.or(ended);
        let acquire = acquired.map_or(0, |at| self.running_time(section, section.requested, at));
        let release =
            section.closure_end.zip(ended).map_or(0, |(closure_end, at)| self.running_time(section, closure_end, at));
        [acquire, acquire.saturating_sub(section.timeout), release].map(Duration::from_nanos)
    }

    fn running_time(&self, section: &Section, from: Nanos, to: Nanos) -> Nanos {
        let stops = self.0.get(&section.id.of.process).into_iter().flatten();
        let stopped = |(stop, resume): &(Nanos, Nanos)| (*resume).min(to).saturating_sub((*stop).max(from));
        to.saturating_sub(from).saturating_sub(stops.map(stopped).sum())
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Overlap { first, second } => write!(f, "two at once:\n    {first:?}\n    {second:?}"),
            Self::LateAcquire(id, time) => write!(f, "section {id} had neither the lock nor an error for {time:?}"),
            Self::LateRelease(id, time) => write!(f, "section {id} was released only after {time:?}"),
            Self::Impossible(section) => write!(f, "no section ends like this: {section:?}"),
            Self::Reported(what) => f.write_str(what),
        }
    }
}
