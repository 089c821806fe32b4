//! Lock names: their validation, and the order in which a section acquires several locks.
//!
//! [`LockName`] is a validated name, whose string is stored in a `text::Text`. `names` holds the list of names that one
//! section acquires. MySQL ignores letter case in lock names and MariaDB doesn't, so `folding` maps all spellings that
//! MySQL treats as one lock to the same string.
//!
//! Permits and shared locks are each built from several named locks. `family` defines the names of those locks, and
//! `slots` lists the locks for one section. Both modules use these terms:
//!
//! * A *family* is the group of named locks behind one `Permits` or `SharedLock`. Each of these locks is a *member*.
//! * A *slot* is a numbered member, such as `mail:permit#2`. It represents one permit, or one reader of a shared lock.
//! * The *turnstile* is the member on which sessions queue for the slots, such as `mail:permit#wait`.

pub(crate) mod family;
mod folding;
pub(crate) mod names;
pub(crate) mod slots;
pub(crate) mod text;

use std::{
    borrow::Cow,
    fmt, process,
    str::FromStr,
    sync::atomic::{AtomicU64, Ordering},
    time::UNIX_EPOCH,
};

use sha2::{Digest, Sha256};

pub(crate) use self::folding::folded;
use self::text::{Text, excerpt};
use crate::escape::Escaped;

pub(crate) const MIGRATIONS_PREFIX: &str = "diesel-migrations";

/// A validated lock name that is cheap to clone.
///
/// A name has 1 to 64 characters, and must not contain NUL or a character above U+FFFF (such as an emoji). These rules
/// admit the names that work on both MySQL and MariaDB. MySQL refuses other names, and MariaDB truncates a name at a
/// NUL, so that different names could refer to the same lock.
///
/// The name is sent to the server exactly as given. A program in another language that calls `GET_LOCK` with the same
/// string therefore uses the same lock.
///
/// ```
/// use diesel_named_lock::LockName;
///
/// let name: LockName = "nightly-report".parse()?;
/// assert_eq!(name.as_str(), "nightly-report");
/// assert!(LockName::new("").is_err());
/// # Ok::<_, diesel_named_lock::InvalidName>(())
/// ```
///
/// # What a name does not promise
///
/// * **Letter case.** MySQL treats `Report` and `report` as one lock, but MariaDB treats them as two. Use lower-case
///   names, or [`LockName::hashed`].
/// * **A scope.** Named locks are server-wide. If two applications use the same name on one server, they share the
///   lock, even if they use different databases. Use [`LockName::scoped`] to add a prefix to your names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LockName(Text);

/// The error returned when a lock name, or a list of lock names, is not valid. No I/O took place.
///
/// ```
/// use diesel_named_lock::{InvalidName, LockName};
///
/// assert_eq!(LockName::new(""), Err(InvalidName::Empty));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidName {
    /// The name is empty.
    #[error("lock name is empty: it must have 1 to 64 characters")]
    Empty,
    /// The name has more than 64 characters.
    #[non_exhaustive]
    #[error("lock name {:?} has {chars} characters, more than 64: shorten it, or use `LockName::hashed`", excerpt(.name))]
    TooLong {
        /// The name as given.
        name: String,
        /// The number of characters in the name.
        chars: usize,
    },
    /// The name has a character that the server does not accept in a name.
    #[non_exhaustive]
    #[error(
        "lock name {:?} contains {character:?}: NUL and characters above U+FFFF can't be in a name; \
         use `LockName::hashed` for arbitrary text", excerpt(.name)
    )]
    Character {
        /// The name as given.
        name: String,
        /// The first character that can't be in a name.
        character: char,
    },
    /// The scope of [`LockName::scoped`] is empty or contains the separator `:`.
    #[non_exhaustive]
    #[error("scope {:?} of a lock name is not valid: it must not be empty or contain `:`", excerpt(.scope))]
    Scope {
        /// The scope as given.
        scope: String,
    },
    /// [`NamedLock::all_of`](crate::NamedLock::all_of) was called with an empty list of names.
    #[error("list of lock names is empty: if there is nothing to lock, run the work without a lock")]
    NoNames,
    /// Two names for [`NamedLock::all_of`](crate::NamedLock::all_of) differ only in letter case.
    #[error("lock names `{}` and `{}` differ only in letter case: one lock on MySQL, two on MariaDB; rename one", .0.escaped(), .1.escaped())]
    DifferOnlyInCase(LockName, LockName),
}

impl LockName {
    /// The maximum number of characters of a name.
    pub const MAX_CHARS: usize = 64;

