//! Which sessions hold named locks, and which wait for them.

use std::{fmt, time::Duration};

use crate::{name::folded, session::SessionInfo};

/// The named locks of a server, returned by [`named_locks`](super::named_locks()). Its text has a line for each
/// session.
///
/// Permits and shared locks are several of the server's locks: [`grouped`](Self::grouped) puts them together.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct NamedLocks {
    /// The locks that are held or waited for, by name: each as the server has it.
    pub locks: Vec<LockState>,
    /// Sessions that wait for a named lock, if the server does not say for which one: MariaDB without the Performance
    /// Schema. The session that has waited longest comes first.
    pub unassigned_waiters: Vec<SessionInfo>,
    #[doc(hidden)]
    #[deprecated(since = "0.2.0", note = "use `unassigned_waiters`")]
    pub unplaced: Vec<SessionInfo>,
}

/// One named lock, its holder and its waiters.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockState {
    /// The name as the server lists it. MySQL lists it in lower case, MariaDB cuts it after 64 characters.
    pub name: String,
    /// The session that holds it. `None` in the moment between two holders.
    pub holder: Option<SessionInfo>,
    /// For how long it has been held. `None` if the server does not say. MySQL and MariaDB's Performance Schema never
    /// say it. MariaDB's plugin says it in newer versions (seen in 10.11.19).
    pub held_for: Option<Duration>,
    /// The sessions that wait for it, in the order in which they came.
    pub waiters: Vec<SessionInfo>,
}

impl fmt::Display for NamedLocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.grouped().fmt(f)
    }
}

impl fmt::Display for LockState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`: ", self.name)?;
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
    #[expect(deprecated)]
    pub(super) fn new(locks: Vec<LockState>, unassigned_waiters: Vec<SessionInfo>) -> Self {
        Self { locks, unplaced: unassigned_waiters.clone(), unassigned_waiters }
    }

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

    /// Returns the locks of a scope, which [`LockName::scoped`](crate::LockName::scoped) names `scope:…`, ignoring
    /// letter case.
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
        let listing = NamedLocks::new(vec![held, freed], vec![session(4)]);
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
