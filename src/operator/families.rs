//! Groups the named locks that belong to the same permits or the same shared lock.

use std::{collections::BTreeMap, fmt, time::Duration};

use super::named_locks::{LockState, NamedLocks};
use crate::{
    name::{
        LockName,
        family::{FamilyKind, Member, parse_lock_name},
    },
    permits::SharedLock,
    value_types::SessionInfo,
};

/// A grouped list of a server's named locks. Each [`Permits`](crate::permits::Permits) or [`SharedLock`] appears as one
/// entry, which combines the named locks that it consists of. [`NamedLocks::grouped`] returns this type.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct GroupedLocks {
    /// The locks that don't belong to permits or a shared lock, in the same order as in [`NamedLocks::locks`].
    pub locks: Vec<LockState>,
    /// The permits and shared locks, sorted by name.
    pub families: Vec<LockFamily>,
    /// The sessions that are waiting for a lock that the server does not identify. A session that is
    /// [first in line](LockFamily::first_in_line) for permits or a shared lock is not included.
    pub unassigned_waiters: Vec<SessionInfo>,
}

/// One set of permits or one shared lock, with its holders and waiters.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockFamily {
    /// The name that was passed to [`Permits::new`](crate::permits::Permits::new) or [`SharedLock::new`], such as
    /// `mail`. MySQL lists the name in lower case.
    pub name: LockName,
    /// Whether this family is a set of permits or a shared lock.
    pub kind: FamilyKind,
    /// The sessions that hold permits or the shared lock, sorted by the lowest of their
    /// [`numbers`](FamilyHolder::numbers).
    pub holders: Vec<FamilyHolder>,
    /// The session at the front of the queue, which is waiting for the sessions in `holders`. This session may already
    /// hold some of the permits that it wants. If it wants a shared lock exclusively, it may already hold part of that
    /// lock.
    pub first_in_line: Option<FamilyHolder>,
    /// The sessions that are waiting behind `first_in_line`, in order of arrival. On MariaDB without the Performance
    /// Schema, these sessions are listed in [`GroupedLocks::unassigned_waiters`] instead.
    pub waiters: Vec<SessionInfo>,
}

/// A session that holds locks of a [`LockFamily`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FamilyHolder {
    /// The session.
    pub session: SessionInfo,
    /// The name of one named lock that the session holds, such as `mail:permit#2`. You can pass this name to
    /// [`break_lock`](fn@crate::operator::break_lock). If the session is first in line or holds all locks of the
    /// family, this field holds the name of the [turnstile](crate::permits::Permits#how-it-works), such as
    /// `mail:permit#wait`.
    pub lock: LockName,
    /// The numbers of the permits, or of the places in a shared lock, that the session holds. Numbers start at 1. For
    /// example, permit 2 of `mail` is the named lock `mail:permit#2`.
    pub numbers: Vec<u32>,
    /// Whether the session holds a shared lock exclusively.
    pub is_exclusive: bool,
    /// The time since the session acquired the most recent of its locks in this family. `None` if the server does not
    /// report that time (see [`LockState::held_for`]).
    pub held_for: Option<Duration>,
}

impl NamedLocks {
    /// Returns a grouped copy of this list. Each [`Permits`](crate::permits::Permits) or [`SharedLock`] appears as one
    /// entry, which combines the named locks that it consists of.
    ///
    /// The ungrouped [`locks`](Self::locks) field has one entry for each permit that is held, and 65 entries for a
    /// shared lock that is held exclusively. Formatting a [`NamedLocks`] with `{}` prints the grouped list.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// use diesel_named_lock::operator::{OperatorError, named_locks};
    ///
    /// # fn show(conn: &mut MysqlConnection) -> Result<(), OperatorError> {
    /// for family in named_locks(conn)?.grouped().families {
    ///     println!("{} `{}`: held by {} sessions", family.kind, family.name, family.holders.len());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # What it does not promise
    ///
    /// * Locks are grouped by their names alone. If another program names a lock `mail:permit#2`, that lock is shown as
    ///   a permit.
    /// * The server does not know the total number of permits, so only the permits that are held are listed.
    #[must_use]
    pub fn grouped(&self) -> GroupedLocks {
        let mut locks = Vec::new();
        let mut members: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for lock in &self.locks {
            match parse_lock_name(&lock.name) {
                Some((name, kind, member)) => members.entry((name, kind)).or_default().push((member, lock)),
                None => locks.push(lock.clone()),
            }
        }
        let families: Vec<_> =
            members.into_iter().map(|((name, kind), members)| build_family(name, kind, members)).collect();
        let is_first_in_line = |waiter: &&SessionInfo| families.iter().any(|family| family.is_first_in_line(waiter));
        let unassigned_waiters =
            self.unassigned_waiters.iter().filter(|waiter| !is_first_in_line(waiter)).cloned().collect();
        GroupedLocks { locks, families, unassigned_waiters }
    }
}

