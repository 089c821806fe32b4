//! Checks that `KILL QUERY` alone doesn't cause a healthy session to be killed or closed. The one exception is an
//! acquire that is interrupted just as the lock is granted.

use std::collections::{HashMap, HashSet};

use crate::{
    history::{Gone, History, Outcome, Report, SelfKill},
    violation::{Kind, Violation},
};

/// The number of a session's most recent sections that are printed with a violation.
const SHOWN: usize = 3;

/// Returns a violation for each healthy session that killed itself or was closed by its pool. A session is healthy if
/// it had no fault other than `KILL QUERY`. A session is exempt if it ended because of a panic, a dropped future or an
/// interrupted grant.
pub fn find_killed(history: &History) -> Vec<Violation> {
    let reports = reports_by_connection(history);
    let violation_for = |connection: u64, what: String| {
        let reports = reports.get(&connection).map_or(&[][..], Vec::as_slice);
        let last = &reports[reports.len().saturating_sub(SHOWN)..];
        last.iter().fold(Violation::new(Kind::HealthyKilled, what), Violation::with)
    };
    let interrupted = |connection: &u64| {
        if history.interrupted.contains(connection) { "nothing but `KILL QUERY`" } else { "nothing" }
    };
    let killed: HashSet<u64> = history.killed.iter().map(|killed| killed.connection).collect();
    // A `NamedLockPool` kills the session after a panic, because the closure may have left the session in any state.
    let panicked = history.reports.iter().filter(|report| report.via_lock_pool && report.outcome == Outcome::Panicked);
    let panicked: HashSet<u64> = panicked.filter_map(|report| report.connection).collect();
    // The worker process may be killed before it can report a panic, so sessions with an unreported section are
    // excused too.
    let reported: HashSet<u64> = history.reports.iter().map(|report| report.section.0).collect();
    let unreported = history.events.iter().filter(|event| !reported.contains(&event.section));
    let excused: HashSet<u64> = unreported.map(|event| event.connection).chain(panicked.iter().copied()).collect();
    let is_needless = |killed: &&SelfKill| !killed.at_grant && !excused.contains(&killed.connection);
    let self_killed = healthy_self_kills(history).filter(is_needless).map(|SelfKill { connection, last, .. }| {
        let what = format!(
            "connection {connection} was killed from within, and {} had interrupted it",
            interrupted(connection)
        );
        last.iter().fold(violation_for(*connection, what), Violation::with)
    });
    let given_up: HashSet<u64> = history.given_up.iter().map(|given_up| given_up.connection).collect();
    let accounted_for = [&history.killed_by_injector, &killed, &given_up, &panicked];
    let is_accounted_for = |id: &u64| accounted_for.iter().any(|known| known.contains(id));
    let is_closed = |gone: &&Gone| !is_accounted_for(&gone.connection);
    let closed = history.gone.iter().filter(is_closed).map(|Gone { connection, process, life }| {
        let interrupted = interrupted(connection);
        let what = format!(
            "connection {connection} of process {process} (life {life}) is gone, and {interrupted} had interrupted it"
        );
        let closed = history.closed.iter().filter(|closed| closed.connection == *connection);
        closed.flat_map(|closed| &closed.last).fold(violation_for(*connection, what), Violation::with)
    });
    self_killed.chain(closed).collect()
}

/// Counts the healthy sessions that killed themselves because an acquire was interrupted just as the lock was granted.
/// The checker allows these kills.
pub fn killed_at_grant(history: &History) -> usize {
    healthy_self_kills(history).filter(|killed| killed.at_grant).count()
}

/// Returns whether the session killed itself after an acquire was interrupted just as the lock was granted. An outer
/// section on that session may then have lost its lock.
pub fn was_killed_at_grant(history: &History, connection: u64) -> bool {
    history.killed.iter().any(|killed| killed.connection == connection && killed.at_grant)
}

fn healthy_self_kills(history: &History) -> impl Iterator<Item = &SelfKill> {
    history.killed.iter().filter(|killed| !history.killed_by_injector.contains(&killed.connection))
}

fn reports_by_connection(history: &History) -> HashMap<u64, Vec<&Report>> {
    let mut reports: HashMap<u64, Vec<&Report>> = HashMap::new();
    for report in &history.reports {
        report.connection.into_iter().for_each(|connection| reports.entry(connection).or_default().push(report));
    }
    reports
}
