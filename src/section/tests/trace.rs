//! Analyses the statements and responses that were recorded during a section, for one lock at a time.

use crate::{
    driver::test_doubles::script::{Exchange, OTHER, OWN},
    statement::{acquire, release},
    value_types::ConnectionId,
};

/// The recorded statements and responses of a section, in order, as they concern the lock `name`.
pub(super) struct Trace<'a> {
    pub(super) name: &'a str,
    pub(super) exchanges: &'a [Exchange],
}

impl Trace<'_> {
    pub(super) fn concerns(&self, exchange: &Exchange) -> bool {
        match exchange {
            Exchange::GetLock(name, _) | Exchange::WhoHolds(name, _) | Exchange::Release(name, _) => name == self.name,
            Exchange::GetLocks(names, _) => names.iter().any(|name| name == self.name),
            _ => false,
        }
    }

    fn last_release(&self) -> Option<&Exchange> {
        self.exchanges.iter().rev().find(|exchange| matches!(exchange, Exchange::Release(name, _) if name == self.name))
    }

    /// Returns `None` if `exchange` did not request this lock, and `Some(None)` if the request failed. Otherwise,
    /// returns the response for this lock.
    pub(super) fn acquire_response(&self, exchange: &Exchange) -> Option<Option<acquire::Response>> {
        match exchange {
            Exchange::GetLock(name, response) if name == self.name => Some(*response),
            Exchange::GetLocks(names, response) => {
                let index = names.iter().position(|name| name == self.name)?;
                // The statement stopped after `count` locks, so it did not request the remaining ones.
                Some(response.map(|(count, response)| if index < count { response } else { acquire::Response::Busy }))
            }
            _ => None,
        }
    }

    /// Returns the session to which `exchange` granted a lock, whichever lock that was.
    fn granted_to(exchange: &Exchange) -> Option<ConnectionId> {
        use acquire::Response::Granted;
        match exchange {
            Exchange::GetLock(_, Some(Granted(session))) | Exchange::GetLocks(_, Some((_, Granted(session)))) => {
                Some(*session)
            }
            _ => None,
        }
    }

    /// Returns the name of the lock to check in order to learn whether the request at index `at` has left `self.name`
    /// held.
    ///
    /// The result is normally `self.name`. If the request was a batch that got no clear response or was granted to a
    /// different session, the result is the first lock of the batch. The other locks can't have been granted without
    /// the first.
    fn deciding_lock(&self, at: usize) -> &str {
        let Exchange::GetLocks(names, response) = &self.exchanges[at] else { return self.name };
        let is_unclear = matches!(response, None | Some((_, acquire::Response::Unclear)));
        let session = Self::granted_to(&self.exchanges[at]);
        let is_another = self.exchanges[..at].iter().filter_map(Self::granted_to).any(|before| Some(before) != session);
        if is_unclear || is_another { &names[0] } else { self.name }
    }

    /// Returns whether the server confirmed that the lock is no longer held. The confirmation must come after the last
    /// statement that may have acquired the lock. It must also be about the session that got the grant, or about this
    /// session if no grant was seen.
    pub(super) fn is_known_to_be_free(&self) -> bool {
        use acquire::Response::{Busy, Granted, GrantedUnderPseudoId, HeldBefore};
        let (mut free, mut holder, mut under_pseudo_id, mut granted_to) = (true, None, false, None);
        let mut first = self.name;
        for (at, exchange) in self.exchanges.iter().enumerate() {
            match (self.acquire_response(exchange), exchange) {
                (Some(Some(Busy | HeldBefore(_))), _) => {}
                (Some(response), _) => {
                    free = false;
                    first = self.deciding_lock(at);
                    granted_to = if let Some(Granted(session)) = response { Some(session) } else { None };
                    under_pseudo_id = response == Some(GrantedUnderPseudoId);
                }
                (None, Exchange::WhoAmI(Some(Some(id)))) => {
                    free |=
                        granted_to.is_none_or(|session| session == OWN) && holder.is_some_and(|holder| holder != *id);
                }
                (None, Exchange::WhoHolds(name, Some(ownership))) if name == first || name == self.name => {
                    holder = ownership.holder;
                    free |= match granted_to {
                        Some(session) => holder != Some(session),
                        None => holder.is_none() || holder == Some(OTHER) && ownership.own_session == OWN,
                    };
                }
                (None, exchange) if !self.concerns(exchange) => {}
                // The release undid this section's grant. The lock is still held only because the session held it
                // before.
                (None, Exchange::Release(_, Some(release::Response::HeldAgain))) if under_pseudo_id => free = true,
                (None, Exchange::Release(_, Some(release::Response::Released | release::Response::NotHeld))) => {
                    free = true
                }
                _ => {}
            }
        }
        free
    }

    pub(super) fn was_granted(&self) -> bool {
        self.exchanges
            .iter()
            .any(|exchange| matches!(self.acquire_response(exchange), Some(Some(acquire::Response::Granted(_)))))
    }

    pub(super) fn was_granted_elsewhere(&self) -> bool {
        let is_elsewhere = |response| matches!(response, Some(acquire::Response::Granted(session)) if session != OWN);
        self.exchanges.iter().filter_map(|exchange| self.acquire_response(exchange)).any(is_elsewhere)
    }

    /// Returns whether the lock belongs to an outer section, which means that the session was seen to hold it before
    /// any request.
    pub(super) fn is_outer(&self) -> bool {
        let first = self.exchanges.iter().find(|exchange| self.concerns(exchange));
        matches!(first, Some(Exchange::WhoHolds(_, Some(ownership))) if ownership.is_own_session())
    }

    /// Returns whether the responses prove that the session held the lock until the end of the section.
    pub(super) fn is_confirmed(&self) -> bool {
        use release::Response::{HeldAgain, NotHeld, Released};
        match self.last_release() {
            Some(Exchange::Release(_, Some(Released))) => true,
            Some(Exchange::Release(_, Some(NotHeld))) => self
                .exchanges
                .iter()
                .any(|exchange| matches!(exchange, Exchange::Release(name, Some(HeldAgain)) if name == self.name)),
            Some(_) => false,
            // A borrowed lock is never released. The same session must be its holder in the first and the last check.
            None => {
                let mut checks = self.exchanges.iter().filter_map(|exchange| match exchange {
                    Exchange::WhoHolds(name, Some(ownership)) if name == self.name => Some(ownership),
                    _ => None,
                });
                let first = checks.next();
                first.is_some_and(|first| checks.next_back().is_some_and(|last| last.holder == Some(first.own_session)))
            }
        }
    }
}
