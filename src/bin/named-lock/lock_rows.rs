//! The locks and their sessions in rows, the most contended first: for `list` and `top`.

use std::{cmp::Reverse, time::Duration};

use diesel_named_lock::{
    SessionInfo,
    operator::{FamilyHolder, FamilyKind, GroupedLocks, LockFamily, LockState},
};

use crate::output::{escape_control_chars, one_line};

pub const HEADER: [&str; 7] = ["LOCK", "", "CONN", "USER", "HOST", "FOR", "STATEMENT"];

const HOLDER_ROLES: [&str; 3] = ["holds", "shares", "exclusive"];

const MAX_STATEMENT_CHARS: usize = 80;

type Row = [String; 7];

pub fn sort_by_contention(listing: &mut GroupedLocks) {
    // Stable, so by name among those with as many waiters.
    listing.locks.sort_by_key(|lock| Reverse(lock.waiters.len()));
    listing.families.sort_by_key(|family| Reverse(waiter_count(family)));
}

/// How many sessions wait.
pub fn waiter_count(family: &LockFamily) -> usize {
    family.waiters.len() + usize::from(family.first_in_line.is_some())
}

/// A row for each holder, with those who wait for its lock below.
pub fn rows(listing: &GroupedLocks) -> Vec<Row> {
    let locks = listing.locks.iter().map(|lock| (Reverse(lock.waiters.len()), plain_lock_rows(lock)));
    let families = listing.families.iter().map(|family| (Reverse(waiter_count(family)), family_rows(family)));
    let mut all: Vec<_> = locks.chain(families).collect();
    // The rows of a lock begin with its name.
    all.sort();
    let rows = all.into_iter().flat_map(|(_, rows)| rows);
    rows.chain(listing.unassigned_waiters.iter().map(|waiter| row("?", "waits", waiter, None))).collect()
}

/// Shows the two locks of an exclusive `run`, the plain one and the shared one of the same name, as one.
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
    let name = escape_control_chars(&lock.name);
    let holder_row = match &lock.holder {
        Some(holder) => row(&name, "holds", holder, lock.held_for),
        None => free_row(&name),
    };
    std::iter::once(holder_row).chain(waiter_rows(&lock.waiters)).collect()
}

/// Each holder has the name of a lock that it holds, for `break`.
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
        rows.push(free_row(&escape_control_chars(family.name.as_str())));
    }
    rows.extend(waiter_rows(&family.waiters));
    rows
}

/// `other_locks`: how many locks it holds besides the one that is named.
fn family_holder_row(holder: &FamilyHolder, role: &str, other_locks: usize) -> Row {
    let name = escape_control_chars(holder.lock.as_str());
    let name = if other_locks > 0 { format!("{name} +{other_locks}") } else { name };
    row(&name, role, &holder.session, holder.held_for)
}

fn free_row(name: &str) -> Row {
    [name, "free", "", "", "", "", "between two holders"].map(str::to_owned)
}

fn waiter_rows(waiters: &[SessionInfo]) -> impl Iterator<Item = Row> {
    waiters.iter().map(|waiter| row("", "waits", waiter, None))
}

/// `held_for` is empty unless the server reports it. The age of the session's state is no substitute, because each ping
/// resets it.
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

fn activity(session: &SessionInfo) -> String {
    let text = match session.statement.as_deref().map(one_line) {
        None => "idle".to_owned(),
        // The library's statements are long, and have placeholders where the names would be. It also renews them during
        // one wait, so their age says nothing.
        Some(sql) if sql.contains("GET_LOCK(") && sql.contains("CONNECTION_ID()") => {
            return "GET_LOCK(…)".to_owned();
        }
        Some(sql) => match sql.char_indices().nth(MAX_STATEMENT_CHARS) {
            Some((end, _)) => format!("{}…", &sql[..end]),
            None => sql,
        },
    };
    match session.state_for.map(|time| time.as_secs()) {
        Some(seconds @ 2..) => format!("{text} ({seconds}s)"),
        _ => text,
    }
}
