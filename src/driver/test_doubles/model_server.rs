//! Defines the correct response to each statement of a section, and the forged responses that the tests also try.

mod slots;

use std::any::Any;

use super::script::{Exchange, OTHER, OWN, SECOND, Scripted, Server};
use crate::{
    name::LockName,
    statement::{
        Statement,
        acquire::{self, GetLock, GetLockOnMysql, GetLockOrTryOnce},
        diagnostics::ErrorNumber,
        holder::{DescribeSession, LockOwnership, Process, WhoAmI, WhoHolds, WhoHoldsAtAcquire},
        kill::KillWouldCommit,
        leftovers::{Autocommit, Leftovers, ReleaseAllLocks},
        ping::Ping,
        release::{self, OutsideTransaction, ReleaseLock},
        several::{GetLocks, ReleaseLocks},
        state::{SessionState, WithState},
        timeouts::{ReadTimeouts, Timeouts},
    },
    value_types::ConnectionId,
};

/// The default `wait_timeout` of MySQL and MariaDB, in seconds.
pub(crate) const WAIT_TIMEOUT: u64 = 28_800;

fn get_lock(server: &mut Server, name: &LockName) -> acquire::Response {
    let session = if server.proxied == Some(name.as_str()) { SECOND } else { OWN };
    get_lock_for(server, session, name)
}

fn get_lock_for(server: &mut Server, session: ConnectionId, name: &LockName) -> acquire::Response {
    match server.holders.get(name.as_str()) {
        Some((holder, _)) if *holder == session => acquire::Response::HeldBefore(session),
        Some(_) => {
            let others_release_at_once = server.others_release_at_once;
            server.holders.retain(|held, _| held != name.as_str() || !others_release_at_once);
            acquire::Response::Busy
        }
        None => {
            server.holders.insert(name.as_str().to_owned(), (session, 1));
            acquire::Response::Granted(session)
        }
    }
}

/// Acquires a batch of locks. A proxy can't split a statement, so the whole batch goes to one session.
fn get_locks(server: &mut Server, names: &[LockName]) -> (usize, acquire::Response) {
    let is_proxied = names.iter().any(|name| server.proxied == Some(name.as_str()));
    let session = if is_proxied { SECOND } else { OWN };
    let granted = acquire::Response::Granted(session);
    match names.iter().take_while(|name| get_lock_for(server, session, name) == granted).count() {
        0 => (0, acquire::Response::Busy),
        count => (count, granted),
    }
}

/// Returns the forged responses for a batch: grants of one lock and of all locks, a busy lock, and an unclear result.
fn several_responses(names: usize) -> Vec<(usize, acquire::Response)> {
    use acquire::Response::{Busy, Granted, GrantedUnderPseudoId, Unclear};
    let some = [Granted(OWN), Granted(OTHER)].into_iter().flat_map(|response| [(1, response), (names, response)]);
    some.chain([(0, Busy), (1, GrantedUnderPseudoId), (names, Unclear)]).collect()
}

const ACQUIRE: [acquire::Response; 6] = [
    acquire::Response::Granted(OWN),
    acquire::Response::Granted(OTHER),
    acquire::Response::GrantedUnderPseudoId,
    acquire::Response::HeldBefore(OWN),
    acquire::Response::Busy,
    acquire::Response::Unclear,
];

fn who_holds(server: &Server, name: &LockName) -> LockOwnership {
    let holder = server.holders.get(name.as_str()).map(|(holder, _)| *holder);
    LockOwnership { own_session: OWN, holder, in_transaction: Some(server.in_transaction) }
}