/// Combines the listed locks of one set of permits or one shared lock, and works out each session's role.
fn build_family(name: LockName, kind: FamilyKind, mut members: Vec<(Member, &LockState)>) -> LockFamily {
    // Sorting puts the turnstile before the slots. So if a session holds the turnstile, it becomes `holders[0]`.
    members.sort_by_key(|(member, _)| *member);
    let mut holders: Vec<FamilyHolder> = Vec::new();
    for (member, lock) in &members {
        let Some(session) = &lock.holder else { continue };
        let known = holders.iter().position(|holder| holder.session.connection_id == session.connection_id);
        let index = known.unwrap_or(holders.len());
        if known.is_none() {
            let (session, lock_name) = (session.clone(), member.name_in(&kind.family(&name)));
            let (numbers, held_for) = (Vec::new(), lock.held_for);
            holders.push(FamilyHolder { session, lock: lock_name, numbers, is_exclusive: false, held_for });
        }
        let holder = &mut holders[index];
        holder.numbers.extend(member.number());
        holder.held_for = holder.held_for.min(lock.held_for);
    }
    let turnstile_is_held = matches!(members.first(), Some((Member::Turnstile, LockState { holder: Some(_), .. })));
    let is_exclusive =
        turnstile_is_held && kind == FamilyKind::Shared && holders[0].numbers.len() == SharedLock::MAX_SHARED as usize;
    let first_in_line = (turnstile_is_held && !is_exclusive).then(|| holders.remove(0));
    if is_exclusive {
        holders[0].is_exclusive = true;
    }
    let mut family = LockFamily { name, kind, holders, first_in_line, waiters: Vec::new() };
    let waiters = members.iter().flat_map(|(_, lock)| &lock.waiters);
    family.waiters = waiters.filter(|waiter| !family.is_first_in_line(waiter)).cloned().collect();
    family
}

impl LockFamily {
    fn is_first_in_line(&self, session: &SessionInfo) -> bool {
        self.first_in_line.as_ref().is_some_and(|first| first.session.connection_id == session.connection_id)
    }
}

impl fmt::Display for GroupedLocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let locks = self.locks.iter().map(ToString::to_string);
        let families = self.families.iter().map(ToString::to_string);
        let waiters =
            self.unassigned_waiters.iter().map(|waiter| format!("an unknown named lock: awaited by {waiter}"));
        let lines: Vec<_> = locks.chain(families).chain(waiters).collect();
        match lines.as_slice() {
            [] => f.write_str("no named lock is held"),
            lines => f.write_str(&lines.join("\n")),
        }
    }
}

impl fmt::Display for LockFamily {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} `{}`:", self.kind, self.name.escaped())?;
        for holder in &self.holders {
            match holder.is_exclusive {
                true => write!(f, "\n  held exclusively by {}", holder.session)?,
                false => write!(f, "\n  {} held by {}", format_numbers(&holder.numbers), holder.session)?,
            }
            if let Some(time) = holder.held_for {
                write!(f, ", for {}s", time.as_secs())?;
            }
        }
        if let Some(first) = &self.first_in_line {
            write!(f, "\n  first in line: {}", first.session)?;
            if !first.numbers.is_empty() {
                write!(f, ", holds {}", format_numbers(&first.numbers))?;
            }
        }
        self.waiters.iter().try_for_each(|waiter| write!(f, "\n  awaited by {waiter}"))
    }
}

