//! Records the running sections in the connection's history, for the methods that get only the connection.
//!
//! `still_holds` accepts the name that the application gave to permits, a shared lock or a job, although the locks on
//! the server have other names. Such an *alias* only selects the locks about which the server is queried, so an entry
//! that outlives its section does no harm. `still_holds` and `keep_alive_while` also need to know whether the sections
//! allow a read-only server, and the hook looks for changes of `autocommit` only while a section is running.

use std::mem;

use diesel::result::QueryResult;

use super::{acquire::Request, queries::holds_all, tracker::LockTracker};
use crate::{driver::Driver, name::LockName};

#[derive(Debug, Default)]
pub(super) struct Registered {
    aliases: u8,
    is_on_primary: bool,
    /// The history's count when the section began, or `None` if the section was not recorded.
    autocommit_changes: Option<u64>,
}

impl LockTracker {
    /// Records the section, which has acquired its locks for `request`.
    pub(super) fn register<D: Driver<C>, C>(&mut self, conn: &mut C, request: &Request) {
        self.needs_writable = !request.allows_read_only;
        self.always_restores_autocommit = request.is_for_pool;
        D::with_history(conn, |history| {
            self.registered.autocommit_changes = Some(history.autocommit_changes);
            history.sections += 1;
            self.registered.is_on_primary = self.needs_writable;
            history.sections_on_primary += u32::from(self.needs_writable);
            let aliases = [Some(&request.name), request.slots.as_ref().map(|slots| &slots.name)];
            for alias in aliases.into_iter().flatten().filter(|_| request.name != *self.names.first()) {
                history.aliases.push((alias.clone(), self.names.clone()));
                self.registered.aliases += 1;
            }
        });
    }

    /// Returns whether the application has sent SQL that may have set `autocommit` since the section began. Returns
    /// `None` unless our hook has been installed for all that time.
    pub(super) fn may_have_set_autocommit<D: Driver<C>, C>(&self, conn: &mut C) -> Option<bool> {
        let now = D::with_history(conn, |history| (history.sections > 0).then_some(history.autocommit_changes))??;
        Some(now != self.registered.autocommit_changes?)
    }

    /// Removes this section's record. An outer section may have recorded the same aliases, which must stay.
    pub(super) fn unregister<D: Driver<C>, C>(&mut self, conn: &mut C) {
        let Registered { aliases, is_on_primary, autocommit_changes } = mem::take(&mut self.registered);
        D::with_history(conn, |history| {
            history.sections = history.sections.saturating_sub(autocommit_changes.is_some().into());
            history.sections_on_primary = history.sections_on_primary.saturating_sub(is_on_primary.into());
            for _ in 0..aliases {
                let own = history.aliases.iter().rposition(|(_, names)| *names == self.names);
                own.map(|index| history.aliases.remove(index));
            }
        });
    }
}

/// Returns whether a section is known to be running that does not allow a read-only server.
pub(crate) fn needs_writable<D: Driver<C>, C>(conn: &mut C) -> bool {
    D::with_history(conn, |history| history.sections_on_primary > 0) == Some(true)
}

/// Returns whether this session holds the lock `name`, or all the locks for which `name` is an alias.
pub(crate) async fn holds_lock_or_alias<D: Driver<C>, C>(conn: &mut C, name: &LockName) -> QueryResult<bool> {
    let needs_writable = needs_writable::<D, C>(conn);
    let aliased = D::with_history(conn, |history| {
        Vec::from_iter(history.aliases.iter().filter(|(alias, _)| alias == name).map(|(_, names)| names.clone()))
    });
    for names in aliased.unwrap_or_default() {
        if holds_all::<D, C>(conn, names.as_slice(), needs_writable).await? {
            return Ok(true);
        }
    }
    holds_all::<D, C>(conn, std::slice::from_ref(name), needs_writable).await
}
