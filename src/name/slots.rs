//! The locks that permits and shared locks are made of: a turnstile, and the slots behind it.

use std::{iter, sync::Arc};

use super::{
    LockName,
    family::{FamilyKind, Member},
    names::Names,
};

/// The locks of a family, and how many of its slots a section acquires.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Slots {
    pub(crate) kind: FamilyKind,
    pub(crate) family: LockName,
    /// The turnstile, then the slots.
    names: Arc<[LockName]>,
    pub(crate) wanted: Wanted,
    /// The slot after the last one, which only a program with a larger number of slots acquires.
    pub(crate) beyond: LockName,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Wanted {
    /// This many slots, any of them. The turnstile is released.
    Some(usize),
    /// The turnstile and every slot.
    All,
}

impl Slots {
    /// `name` must leave room for what is added to it.
    pub(crate) fn new(kind: FamilyKind, name: &LockName, count: u32, wanted: Wanted) -> Self {
        let family = kind.family(name);
        let members = iter::once(Member::Turnstile).chain((1..=count).map(Member::Slot));
        let names = members.map(|member| member.name_in(&family)).collect();
        let beyond = Member::Slot(count + 1).name_in(&family);
        Self { kind, family, names, wanted, beyond }
    }

    pub(crate) fn turnstile(&self) -> &LockName {
        &self.names[0]
    }

    /// Slot 1 comes first.
    pub(crate) fn slots(&self) -> &[LockName] {
        &self.names[1..]
    }

    /// The turnstile, then the slots.
    pub(crate) fn all(&self) -> &[LockName] {
        &self.names
    }

    /// Returns the turnstile and the slots as the names of one section, in the order in which it acquires them.
    ///
    /// A writer takes the last slot first. Readers seldom hold it, so they can tell a writer that waits from a reader
    /// that passes the turnstile. Behind the turnstile, the order can't cause a deadlock.
    pub(crate) fn all_names(&self) -> Names {
        let mut names = self.names.to_vec();
        if self.kind == FamilyKind::Shared {
            names[1..].rotate_right(1);
        }
        names.into()
    }
}