    /// Validates `name` and creates a `LockName`, without any I/O. The [`FromStr`] and [`TryFrom`] implementations do
    /// the same.
    ///
    /// ```
    /// use std::assert_matches;
    ///
    /// use diesel_named_lock::{InvalidName, LockName};
    ///
    /// assert!(LockName::new("nightly-report").is_ok());
    /// assert_matches!(LockName::new("x".repeat(65)), Err(InvalidName::TooLong { chars: 65, .. }));
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`InvalidName`] if `name` is empty, has more than 64 characters, or contains NUL or a character above
    /// U+FFFF.
    pub fn new(name: impl AsRef<str>) -> Result<Self, InvalidName> {
        let name = name.as_ref();
        check(name)?;
        Ok(Self(name.into()))
    }

    /// Creates a name for a `static` or a `const`, and checks it at compile time.
    ///
    /// ```
    /// use diesel_named_lock::LockName;
    ///
    /// static REPORT: LockName = LockName::from_static("nightly-report");
    /// assert_eq!(REPORT, LockName::new("nightly-report")?);
    /// # Ok::<_, diesel_named_lock::InvalidName>(())
    /// ```
    ///
    /// ```compile_fail
    /// # use diesel_named_lock::LockName;
    /// const EMPTY: LockName = LockName::from_static("");
    /// ```
    ///
    /// # Panics
    ///
    /// Panics if [`new`](Self::new) would return an error. In a `static` or a `const`, the panic becomes a compile
    /// error.
    #[must_use]
    pub const fn from_static(name: &'static str) -> Self {
        let bytes = name.as_bytes();
        let mut at = 0;
        while at < bytes.len() {
            assert!(bytes[at] != 0, "a lock's name must not contain NUL");
            assert!(bytes[at] < 0xF0, "a lock's name must not contain a character above U+FFFF");
            at += 1;
        }
        assert!(at > 0, "a lock's name must not be empty");
        assert!(count_chars(name) <= Self::MAX_CHARS, "a lock's name must have at most 64 characters");
        Self(Text::Static(name))
    }

    /// Creates a name from any text of any length.
    ///
    /// The name consists of a readable prefix of the text, a `#`, and the first 128 bits of the text's SHA-256 hash in
    /// hexadecimal. The same text gives the same name in every version of this crate. The prefix has up to 31
    /// characters, and appears in errors and logs, so this function does not hide private data.
    ///
    /// Unless their hashes collide, different texts name different locks on both MySQL and MariaDB, even if the texts
    /// differ only in letter case. If a text comes from a user, [normalize
    /// it](crate::docs::choosing_a_name#names-from-user-input) first, so that values that your database column treats
    /// as equal get the same lock.
    ///
    /// ```
    /// use diesel_named_lock::LockName;
    ///
    /// let name = LockName::hashed("Invoice 2026/11 of Überseehandel & Söhne");
    /// assert_eq!(name.as_str(), "invoice-2026/11-of--berseehande#5a44c6ef780f7debbe6a9d0cf38a9253");
    /// ```
    #[must_use]
    pub fn hashed(text: &str) -> Self {
        const DIGEST_BYTES: usize = 16;
        const PREFIX_CHARS: usize = LockName::MAX_CHARS - 2 * DIGEST_BYTES - 1;

        let readable = |c: char| match c.to_ascii_lowercase() {
            c @ ('a'..='z' | '0'..='9' | '-' | '_' | '.' | '/' | ':') => c,
            _ => '-',
        };
        let mut name: String = text.chars().take(PREFIX_CHARS).map(readable).collect();
        name.push('#');
        for byte in &Sha256::digest(text)[..DIGEST_BYTES] {
            name.push_str(&format!("{byte:02x}"));
        }
        Self(name.into())
    }

    /// Returns the name of the lock for the migrations of `database`.
    #[cfg(any(feature = "migrations", feature = "operator"))]
    pub(crate) fn for_migrations(database: &str) -> Self {
        Self::hashed(&format!("{MIGRATIONS_PREFIX}:{}", folded(database)))
    }

    /// Creates a name that no other session uses, by hashing `purpose` with the process id, a counter and the time.
    pub(crate) fn unused(purpose: &str) -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        Self::hashed(&format!("diesel-named-lock {purpose} {} {count} {now}", process::id()))
    }

    /// Creates the name `scope:name`. Named locks are server-wide, so use a scope, such as the name of your application
    /// or database, to keep your locks separate from those of others.
    ///
    /// Different pairs of scope and name give different lock names. However, MySQL treats names that differ only in
    /// letter case as one lock. If the result would be too long, hash the scope and the name together:
    /// `LockName::hashed(&format!("shop:{title}"))`.
    ///
    /// ```
    /// use diesel_named_lock::LockName;
    ///
    /// assert_eq!(LockName::scoped("shop", "stock")?.as_str(), "shop:stock");
    /// # Ok::<_, diesel_named_lock::InvalidName>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`InvalidName`] if `scope` is empty or contains `:`, if `name` is empty, or if the result is not a valid
    /// name. The 64 characters include the scope and `:`.
    pub fn scoped(scope: &str, name: &str) -> Result<Self, InvalidName> {
        if scope.is_empty() || scope.contains(':') {
            return Err(InvalidName::Scope { scope: scope.to_owned() });
        }
        if name.is_empty() {
            return Err(InvalidName::Empty);
        }
        Self::new(format!("{scope}:{name}"))
    }

    /// Returns the name as it is sent to the server.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Counts the characters in `text`. Unlike `chars().count()`, this function also works at compile time.