/// Implements [`Scripted`] for each statement from three expressions: the correct response, the forged responses, and
/// the exchanges to record.
macro_rules! scripted {
    ($($statement:ty: ($self:ident, $server:ident, $response:ident) => $respond:expr, $forged_responses:expr, $exchange:expr;)*) => {$(
        impl Scripted for $statement {
            fn respond(&$self, $server: &mut Server) -> Box<dyn Any> {
                Box::new($respond)
            }

            fn forged_responses(&$self) -> Vec<Box<dyn Any>> {
                let forged_responses: Vec<<Self as Statement>::Response> = $forged_responses;
                forged_responses.into_iter().map(|forged| Box::new(forged) as Box<dyn Any>).collect()
            }

            fn exchanges(&$self, response: Option<&dyn Any>) -> Vec<Exchange> {
                let $response = response.and_then(|response| response.downcast_ref::<<Self as Statement>::Response>());
                $exchange.into()
            }
        }
    )*};
}
use scripted;

scripted! {
    GetLock<'_>: (self, server, response) => (get_lock(server, self.name), state(server.in_transaction)),
        ACQUIRE.map(|response| (response, state(false))).into(),
        [Exchange::GetLock(self.name.to_string(), response.map(|(response, _)| *response))];
    GetLockOrTryOnce<'_>: (self, server, response) => (get_lock(server, self.name), false),
        ACQUIRE.map(|response| (response, false)).into_iter().chain([(acquire::Response::Busy, true)]).collect(),
        [Exchange::GetLock(self.name.to_string(), response.map(|(response, _)| *response))];
    GetLockOnMysql<'_>: (self, server, response) => get_lock(server, self.name), ACQUIRE.into(),
        [Exchange::GetLock(self.name.to_string(), response.copied())];
    ReleaseLock<'_>: (self, server, response) => release(server, self), RELEASE.into(),
        [Exchange::Release(self.name.to_string(), response.copied())];
    GetLocks<'_>: (self, server, response) => get_locks(server, self.names), several_responses(self.names.len()),
        [Exchange::GetLocks(self.names.iter().map(LockName::to_string).collect(), response.copied())];
    OutsideTransaction<'_>: (self, server, response) =>
        if server.in_transaction { release::Response::OtherSession } else { release(server, self.0) }, RELEASE.into(),
        [Exchange::Release(self.0.name.to_string(), response.copied())];
    ReleaseLocks<'_>: (self, server, response) => release_locks(server, self), several_releases(self.names.len()),
        released_each(self.names, response);
    WhoHolds<'_>: (self, server, response) => who_holds(server, self.name), ownerships(),
        [Exchange::WhoHolds(self.name.to_string(), response.copied())];
    WhoHoldsAtAcquire<'_>: (self, server, response) => who_holds(server, self.0.name), ownerships(),
        [Exchange::WhoHolds(self.0.name.to_string(), response.copied())];
    // The remaining statements need few forged responses, because a section mostly checks only that they succeed.
    WhoAmI: (self, _server, response) => Some(OWN), vec![None, Some(OTHER)], [Exchange::WhoAmI(response.copied())];
    ErrorNumber: (self, _server, _response) => Some(1317), vec![None, Some(1213), Some(3024), Some(1045)],
        [Exchange::Other];
    ReadTimeouts: (self, _server, _response) => Timeouts { session: OWN.get(), wait: WAIT_TIMEOUT, read: 30, write: 60 }, vec![],
        [Exchange::Other];
    Ping: (self, _server, _response) => (), vec![], [Exchange::Other];
    DescribeSession: (self, _server, _response) => Process::default().into_session_info(OTHER), vec![],
        [Exchange::Other];
    ReleaseAllLocks: (self, server, _response) => release_all(server), vec![], [Exchange::Other];
    KillWouldCommit: (self, _server, _response) => false, vec![], [Exchange::Other];
}

impl Scripted for crate::statement::read_only::IsReadOnly {}

/// Returns the state of a writable MariaDB with default settings.
fn state(in_transaction: bool) -> SessionState {
    SessionState {
        is_read_only: false,
        autocommit: true,
        chains_commits: false,
        is_transport_accepted: true,
        in_transaction: Some(in_transaction),
    }
}

