//! Summarizes and prints the results of a storm.

use std::{collections::BTreeMap, fmt, time::Duration};

use super::{
    checker::Verdict,
    fault_injector::Fault,
    history::{Outcome, Section},
};

pub struct Report {
    pub server: String,
    pub time: Duration,
    pub faults: BTreeMap<Fault, usize>,
    /// Whether every kind of fault was injected, and at least one section returned `Lost`.
    pub had_all_faults_and_a_loss: bool,
    pub verdict: Verdict,
    /// How long it took, after the last contender had ended, until the lock was free on all nodes.
    pub free_after: Duration,
}

impl Report {
    fn outcomes(&self) -> BTreeMap<Option<Outcome>, usize> {
        let mut counts = BTreeMap::new();
        for section in &self.verdict.sections {
            *counts.entry(section.outcome()).or_default() += 1;
        }
        counts
    }

    pub fn count(&self, outcome: Outcome) -> usize {
        self.outcomes().get(&Some(outcome)).copied().unwrap_or_default()
    }

    /// Counts the sections whose process was killed after their closure had started.
    pub fn killed_in_closure(&self) -> usize {
        let is_unfinished = |section: &&Section| section.began.is_some() && section.ended.is_none();
        self.verdict.sections.iter().filter(is_unfinished).count()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { server, time, faults, verdict, free_after, .. } = self;
        let count = verdict.sections.len();
        let rate = self.count(Outcome::Ok) as f64 / time.as_secs_f64();
        writeln!(f, "storm over three servers, {server}: {count} sections in {time:.1?}, {rate:.1} Ok a second")?;
        for (outcome, count) in self.outcomes() {
            match outcome {
                Some(outcome) => write!(f, "  {outcome:?} {count}")?,
                None => write!(f, "  killed {count} ({} of them in the closure)", self.killed_in_closure())?,
            }
        }
        writeln!(f)?;
        for (fault, count) in faults {
            writeln!(f, "  {count:>6} {fault}")?;
        }
        let Verdict { longest_acquire, longest_beyond_timeout, longest_release, .. } = verdict;
        writeln!(
            f,
            "  longest acquire {longest_acquire:.2?} ({longest_beyond_timeout:.2?} beyond its timeout), \
             longest release {longest_release:.2?}, free on all nodes after {free_after:.2?}"
        )?;
        let lost = verdict.overlaps_if_lost_counts;
        write!(f, "  violations {}; overlaps if `Lost` counted as `Ok` {lost}", verdict.violations.len())
    }
}
