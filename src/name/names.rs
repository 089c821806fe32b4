//! The names of the locks of one section.

use std::{fmt, slice, sync::Arc};

use super::{InvalidName, LockName, in_locking_order};

/// A non-empty list of distinct lock names, in the order in which a section acquires them. The list is cheap to clone,
/// and needs no allocation in the usual case of a single name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Names {
    One(LockName),
    Several(Arc<[LockName]>),
}

impl Names {
    pub(crate) fn in_locking_order(names: Vec<LockName>) -> Result<Self, InvalidName> {
        Ok(in_locking_order(names)?.into())
    }

    pub(crate) fn as_slice(&self) -> &[LockName] {
        match self {
            Self::One(name) => slice::from_ref(name),
            Self::Several(names) => names,
        }
    }

    pub(crate) fn first(&self) -> &LockName {
        &self.as_slice()[0]
    }
}

/// Keeps the given order. The vector must not be empty.
impl From<Vec<LockName>> for Names {
    fn from(mut names: Vec<LockName>) -> Self {
        if names.len() == 1 { Self::One(names.swap_remove(0)) } else { Self::Several(names.into()) }
    }
}

/// Formats the first ten names, followed by the number of remaining names.
impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN: usize = 10;
        write!(f, "named lock")?;
        let names = self.as_slice();
        for (index, name) in names.iter().take(SHOWN).enumerate() {
            write!(f, "{}`{}`", if index == 0 { " " } else { ", " }, name.escaped())?;
        }
        match names.len().saturating_sub(SHOWN) {
            0 => Ok(()),
            others => write!(f, ", and {others} more"),
        }
    }
}
