//! Lets `still_holds` accept the name that the application gave to permits, a shared lock or a job, although the locks
//! on the server have other names.
//!
//! The connection's history lists these *aliases* while their sections run. An alias only selects the locks about which
//! the server is queried, so an entry that outlives its section does no harm.

use std::mem;

use diesel::result::QueryResult;

use super::{
    acquire::Request,
    queries::{holds_all, holds_lock},
    tracker::LockTracker,
};
use crate::{driver::Driver, name::LockName};

impl LockTracker {
    /// Records the aliases of the locks that the section has acquired for `request`.
    pub(super) fn add_aliases<D: Driver<C>, C>(&mut self, conn: &mut C, request: &Request) {
        if request.name == *self.names.first() {
            return;
        }
        let aliases = [Some(&request.name), request.slots.as_ref().map(|slots| &slots.name)];
        for alias in aliases.into_iter().flatten() {
            D::with_history(conn, |history| history.aliases.push((alias.clone(), self.names.clone())));
            self.alias_count += 1;
        }
    }

    /// Removes this section's aliases. An outer section may have recorded the same ones, which must stay.
    pub(super) fn remove_aliases<D: Driver<C>, C>(&mut self, conn: &mut C) {
        for _ in 0..mem::take(&mut self.alias_count) {
            D::with_history(conn, |history| {
                let own = history.aliases.iter().rposition(|(_, names)| *names == self.names);
                own.map(|index| history.aliases.remove(index))
            });
        }
    }
}

/// Returns whether this session holds the lock `name`, or all the locks for which `name` is an alias.
pub(crate) async fn holds_lock_or_alias<D: Driver<C>, C>(conn: &mut C, name: &LockName) -> QueryResult<bool> {
    let aliased = D::with_history(conn, |history| {
        Vec::from_iter(history.aliases.iter().filter(|(alias, _)| alias == name).map(|(_, names)| names.clone()))
    });
    for names in aliased.unwrap_or_default() {
        if holds_all::<D, C>(conn, names.as_slice()).await? {
            return Ok(true);
        }
    }
    holds_lock::<D, C>(conn, name).await
}