pub(crate) const fn count_chars(text: &str) -> usize {
    let bytes = text.as_bytes();
    let (mut at, mut chars) = (0, 0);
    while at < bytes.len() {
        // Every byte starts a character, except for UTF-8 continuation bytes.
        chars += (bytes[at] & 0xC0 != 0x80) as usize;
        at += 1;
    }
    chars
}

fn check(name: &str) -> Result<(), InvalidName> {
    if name.is_empty() {
        return Err(InvalidName::Empty);
    }
    if let Some(character) = name.chars().find(|&c| c == '\0' || c > '\u{FFFF}') {
        return Err(InvalidName::Character { name: name.to_owned(), character });
    }
    match count_chars(name) {
        ..=LockName::MAX_CHARS => Ok(()),
        chars => Err(InvalidName::TooLong { name: name.to_owned(), chars }),
    }
}

/// Sorts names into the order in which every section acquires them, so that two sections can't deadlock. Also removes
/// duplicates.
///
/// The primary sort key ignores letter case. MySQL treats `Stock` and `stock` as one lock, so that lock must have the
/// same position in the order, no matter how a section spells its name.
pub(crate) fn in_locking_order(mut names: Vec<LockName>) -> Result<Vec<LockName>, InvalidName> {
    names.sort_by_cached_key(|name| (folded(name.as_str()), name.clone()));
    names.dedup();
    if names.is_empty() {
        return Err(InvalidName::NoNames);
    }
    match names.windows(2).find(|pair| folded(pair[0].as_str()) == folded(pair[1].as_str())) {
        Some(pair) => Err(InvalidName::DifferOnlyInCase(pair[0].clone(), pair[1].clone())),
        None => Ok(names),
    }
}

impl LockName {
    /// Returns the name for a message or a log line. `Display` can't escape it, because the names of other locks are
    /// built with `Display`, and must not change.
    pub(crate) fn escaped(&self) -> impl fmt::Display {
        Escaped(&self.0)
    }
}

impl fmt::Display for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LockName({:?})", &*self.0)
    }
}

impl PartialEq<str> for LockName {
    fn eq(&self, name: &str) -> bool {
        self.as_str() == name
    }
}

impl PartialEq<&str> for LockName {
    fn eq(&self, name: &&str) -> bool {
        self.as_str() == *name
    }
}

impl AsRef<str> for LockName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl FromStr for LockName {
    type Err = InvalidName;

    fn from_str(name: &str) -> Result<Self, InvalidName> {
        Self::new(name)
    }
}

/// Implements `TryFrom` for the string types that callers can pass as a lock name.
macro_rules! try_from {
    ($($text:ty),*) => {$(
        impl TryFrom<$text> for LockName {
            type Error = InvalidName;

            fn try_from(name: $text) -> Result<Self, InvalidName> {
                Self::new(name)
            }
        }
    )*};
}

try_from!(&str, &&str, String, &String, Cow<'_, str>);

impl From<&LockName> for LockName {
    fn from(name: &LockName) -> Self {
        name.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn from_static_refuses_the_same_names_as_new() {
        let long = "ä".repeat(65);
        let names = ["", "a", "a\0", "é", "\u{FFFF}", "\u{10000}", &long[2..], &long];
        for name in names {
            let name: &'static str = name.to_owned().leak();
            let from_static = std::panic::catch_unwind(|| LockName::from_static(name));
            assert_eq!(from_static.ok(), LockName::new(name).ok(), "{name:?}");
        }
    }
}