/// Formats slot numbers like `#1, #2`.
fn format_numbers(numbers: &[u32]) -> String {
    numbers.iter().map(|number| format!("#{number}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(id: u64) -> SessionInfo {
        SessionInfo::new(id.into())
    }

    fn lock(name: &str, holder: impl Into<Option<u64>>, waiters: &[u64]) -> LockState {
        let (holder, waiters) = (holder.into().map(session), waiters.iter().copied().map(session).collect());
        LockState { name: name.to_owned(), holder, held_for: None, waiters }
    }

    fn listing(locks: Vec<LockState>) -> NamedLocks {
        NamedLocks { locks, unassigned_waiters: Vec::new() }
    }

    fn grouped_text(locks: Vec<LockState>) -> String {
        listing(locks).grouped().to_string()
    }

    #[test]
    fn permits_are_grouped_by_session_in_the_order_of_their_numbers() {
        let locks = vec![
            lock("mail", 9, &[]),
            lock("mail:permit#10", 2, &[]),
            lock("mail:permit#2", 3, &[]),
            lock("mail:permit#3", 2, &[]),
            lock("mail:permit#x", 8, &[]),
        ];
        let expected = [
            "`mail`: held by connection 9",
            "`mail:permit#x`: held by connection 8",
            "permits `mail`:",
            "  #2 held by connection 3",
            "  #3, #10 held by connection 2",
        ];
        assert_eq!(grouped_text(locks), expected.join("\n"));
    }

    #[test]
    fn the_first_in_line_is_not_a_holder_even_if_it_has_some_permits() {
        let locks = vec![
            lock("mail:permit#1", 1, &[]),
            lock("mail:permit#2", 3, &[]),
            lock("mail:permit#wait", 3, &[4, 5]),
            lock("index:shared#1", 1, &[6]),
            lock("index:shared#wait", 6, &[7]),
            lock("empty:shared#wait", None, &[8]),
        ];
        let expected = [
            "shared lock `empty`:",
            "  awaited by connection 8",
            "shared lock `index`:",
            "  #1 held by connection 1",
            "  first in line: connection 6",
            "  awaited by connection 7",
            "permits `mail`:",
            "  #1 held by connection 1",
            "  first in line: connection 3, holds #2",
            "  awaited by connection 4",
            "  awaited by connection 5",
        ];
        assert_eq!(grouped_text(locks), expected.join("\n"));
    }

    #[test]
    fn a_session_is_an_exclusive_holder_only_with_all_65_locks() {
        let names = || (1..=64).map(|slot| slot.to_string()).chain(["wait".to_owned()]);
        let held = |count: usize| {
            let held = names().skip(65 - count).map(|member| format!("index:shared#{member}"));
            held.map(|name| lock(&name, 5, &[])).collect()
        };
        assert_eq!(grouped_text(held(65)), "shared lock `index`:\n  held exclusively by connection 5");
        let family = &listing(held(65)).grouped().families[0];
        assert_eq!((family.holders.len(), family.holders[0].lock.as_str()), (1, "index:shared#wait"));
        let family = &listing(held(64)).grouped().families[0];
        assert_eq!(
            (family.holders.len(), family.first_in_line.as_ref().map(|first| first.is_exclusive)),
            (0, Some(false))
        );
    }

    #[test]
    fn the_first_in_line_is_removed_from_the_unassigned_waiters() {
        let unassigned_waiters = vec![session(3), session(4)];
        let listing = NamedLocks { locks: vec![lock("mail:permit#wait", 3, &[])], unassigned_waiters };
        assert_eq!(listing.grouped().unassigned_waiters, [session(4)]);
        assert_eq!(listing.to_string(), listing.grouped().to_string());
    }

    #[test]
    fn permits_have_been_held_since_the_last_of_them_was_acquired() {
        let since = |seconds| Some(Duration::from_secs(seconds));
        let held = |name, held_for| LockState { held_for, ..lock(name, 1, &[]) };
        let both = [("mail:permit#1", since(7)), ("mail:permit#2", since(5))].map(|(name, time)| held(name, time));
        assert_eq!(grouped_text(both.to_vec()), "permits `mail`:\n  #1, #2 held by connection 1, for 5s");
    }
}
