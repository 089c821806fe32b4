//! Builds the table rows that `list` and `top` show: one row for each holder or waiter, with the most contended locks
//! first. The cells are not escaped yet.
//!
//! A [`LockFamily`] groups the server locks that make up one set of permits or one shared lock.

use std::{cmp::Reverse, time::Duration};

use diesel_named_lock::{
    SessionInfo,
    cli_support::excerpt,
    operator::{FamilyHolder, FamilyKind, GroupedLocks, LockFamily, LockState},
};

pub const HEADER: [&str; 7] = ["LOCK", "", "CONN", "USER", "HOST", "FOR", "STATEMENT"];

/// The values of the second column that mark a session as a holder.
const HOLDER_ROLES: [&str; 3] = ["holds", "shares", "exclusive"];

const MAX_STATEMENT_CHARS: usize = 80;

type Row = [String; 7];

pub fn sort_by_contention(listing: &mut GroupedLocks) {
    // The sort is stable, so locks with the same number of waiters stay sorted by name.
    listing.locks.sort_by_key(|lock| Reverse(lock.waiters.len()));
    listing.families.sort_by_key(|family| Reverse(waiter_count(family)));
}

/// Returns the number of waiting sessions, including the session that is first in line.
pub fn waiter_count(family: &LockFamily) -> usize {
    family.waiters.len() + usize::from(family.first_in_line.is_some())
}

/// Returns the rows of all locks. Each lock has a row for each holder, followed by a row for each waiter.
pub fn rows(listing: &GroupedLocks) -> Vec<Row> {
    let locks = listing.locks.iter().map(|lock| (Reverse(lock.waiters.len()), plain_lock_rows(lock)));
    let families = listing.families.iter().map(|family| (Reverse(waiter_count(family)), family_rows(family)));
    let mut all: Vec<_> = locks.chain(families).collect();
    // Sort by the number of waiters, and then by the lock's name, which is in the first cell of its first row.
    all.sort();
    let rows = all.into_iter().flat_map(|(_, rows)| rows);
    rows.chain(listing.unassigned_waiters.iter().map(|waiter| row("?", "waits", waiter, None))).collect()
}

/// Merges the two locks of an exclusive `named-lock run` into one entry. Such a run holds both a plain lock and the
/// shared lock of the same name. The plain lock's entry is kept, and takes over the waiters of the shared lock.
pub fn merge_exclusive_runs(mut listing: GroupedLocks) -> GroupedLocks {
    listing.families.retain_mut(|family| {
        let Some(exclusive) = family.holders.iter().find(|holder| holder.is_exclusive) else { return true };
        let is_same = |holder: &SessionInfo| holder.connection_id == exclusive.session.connection_id;
        let is_plain =
            |lock: &&mut LockState| lock.name == family.name.as_str() && lock.holder.as_ref().is_some_and(is_same);
        let Some(plain) = listing.locks.iter_mut().find(is_plain) else { return true };
        plain.waiters.append(&mut family.waiters);
        false
    });
    listing
}

pub fn is_holder_row(row: &Row) -> bool {
    HOLDER_ROLES.contains(&&*row[1])
}

fn plain_lock_rows(lock: &LockState) -> Vec<Row> {
    let holder_row = match &lock.holder {
        Some(holder) => row(&lock.name, "holds", holder, lock.held_for),
        None => free_row(&lock.name),
    };
    std::iter::once(holder_row).chain(waiter_rows(&lock.waiters)).collect()
}

/// Returns the rows for a set of permits or a shared lock. Each holder's row names one server lock that the session
/// holds, so that the user can pass that name to `break`.
fn family_rows(family: &LockFamily) -> Vec<Row> {
    let holder_rows = family.holders.iter().map(|holder| match (family.kind, holder.is_exclusive) {
        (_, true) => family_holder_row(holder, "exclusive", 0),
        (FamilyKind::Shared, false) => family_holder_row(holder, "shares", holder.numbers.len() - 1),
        _ => family_holder_row(holder, "holds", holder.numbers.len() - 1),
    });
    let first_in_line_row =
        family.first_in_line.iter().map(|first| family_holder_row(first, "first", first.numbers.len()));
    let mut rows: Vec<_> = holder_rows.chain(first_in_line_row).collect();
    if rows.is_empty() {
        rows.push(free_row(family.name.as_str()));
    }
    rows.extend(waiter_rows(&family.waiters));
    rows
}

/// Returns the row of a session that holds part of a lock family. `other_locks` is the number of locks that the session
/// holds in addition to `holder.lock`, and is shown as `+N`.
fn family_holder_row(holder: &FamilyHolder, role: &str, other_locks: usize) -> Row {
    let name = holder.lock.to_string();
    let name = if other_locks > 0 { format!("{name} +{other_locks}") } else { name };
    row(&name, role, &holder.session, holder.held_for)
}

fn free_row(name: &str) -> Row {
    [name, "free", "", "", "", "", "between two holders"].map(str::to_owned)
}

fn waiter_rows(waiters: &[SessionInfo]) -> impl Iterator<Item = Row> {
    waiters.iter().map(|waiter| row("", "waits", waiter, None))
}

/// Returns the row of one session. The column FOR stays empty unless the server reports `held_for`. We can't use the
/// age of the session's state instead, because each ping resets that age.
fn row(lock: &str, role: &str, session: &SessionInfo, held_for: Option<Duration>) -> Row {
    [
        lock.to_owned(),
        role.to_owned(),
        session.connection_id.to_string(),
        session.user.clone().unwrap_or_default(),
        session.host.clone().unwrap_or_default(),
        held_for.map(|time| format!("{}s", time.as_secs())).unwrap_or_default(),
        activity(session),
    ]
}

/// Returns the text of the column STATEMENT: the session's current statement, or "idle". If the session has been in
/// that state for two seconds or longer, the text also shows the duration.
fn activity(session: &SessionInfo) -> String {
    let compact = |sql: &str| sql.split_whitespace().collect::<Vec<_>>().join(" ");
    let text = match session.statement.as_deref().map(compact) {
        None => "idle".to_owned(),
        // Abbreviate the library's acquire statements, which are long and contain placeholders instead of lock names.
        // Omit the statement's age, because the library sends the statement repeatedly during one wait.
        Some(sql) if sql.contains("GET_LOCK(") && sql.contains("CONNECTION_ID()") => {
            return "GET_LOCK(…)".to_owned();
        }
        Some(sql) => excerpt(&sql, MAX_STATEMENT_CHARS),
    };
    match session.state_for.map(|time| time.as_secs()) {
        Some(seconds @ 2..) => format!("{text} ({seconds}s)"),
        _ => text,
    }
}
