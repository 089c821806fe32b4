//! The locks and their sessions in rows, the most contended first: for `list` and `top`.

use std::{cmp::Reverse, time::Duration};

use diesel_named_lock::{
    SessionInfo,
    operator::{FamilyHolder, FamilyKind, GroupedLocks, LockFamily, LockState},
};

use crate::output::{one_line, shown};

pub const HEADER: [&str; 7] = ["LOCK", "", "CONN", "USER", "HOST", "FOR", "STATEMENT"];

const HOLDING: [&str; 3] = ["holds", "shares", "exclusive"];

const MAX_STATEMENT_CHARS: usize = 80;

type Row = [String; 7];

pub fn contended_first(seen: &mut GroupedLocks) {
    // Stable, so by name among those with as many waiters.
    seen.locks.sort_by_key(|lock| Reverse(lock.waiters.len()));
    seen.families.sort_by_key(|family| Reverse(waiting(family)));
}

/// How many sessions wait.
pub fn waiting(family: &LockFamily) -> usize {
    family.waiters.len() + usize::from(family.first_in_line.is_some())
}

/// A row for each holder, with those who wait for its lock below.
pub fn rows(seen: &GroupedLocks) -> Vec<Row> {
    let locks = seen.locks.iter().map(|lock| (Reverse(lock.waiters.len()), of_lock(lock)));
    let families = seen.families.iter().map(|family| (Reverse(waiting(family)), of_family(family)));
    let mut all: Vec<_> = locks.chain(families).collect();
    // The rows of a lock begin with its name.
    all.sort();
    let rows = all.into_iter().flat_map(|(_, rows)| rows);
    rows.chain(seen.unassigned_waiters.iter().map(|waiter| row("?", "waits", waiter, None))).collect()
}

/// Shows the two locks of an exclusive `run`, the plain one and the shared one of the same name, as one.
pub fn merged(mut seen: GroupedLocks) -> GroupedLocks {
    seen.families.retain_mut(|family| {
        let Some(exclusive) = family.holders.iter().find(|holder| holder.is_exclusive) else { return true };
        let is_same = |holder: &SessionInfo| holder.connection_id == exclusive.session.connection_id;
        let is_plain =
            |lock: &&mut LockState| lock.name == family.name.as_str() && lock.holder.as_ref().is_some_and(is_same);
        let Some(plain) = seen.locks.iter_mut().find(is_plain) else { return true };
        plain.waiters.append(&mut family.waiters);
        false
    });
    seen
}

pub fn is_of_holder(row: &Row) -> bool {
    HOLDING.contains(&&*row[1])
}

fn of_lock(lock: &LockState) -> Vec<Row> {
    let name = shown(&lock.name);
    let of_holder = match &lock.holder {
        Some(holder) => row(&name, "holds", holder, lock.held_for),
        None => between_two_holders(&name),
    };
    std::iter::once(of_holder).chain(of_waiters(&lock.waiters)).collect()
}

/// Each holder has the name of a lock that it holds, for `break`.
fn of_family(family: &LockFamily) -> Vec<Row> {
    let of_holders = family.holders.iter().map(|holder| match (family.kind, holder.is_exclusive) {
        (_, true) => held(holder, "exclusive", 0),
        (FamilyKind::Shared, false) => held(holder, "shares", holder.numbers.len() - 1),
        _ => held(holder, "holds", holder.numbers.len() - 1),
    });
    let of_first = family.first_in_line.iter().map(|first| held(first, "first", first.numbers.len()));
    let mut rows: Vec<_> = of_holders.chain(of_first).collect();
    if rows.is_empty() {
        rows.push(between_two_holders(&shown(family.name.as_str())));
    }
    rows.extend(of_waiters(&family.waiters));
    rows
}

/// `others`: how many locks it holds besides the one that is named.
fn held(holder: &FamilyHolder, does: &str, others: usize) -> Row {
    let name = shown(holder.lock.as_str());
    let name = if others > 0 { format!("{name} +{others}") } else { name };
    row(&name, does, &holder.session, holder.held_for)
}

fn between_two_holders(name: &str) -> Row {
    [name, "free", "", "", "", "", "between two holders"].map(str::to_owned)
}

fn of_waiters(waiters: &[SessionInfo]) -> impl Iterator<Item = Row> {
    waiters.iter().map(|waiter| row("", "waits", waiter, None))
}

/// `held_for` is empty unless the server reports it. The age of the session's state is no substitute, because each ping
/// resets it.
fn row(lock: &str, does: &str, session: &SessionInfo, held_for: Option<Duration>) -> Row {
    [
        lock.to_owned(),
        does.to_owned(),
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
