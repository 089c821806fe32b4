//! The names of the locks that permits and shared locks are made of, such as `mail:permit#2`, `mail:permit#wait` and
//! `index:shared#1`.

use std::fmt;

use super::{LockName, count_chars};

/// The maximum number of slots in a family.
pub(crate) const MAX_SLOTS: u32 = 64;

/// The maximum number of characters in a name, such as `mail`, that a user gives to permits or a shared lock. The limit
/// leaves room for the longest suffix, `:permit#wait`.
pub(crate) const MAX_NAME_CHARS: usize = LockName::MAX_CHARS - PERMIT.len() - "#".len() - TURNSTILE.len();

const PERMIT: &str = ":permit";
/// The suffix of shared locks. It has the same length as [`PERMIT`], so that [`MAX_NAME_CHARS`] applies to both kinds.
const SHARED: &str = ":shared";

/// The text after `#` in the name of the turnstile. It is longer than any slot number.
const TURNSTILE: &str = "wait";

/// The kind of a lock family, which is a group of named locks that together implement permits or a shared lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum FamilyKind {
    /// [`Permits`](crate::permits::Permits).
    Permits,
    /// A [`SharedLock`](crate::permits::SharedLock).
    Shared,
}

impl FamilyKind {
    /// Returns the common prefix of the names of a family's [members](Member), such as `mail:permit`. `name` must not
    /// be longer than [`MAX_NAME_CHARS`].
    pub(crate) fn family(self, name: &LockName) -> LockName {
        LockName::new(format!("{name}{}", self.suffix())).expect("a short name leaves room for its kind")
    }

    fn suffix(self) -> &'static str {
        match self {
            Self::Permits => PERMIT,
            Self::Shared => SHARED,
        }
    }
}

impl fmt::Display for FamilyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Permits => "permits",
            Self::Shared => "shared lock",
        })
    }
}

/// One of the named locks that make up a family. The derived ordering puts the turnstile before the slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Member {
    Turnstile,
    /// A slot with its number. Numbers start at 1.
    Slot(u32),
}

impl Member {
    /// Returns the member's lock name, such as `mail:permit#2` if `family` is `mail:permit`.
    pub(crate) fn name_in(self, family: &LockName) -> LockName {
        let name = match self {
            Self::Turnstile => format!("{family}#{TURNSTILE}"),
            Self::Slot(slot) => format!("{family}#{slot}"),
        };
        LockName::new(name).expect("a family's name leaves room for its suffix")
    }

    /// Returns the slot's number, or `None` for the turnstile.
    pub(crate) fn number(self) -> Option<u32> {
        match self {
            Self::Turnstile => None,
            Self::Slot(number) => Some(number),
        }
    }
}

/// Splits a lock name into the user's name, the family's kind and the member. Accepts the names that
/// [`Member::name_in`] creates, and also the lower-case spelling in which MySQL lists locks. Returns `None` if the lock
/// doesn't belong to a family.
pub(crate) fn parse_lock_name(lock: &str) -> Option<(LockName, FamilyKind, Member)> {
    let (family, member) = lock.rsplit_once('#')?;
    let member = match member {
        TURNSTILE => Member::Turnstile,
        // Compare strings, because `parse` would also accept `+1` and `01`, which this crate never writes.
        number => Member::Slot((1..=MAX_SLOTS).find(|slot| slot.to_string() == number)?),
    };
    let mut kinds = [FamilyKind::Permits, FamilyKind::Shared].into_iter();
    let (name, kind) = kinds.find_map(|kind| Some((family.strip_suffix(kind.suffix())?, kind)))?;
    let name = LockName::new(name).ok()?;
    (count_chars(name.as_str()) <= MAX_NAME_CHARS).then_some((name, kind, member))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_name() -> impl Strategy<Value = LockName> {
        // Include the separators `:` and `#`, and names that themselves end in a family's suffix.
        let text = prop_oneof!["[a-zA-Z0-9:#äß ]{1,52}", "[a:#]{1,20}(:permit|:shared)(#1|#wait)?"];
        text.prop_map(|text| LockName::new(text).unwrap())
    }

    fn any_kind() -> impl Strategy<Value = FamilyKind> {
        prop_oneof![Just(FamilyKind::Permits), Just(FamilyKind::Shared)]
    }

    fn any_member() -> impl Strategy<Value = Member> {
        prop_oneof![Just(Member::Turnstile), (1..=MAX_SLOTS).prop_map(Member::Slot)]
    }

    proptest! {
        #[test]
        fn parsing_a_members_name_returns_its_parts(name in any_name(), kind in any_kind(), member in any_member()) {
            let lock = member.name_in(&kind.family(&name));
            prop_assert_eq!(parse_lock_name(lock.as_str()), Some((name.clone(), kind, member)));
            // MySQL lists lock names in lower case.
            let lower = LockName::new(name.as_str().to_lowercase()).unwrap();
            prop_assert_eq!(parse_lock_name(&lock.as_str().to_lowercase()), Some((lower, kind, member)));
        }

        #[test]
        fn a_parsed_name_formats_back_to_the_same_text(lock in "[a:#]{0,3}(:permit|:shared|:Permit)?#?(wait|[+0-9]{1,3}|x)?") {
            if let Some((name, kind, member)) = parse_lock_name(&lock) {
                prop_assert_eq!(member.name_in(&kind.family(&name)), LockName::new(&lock).unwrap());
            }
        }
    }

    #[test]
    fn a_name_that_only_looks_similar_is_not_parsed() {
        let long = format!("{}:permit#1", "x".repeat(53));
        let others = [
            "order#1",
            "a:permit",
            "a:permit#",
            "a:permit#x",
            "a:permit#0",
            "a:permit#01",
            "a:permit#+1",
            "a:permit#65",
            "a:permit#-1",
            "a:permit#4294967297",
            "a:permit#Wait",
            "a:Permit#1",
            "a:permits#1",
            "a:permit#1 ",
            "a:permit#1#",
            "permit#1",
            ":permit#1",
            ":shared#wait",
            "a\u{1F600}:permit#1",
            "",
            "#",
            &long,
        ];
        for other in others {
            assert_eq!(parse_lock_name(other), None, "{other:?}");
        }
    }
}
