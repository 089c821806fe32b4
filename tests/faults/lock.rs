//! The kinds of lock that a scenario can use, and the named locks that each kind consists of on the server.

use std::iter;

use diesel_named_lock::{
    NamedLock,
    permits::{Permits, SharedLock},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Named,
    /// The permit of a semaphore that has only one.
    Permit,
    /// A `SharedLock` in exclusive mode.
    Exclusive,
}

const KINDS: [Kind; 3] = [Kind::Named, Kind::Permit, Kind::Exclusive];

impl Kind {
    /// Formats the kind as a command-line argument for a child process.
    pub fn to_arg(self) -> String {
        format!("{self:?}")
    }

    pub fn from_arg(arg: &str) -> Option<Self> {
        KINDS.into_iter().find(|kind| kind.to_arg() == arg)
    }

    pub fn lock(self, name: &str) -> NamedLock {
        match self {
            Self::Named => NamedLock::new(name).expect("a valid name"),
            Self::Permit => Permits::new(name, 1).expect("a valid name").permit(),
            Self::Exclusive => SharedLock::new(name).expect("a valid name").exclusive(),
        }
    }

    /// Returns the lock that a second waiter requests. Behind an exclusive waiter, that is a shared lock.
    pub fn next_waiter_lock(self, name: &str) -> NamedLock {
        match self {
            Self::Named | Self::Permit => self.lock(name),
            Self::Exclusive => SharedLock::new(name).expect("a valid name").shared(),
        }
    }

    /// Returns the name of a server lock that a running section holds, and that the first waiter waits for.
    pub fn held(self, name: &str) -> String {
        match self {
            Self::Named => name.to_owned(),
            Self::Permit => format!("{name}:permit#1"),
            Self::Exclusive => format!("{name}:shared#1"),
        }
    }

    /// Returns the name of the turnstile, which is the server lock that the first waiter holds while it waits.
    pub fn turnstile(self, name: &str) -> Option<String> {
        match self {
            Self::Named => None,
            Self::Permit => Some(format!("{name}:permit#wait")),
            Self::Exclusive => Some(format!("{name}:shared#wait")),
        }
    }

    /// Returns the names of all server locks that this kind of lock consists of.
    pub fn all(self, name: &str) -> Vec<String> {
        let others = match self {
            Self::Named | Self::Permit => 1..1,
            Self::Exclusive => 1..SharedLock::MAX_SHARED,
        };
        let others = others.map(|number| format!("{name}:shared#{}", number + 1));
        self.turnstile(name).into_iter().chain(iter::once(self.held(name))).chain(others).collect()
    }
}
