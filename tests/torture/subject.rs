//! Describes what a section acquires: named locks, permits, or a `SharedLock` in shared or exclusive mode.

use std::{iter, sync::LazyLock};

use diesel_named_lock::{
    NamedLock, NamedLockError,
    permits::{Permits, SharedLock},
};

use crate::tables::NAMES;

/// The name and the number of permits of each semaphore. The numbers are small so that sections have to wait.
pub const PERMITS: [(&str, u32); 2] = [("torture:two", 2), ("torture:three", 3)];

pub const SHARED: &str = "torture:shared";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// The section acquires all of these locks, which are taken from [`NAMES`] and are not sorted.
    Locks(Vec<&'static str>),
    /// The section acquires `wanted` permits from one of the semaphores in [`PERMITS`].
    Permits {
        name: &'static str,
        wanted: u32,
    },
    Shared,
    Exclusive,
}

/// The part of a lock's [`capacity`] that one section holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    pub name: &'static str,
    pub weight: u32,
}

/// Returns the maximum number of sections that can hold the lock at once, assuming that each section holds the smallest
/// share.
pub fn capacity(name: &str) -> u32 {
    let permits = PERMITS.iter().find(|(permits, _)| *permits == name).map(|(_, count)| *count);
    permits.unwrap_or(if name == SHARED { SharedLock::MAX_SHARED } else { 1 })
}

impl Share {
    pub fn all_of(name: &'static str) -> Self {
        Self { name, weight: capacity(name) }
    }
}

impl Subject {
    pub fn lock(&self) -> Result<NamedLock, NamedLockError> {
        match self {
            Self::Locks(names) => match names[..] {
                [name] => NamedLock::new(name),
                _ => NamedLock::all_of(names.iter().copied()),
            },
            Self::Permits { name, wanted: 1 } => Ok(Permits::new(*name, capacity(name))?.permit()),
            Self::Permits { name, wanted } => Ok(Permits::new(*name, capacity(name))?.permits(*wanted)?),
            Self::Shared => Ok(SharedLock::new(SHARED)?.shared()),
            Self::Exclusive => Ok(SharedLock::new(SHARED)?.exclusive()),
        }
    }

    pub fn shares(&self) -> Vec<Share> {
        match self {
            Self::Locks(names) => names.iter().copied().map(Share::all_of).collect(),
            Self::Permits { name, wanted } => vec![Share { name, weight: *wanted }],
            Self::Shared => vec![Share { name: SHARED, weight: 1 }],
            Self::Exclusive => vec![Share::all_of(SHARED)],
        }
    }

    /// Returns the counters that the section may update, which are those of the locks that it holds exclusively.
    pub fn counters(&self) -> Vec<&'static str> {
        match self {
            Self::Locks(names) => names.clone(),
            Self::Permits { .. } | Self::Shared => Vec::new(),
            Self::Exclusive => vec![SHARED],
        }
    }

    pub fn has_common_lock(&self, other: &Self) -> bool {
        let others = other.shares();
        self.shares().iter().any(|share| others.iter().any(|other| other.name == share.name))
    }

    /// Returns the [`kind`] of each lock that the session should hold during the section, in alphabetical order.
    pub fn kinds(&self) -> Vec<&'static str> {
        let mut kinds = match self {
            Self::Locks(names) => names.clone(),
            Self::Permits { wanted, .. } => vec![kind(&self.turnstile_and_slots()[1]); *wanted as usize],
            Self::Shared => vec![kind(&self.turnstile_and_slots()[1])],
            Self::Exclusive => self.turnstile_and_slots().iter().map(|lock| kind(lock)).collect(),
        };
        kinds.sort_unstable();
        kinds
    }

    /// Returns the named locks that implement permits or a `SharedLock`: first the turnstile, on which waiters queue,
    /// and then one slot per permit. The list is empty for `Subject::Locks`.
    pub fn turnstile_and_slots(&self) -> &'static [String] {
        let name = match self {
            Self::Locks(_) => return &[],
            Self::Permits { name, .. } => name,
            Self::Shared | Self::Exclusive => SHARED,
        };
        let index = LOCK_GROUPS.iter().position(|group| group[0].starts_with(name)).expect("one of the families");
        &LOCK_GROUPS[index]
    }
}

/// Strips the number from the name of a permit's slot, because a section may get any slot. Other lock names are
/// returned unchanged.
pub fn kind(lock: &str) -> &str {
    match lock.rsplit_once('#') {
        None | Some((_, "wait")) => lock,
        Some((prefix, _)) => prefix,
    }
}

static LOCK_GROUPS: LazyLock<Vec<Vec<String>>> = LazyLock::new(|| {
    let permits = PERMITS.map(|(name, count)| lock_names(&format!("{name}:permit"), count));
    permits.into_iter().chain([lock_names(&format!("{SHARED}:shared"), SharedLock::MAX_SHARED)]).collect()
});

fn lock_names(name: &str, count: u32) -> Vec<String> {
    let slots = (1..=count).map(|slot| format!("{name}#{slot}"));
    iter::once(format!("{name}#wait")).chain(slots).collect()
}

/// Returns the name of every server lock that a section may hold.
pub fn all_locks() -> impl Iterator<Item = &'static str> {
    NAMES.into_iter().chain(LOCK_GROUPS.iter().flatten().map(String::as_str))
}

/// Returns the names of the locks that are held most often.
pub fn busy_locks() -> Vec<&'static str> {
    let busiest = |group: &'static Vec<String>| group.iter().take(4).map(String::as_str);
    NAMES.into_iter().chain(LOCK_GROUPS.iter().flat_map(busiest)).collect()
}
