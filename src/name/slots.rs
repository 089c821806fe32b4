//! The named locks that make up permits or a shared lock: the numbered slots, and the turnstile on which sessions queue
//! for a slot.

use std::{iter, sync::Arc};

use super::{
    LockName,
    family::{FamilyKind, Member},
    names::Names,
};

/// Lists the named locks that make up permits or a shared lock. Also specifies how many slots a section acquires.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Slots {
    pub(crate) kind: FamilyKind,
    /// The name that the application chose, such as `mail`.
    pub(crate) name: LockName,
    /// The common prefix of the lock names, such as `mail:permit`.
    pub(crate) family: LockName,
    /// The name of the turnstile, followed by the names of the slots.
    names: Arc<[LockName]>,
    pub(crate) wanted: Wanted,
    /// The name that one additional slot would have. If a session holds the lock with this name, another program was
    /// configured with a larger number of slots.
    pub(crate) beyond: LockName,
}

/// The locks of a family that a section needs to hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Wanted {
    /// The section needs this many slots, and any of the slots will do. It releases the turnstile once it has them.
    Some(usize),
    /// The section needs the turnstile and every slot.
    All,
}

impl Slots {
    /// Builds the lock names for a family with `count` slots. `name` must be short enough for the suffixes to fit.
    pub(crate) fn new(kind: FamilyKind, name: &LockName, count: u32, wanted: Wanted) -> Self {
        let family = kind.family(name);
        let members = iter::once(Member::Turnstile).chain((1..=count).map(Member::Slot));
        let names = members.map(|member| member.name_in(&family)).collect();
        let beyond = Member::Slot(count + 1).name_in(&family);
        Self { kind, name: name.clone(), family, names, wanted, beyond }
    }

    pub(crate) fn turnstile(&self) -> &LockName {
        &self.names[0]
    }

    /// Returns the names of the slots in ascending order, starting with slot 1.
    pub(crate) fn slots(&self) -> &[LockName] {
        &self.names[1..]
    }

    /// Returns the name of the turnstile, followed by the names of the slots.
    pub(crate) fn all(&self) -> &[LockName] {
        &self.names
    }

    /// Returns the names of the turnstile and all slots, in the order in which an exclusive section acquires them.
    ///
    /// The writer (exclusive holder) of a shared lock acquires the last slot first. Readers seldom hold that slot. So
    /// if one session holds both the turnstile and the last slot, readers can tell that this session is a waiting
    /// writer, and not a reader that is passing through the turnstile. Acquiring the last slot first can't cause a
    /// deadlock, because the writer already holds the turnstile.
    pub(crate) fn all_names(&self) -> Names {
        let mut names = self.names.to_vec();
        if self.kind == FamilyKind::Shared {
            names[1..].rotate_right(1);
        }
        names.into()
    }
}
