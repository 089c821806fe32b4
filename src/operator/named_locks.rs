//! The types that list a server's named locks with their holders and waiters.

use std::{fmt, time::Duration};

use crate::{escape::Escaped, name::folded, value_types::SessionInfo};

/// The named locks of a server, as returned by [`named_locks`](super::named_locks()). Formatting the list with `{}`
/// prints one line for each holder and each waiter.
///
/// Permits and shared locks each consist of several named locks, which the `locks` field lists separately. Use
/// [`grouped`](Self::grouped) to combine them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct NamedLocks {
    /// The locks that a session holds or waits for, sorted by name. Each entry is a single named lock on the server.
    pub locks: Vec<LockState>,
    /// The sessions that are waiting for a lock that the server does not identify. This happens on MariaDB without the
    /// Performance Schema. The session that has waited longest comes first.
    pub unassigned_waiters: Vec<SessionInfo>,
}

/// One named lock, its holder and its waiters.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockState {
    /// The lock's name as the server lists it. MySQL converts the name to lower case, and MariaDB truncates it to 64
    /// characters.
    pub name: String,
    /// The session that holds the lock. `None` if the lock was passing from one holder to the next when it was listed.
    pub holder: Option<SessionInfo>,
    /// How long the lock has been held, or `None` if the server does not report that time. MySQL never reports it, and
    /// neither does MariaDB's Performance Schema. Newer versions of MariaDB's `metadata_lock_info` plugin do (seen in
    /// 10.11.19).
    pub held_for: Option<Duration>,
    /// The sessions that are waiting for the lock, in order of arrival.
    pub waiters: Vec<SessionInfo>,
}

impl fmt::Display for NamedLocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.grouped().fmt(f)
    }
}

impl fmt::Display for LockState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`: ", Escaped(&self.name))?;
        match &self.holder {
            Some(holder) => write!(f, "held by {holder}")?,
            None => write!(f, "between two holders")?,
        }
        if let Some(time) = self.held_for {
            write!(f, ", for {}s", time.as_secs())?;
        }
        self.waiters.iter().try_for_each(|waiter| write!(f, "\n  awaited by {waiter}"))
    }
}

impl NamedLocks {
    /// Returns the locks whose names begin with `prefix`, ignoring letter case.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::operator::{OperatorError, named_locks};
    /// # fn show(conn: &mut MysqlConnection) -> Result<(), OperatorError> {
    /// let imports = named_locks(conn)?.with_prefix("shop:import-").count();
    /// # Ok(())
    /// # }
    /// ```
    pub fn with_prefix(&self, prefix: &str) -> impl Iterator<Item = &LockState> + use<'_> {
        let prefix = folded(prefix);
        self.locks.iter().filter(move |lock| folded(&lock.name).starts_with(&prefix))
    }

    /// Returns the locks whose names begin with `scope` and a colon, ignoring letter case.
    /// [`LockName::scoped`](crate::LockName::scoped) creates such names.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::operator::{OperatorError, named_locks};
    /// # fn show(conn: &mut MysqlConnection) -> Result<(), OperatorError> {
    /// let of_the_shop = named_locks(conn)?.in_scope("shop").count();
    /// # Ok(())
    /// # }
    /// ```
    pub fn in_scope(&self, scope: &str) -> impl Iterator<Item = &LockState> + use<'_> {
        self.with_prefix(&format!("{scope}:"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(id: u64) -> SessionInfo {
        SessionInfo::new(id.into())
    }

    #[test]
    fn the_text_of_the_list_has_a_line_for_each_session() {
        assert_eq!(NamedLocks::default().to_string(), "no named lock is held");
        let (name, held_for) = ("shop:stock".to_owned(), Some(Duration::from_millis(2_700)));
        let held = LockState { name, holder: Some(session(1)), held_for, waiters: vec![session(2), session(3)] };
        let freed = LockState { name: "shop:import".to_owned(), holder: None, held_for: None, waiters: Vec::new() };
        let listing = NamedLocks { locks: vec![held, freed], unassigned_waiters: vec![session(4)] };
        let expected = [
            "`shop:stock`: held by connection 1, for 2s",
            "  awaited by connection 2",
            "  awaited by connection 3",
            "`shop:import`: between two holders",
            "an unknown named lock: awaited by connection 4",
        ];
        assert_eq!(listing.to_string(), expected.join("\n"));
    }
}
