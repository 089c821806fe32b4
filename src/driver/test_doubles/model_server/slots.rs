//! Models the statements for permits. A statement that affects several locks is recorded as one exchange per lock.

use super::{scripted, *};
use crate::{
    name::slots::Slots,
    statement::slots::{CountHeld, Enter, Entered, FirstHeld, IsAnyFree, Response, TakeSlot},
};

fn is_held_by_own(server: &Server, name: &LockName) -> bool {
    server.holders.get(name.as_str()).is_some_and(|(holder, _)| *holder == OWN)
}

fn enter(server: &mut Server, slots: &Slots, is_last: bool) -> Entered {
    let response = if slots.all().iter().any(|name| is_held_by_own(server, name)) {
        Response::HeldBefore
    } else if get_lock_for(server, OWN, slots.turnstile()) == acquire::Response::Busy {
        Response::Busy
    } else {
        take_slot(server, slots, 0..slots.slots().len(), is_last)
    };
    Entered { response, session: OWN, beyond: None }
}

fn take_slot(server: &mut Server, slots: &Slots, mut tried: impl Iterator<Item = usize>, is_last: bool) -> Response {
    let granted = acquire::Response::Granted(OWN);
    let slot = tried.find(|&slot| get_lock_for(server, OWN, &slots.slots()[slot]) == granted);
    if slot.is_some() && is_last {
        release_for(server, OWN.get(), slots.turnstile());
    }
    slot.map_or(Response::Full, Response::Slot)
}

fn responses(tried: &[usize]) -> impl Iterator<Item = Response> + use<'_> {
    let others = [Response::Full, Response::Busy, Response::HeldBefore, Response::UnderPseudoId, Response::Unclear];
    tried.iter().take(2).copied().map(Response::Slot).chain(others)
}

fn enter_responses(slots: &Slots) -> Vec<Entered> {
    let tried: Vec<_> = (0..slots.slots().len()).collect();
    let forged_responses = responses(&tried).map(|response| Entered { response, session: OWN, beyond: None });
    forged_responses.chain([Entered { response: Response::Slot(0), session: OTHER, beyond: Some(OTHER) }]).collect()
}

fn take_slot_responses(candidates: &[usize]) -> Vec<(Response, ConnectionId)> {
    let elsewhere = [(Response::Slot(candidates[0]), OTHER), (Response::SlotWithoutTurnstile(candidates[0]), OTHER)];
    responses(candidates)
        .chain([Response::SlotWithoutTurnstile(candidates[0])])
        .map(|response| (response, OWN))
        .chain(elsewhere)
        .collect()
}

fn request_each(names: &[LockName], response: Option<acquire::Response>) -> Vec<Exchange> {
    names.iter().map(|name| Exchange::GetLock(name.to_string(), response)).collect()
}

/// Returns records which show that the session held none of `names` before the statement.
fn none_held_before(names: &[LockName]) -> impl Iterator<Item = Exchange> + use<'_> {
    let free = Some(LockOwnership { own_session: OWN, holder: None, in_transaction: Some(false) });
    names.iter().map(move |name| Exchange::WhoHolds(name.to_string(), free))
}

fn exchanges_of_slot(slots: &Slots, slot: usize, session: ConnectionId, is_last: bool) -> Vec<Exchange> {
    let granted = Exchange::GetLock(slots.slots()[slot].to_string(), Some(acquire::Response::Granted(session)));
    let released = Exchange::Release(slots.turnstile().to_string(), Some(release::Response::Released));
    [granted].into_iter().chain(is_last.then_some(released)).collect()
}

fn exchanges_of_entering(slots: &Slots, entered: Option<&Entered>, is_last: bool) -> Vec<Exchange> {
    use acquire::Response::{Busy, Granted, GrantedUnderPseudoId, HeldBefore, Unclear};
    let Some(Entered { response, session, .. }) = entered else { return request_each(slots.all(), None) };
    let at_turnstile = |response| Exchange::GetLock(slots.turnstile().to_string(), Some(response));
    let acquired = match response {
        Response::SlotWithoutTurnstile(_) | Response::Unclear => return request_each(slots.all(), Some(Unclear)),
        Response::HeldBefore => return request_each(slots.all(), Some(HeldBefore(*session))),
        Response::UnderPseudoId => return vec![at_turnstile(GrantedUnderPseudoId)],
        Response::Busy => vec![at_turnstile(Busy)],
        Response::Full => vec![at_turnstile(Granted(*session))],
        Response::Slot(slot) => {
            let passed = [at_turnstile(Granted(*session))];
            passed.into_iter().chain(exchanges_of_slot(slots, *slot, *session, is_last)).collect()
        }
    };
    none_held_before(slots.all()).chain(acquired).collect()
}

fn exchanges_of_taking(query: &TakeSlot<'_>, response: Option<&(Response, ConnectionId)>) -> Vec<Exchange> {
    let candidates: Vec<_> = query.candidates.iter().map(|&slot| query.slots.slots()[slot].clone()).collect();
    match response {
        None => request_each(&candidates, None),
        Some((Response::Slot(slot), session)) => exchanges_of_slot(query.slots, *slot, *session, query.is_last),
        Some((Response::SlotWithoutTurnstile(slot), session)) => exchanges_of_slot(query.slots, *slot, *session, false),
        Some((Response::Full, _)) => request_each(&candidates, Some(acquire::Response::Busy)),
        Some(_) => request_each(&candidates, Some(acquire::Response::Unclear)),
    }
}

/// Records the holders up to the first lock that the session holds. The response says nothing about later locks.
fn exchanges_of_first_held(query: &FirstHeld<'_>, response: Option<&Option<usize>>) -> Vec<Exchange> {
    let own_session = ConnectionId::from(query.session);
    let known = response.map_or(0, |held| held.map_or(query.names.len(), |held| held + 1));
    let ownership = |index| {
        response.map(|held| {
            let holder = (*held == Some(index)).then_some(own_session);
            LockOwnership { own_session, holder, in_transaction: Some(false) }
        })
    };
    let names = query.names[..known].iter().enumerate();
    names.map(|(index, name)| Exchange::WhoHolds(name.to_string(), ownership(index))).collect()
}

impl<const SIZE: usize, const IS_LAST: bool> Scripted for Enter<'_, SIZE, IS_LAST> {
    fn respond(&self, server: &mut Server) -> Box<dyn Any> {
        Box::new(enter(server, self.0, IS_LAST))
    }

    fn forged_responses(&self) -> Vec<Box<dyn Any>> {
        enter_responses(self.0).into_iter().map(|forged| Box::new(forged) as Box<dyn Any>).collect()
    }

    fn exchanges(&self, response: Option<&dyn Any>) -> Vec<Exchange> {
        exchanges_of_entering(self.0, response.and_then(|response| response.downcast_ref()), IS_LAST)
    }
}

scripted! {
    TakeSlot<'_>: (self, server, response) => {
            (take_slot(server, self.slots, self.candidates.iter().copied(), self.is_last), OWN)
        },
        take_slot_responses(self.candidates), exchanges_of_taking(self, response);
    FirstHeld<'_>: (self, server, response) => self.names.iter().position(|name| is_held_by_own(server, name)),
        vec![None, Some(0)], exchanges_of_first_held(self, response);
    IsAnyFree<'_>: (self, server, _response) => {
            self.0.slots().iter().any(|name| !server.holders.contains_key(name.as_str()))
        },
        vec![true, false], [Exchange::Other];
    CountHeld<'_>: (self, server, _response) => (self.names.iter().filter(|name| is_held_by_own(server, name)).count(), OWN),
        vec![], [Exchange::Other];
}