fn with_state<S: Statement>(response: Box<dyn Any>, in_transaction: bool) -> Box<dyn Any> {
    Box::new((*response.downcast::<S::Response>().expect("a response to this statement"), state(in_transaction)))
}

impl<S: Statement> Scripted for WithState<'_, S> {
    fn respond(&self, server: &mut Server) -> Box<dyn Any> {
        with_state::<S>(self.statement.respond(server), server.in_transaction)
    }

    fn forged_responses(&self) -> Vec<Box<dyn Any>> {
        self.statement.forged_responses().into_iter().map(|forged| with_state::<S>(forged, false)).collect()
    }

    fn exchanges(&self, response: Option<&dyn Any>) -> Vec<Exchange> {
        let response = response.and_then(|response| response.downcast_ref::<(S::Response, SessionState)>());
        self.statement.exchanges(response.map(|(response, _)| response as &dyn Any))
    }
}

impl Scripted for crate::statement::transport::UsesTcp {}

impl Scripted for crate::statement::transaction::ReadAutocommit {}

impl Scripted for crate::statement::transaction::ReadAbortSettings {}

impl Scripted for crate::statement::diagnostics::LastErrorNumber {}

impl Scripted for crate::statement::holder::HeldOn<'_> {}

const RELEASE: [release::Response; 4] = [
    release::Response::Released,
    release::Response::HeldAgain,
    release::Response::NotHeld,
    release::Response::OtherSession,
];

fn release(server: &mut Server, release: &ReleaseLock<'_>) -> release::Response {
    release_for(server, release.session, release.name)
}

fn release_locks(server: &mut Server, release: &ReleaseLocks<'_>) -> Vec<release::Response> {
    release.names.iter().rev().map(|name| release_for(server, release.session, name)).collect()
}

/// Returns the forged responses for the release of a batch. In each response, either all locks have the same result, or
/// only the first or the last lock has a different result.
fn several_releases(names: usize) -> Vec<Vec<release::Response>> {
    use release::Response::{HeldAgain, NotHeld, OtherSession, Released};
    let mixed = [NotHeld, HeldAgain].into_iter().flat_map(|other| [0, names - 1].map(|at| (at, other)));
    let mixed = mixed.map(|(at, other)| {
        let mut responses = vec![Released; names];
        responses[at] = other;
        responses
    });
    mixed.chain([NotHeld, HeldAgain, OtherSession].map(|response| vec![response; names])).collect()
}

fn released_each(names: &[LockName], responses: Option<&Vec<release::Response>>) -> Vec<Exchange> {
    let names = names.iter().rev().map(LockName::to_string).enumerate();
    names.map(|(index, name)| Exchange::Release(name, responses.map(|responses| responses[index]))).collect()
}

fn release_for(server: &mut Server, session: u64, name: &LockName) -> release::Response {
    if session != OWN.get() {
        return release::Response::OtherSession;
    }
    match server.holders.get_mut(name.as_str()) {
        Some((holder, count)) if *holder == OWN && *count > 1 => {
            *count -= 1;
            release::Response::HeldAgain
        }
        Some((holder, _)) if *holder == OWN => {
            server.holders.remove(name.as_str());
            release::Response::Released
        }
        _ => release::Response::NotHeld,
    }
}

fn ownerships() -> Vec<LockOwnership> {
    let ids = [OWN, OTHER];
    let holders = [None, Some(OWN), Some(OTHER)];
    // Never forge "no transaction", because a section can't detect an open transaction if the server reports that none
    // is open.
    let of = |own_session| holders.map(|holder| LockOwnership { own_session, holder, in_transaction: Some(true) });
    ids.into_iter().flat_map(of).collect()
}

fn release_all(server: &mut Server) -> Leftovers {
    let before = server.holders.len();
    server.holders.retain(|_, (holder, _)| *holder != OWN);
    let autocommit = Autocommit { session: true, global: true };
    Leftovers { session: OWN, locks: (before - server.holders.len()) as u64, in_transaction: Some(false), autocommit }
}
