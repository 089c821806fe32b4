//! The thread of a link: its connection, and what it does with it.

use std::{
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use diesel::r2d2::{ManageConnection, PooledConnection};
use log::warn;

use super::{
    error::{NodeState, failure_reason, no_longer_held},
    member_tracker::WorkerId,
    message::{NodeGuard, Reply, Shared, Task},
    node::{Node, pool_is_full},
    protocol::Command,
};
use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
        status,
    },
    error::{NamedLockError, guard::GuardError},
    lock::blocking::section::kill_silently,
    section::{
        idle_limit::{restore_timeouts, shorten_timeouts},
        log_line::TARGET,
        queries::{describe_holder, held_on, ping},
    },
    session::ConnectionId,
    statement::{holder::ServerIncarnation, session::Timeouts},
    time::Timeout,
};

/// After so many queries without a response, a node is lost. The server frees the lock after all of the session's
/// limit.
const MAX_MISSED_CHECKS: u32 = 2;

/// The thread of a link.
pub(super) struct Worker<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    node: Arc<Node<M>>,
    id: WorkerId,
    shared: Arc<Shared<M>>,
    state: ConnectionState<M>,
    /// When the session was last sent a statement.
    last_activity: Instant,
    /// When the server was last known to be reachable, while the closure has its connection.
    last_reachable: Instant,
    /// The server that the connection leads to.
    incarnation: Option<ServerIncarnation>,
    /// The session's timeouts before they were shortened.
    original_timeouts: Option<Timeouts>,
    /// How often the session is queried.
    check_interval: Duration,
}

enum ConnectionState<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    NoConnection,
    Connected(PooledConnection<M>),
    Locked(Box<NodeGuard<M>>),
    /// The closure has the guard of this session, which was last queried at that moment. Since then, other sessions
    /// check its lock.
    Lent(ConnectionId, Instant),
}

impl<M> Worker<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    pub(super) fn new(node: Arc<Node<M>>, index: usize, mailbox: usize, shared: Arc<Shared<M>>) -> Self {
        let (id, check_interval) = (WorkerId { node: index, mailbox }, shared.check_interval(None));
        let (state, last_activity) = (ConnectionState::NoConnection, Instant::now());
        Self {
            node,
            id,
            shared,
            state,
            last_activity,
            last_reachable: last_activity,
            incarnation: None,
            original_timeouts: None,
            check_interval,
        }
    }

    pub(super) fn run(mut self, tasks: &Receiver<Task<M>>) {
        while let Some(task) = self.next_task(tasks) {
            let reply = match task {
                Task::TakeBack(guard) => {
                    self.take_back(guard);
                    continue;
                }
                // Nobody wants it any more.
                _ if self.shared.mailboxes.is_detached(self.id.mailbox) => return,
                Task::Execute(command) => self.execute(command),
                Task::Lend { reads_server_info } => self.lend(reads_server_info),
                Task::Describe => Reply::Described(self.describe()),
            };
            match self.shared.mailboxes.deliver(self.id.mailbox, reply) {
                Ok(()) => {}
                Err(Reply::Lent(guard, _)) => return self.take_back(guard),
                Err(_) => return,
            }
        }
    }

    fn take_back(&mut self, guard: Box<NodeGuard<M>>) {
        if let ConnectionState::Lent(_, last_activity) = self.state {
            self.last_activity = last_activity;
        }
        self.state = ConnectionState::Locked(guard);
    }

    /// Waits for the next task. Now and then, it checks the session.
    fn next_task(&mut self, tasks: &Receiver<Task<M>>) -> Option<Task<M>> {
        loop {
            // Tasks don't put it off.
            let left = self.check_interval.saturating_sub(self.last_activity.elapsed());
            if !left.is_zero() {
                match tasks.recv_timeout(left) {
                    Ok(task) => return Some(task),
                    Err(RecvTimeoutError::Disconnected) => return None,
                    Err(RecvTimeoutError::Timeout) => {}
                }
            }
            self.check_session();
            self.last_activity = Instant::now();
        }
    }

    /// Checks whether the session still holds the lock, which also keeps it from being idle for too long. If it does
    /// not, tries to acquire the lock again while the closure runs.
    fn check_session(&mut self) {
        let (members, sent_at) = (self.shared.members.clone(), Instant::now());
        match self.state {
            _ if members.is_forfeited() => return self.release_and_check_in(),
            ConnectionState::NoConnection | ConnectionState::Connected(_) if members.is_section_running() => {
                return self.try_to_join();
            }
            ConnectionState::NoConnection | ConnectionState::Connected(_) => return self.keep_alive(),
            ConnectionState::Locked(_) | ConnectionState::Lent(..) => {}
        }
        match self.still_holds() {
            Some(Ok(())) => {
                self.node.note_response();
                members.record_confirmation(self.id, sent_at);
            }
            Some(Err(reason)) => {
                members.record_loss(self.id, reason);
                // The closure still has the connection of one that was lent.
                if matches!(self.state, ConnectionState::Locked(_)) {
                    self.release_and_check_in();
                }
            }
            None if self.node.is_only_busy() => members.reset_silence(self.id),
            None => return self.forfeit_if_unreachable(),
        }
        self.last_reachable = sent_at;
    }

    /// The closure probably hangs on its home, and would keep everybody else waiting for the other nodes.
    fn forfeit_if_unreachable(&self) {
        if self.last_reachable.elapsed().as_secs() >= self.shared.idle_limit.seconds() {
            self.shared
                .members
                .forfeit_lock(format!("the home `{}` was unreachable for the idle limit", self.node.name));
            self.shared.admission.upgrade().inspect(|admission| admission.end());
        }
    }

    fn try_to_join(&mut self) {
        if matches!(self.state, ConnectionState::NoConnection) && self.node.check_usable().is_ok() {
            // Nobody waits for it.
            self.node.increment_detached();
            let connecting = scopeguard::guard(self.node.clone(), |node| node.decrement_detached());
            self.connect();
            drop(connecting);
        }
        if matches!(self.state, ConnectionState::Connected(_)) && matches!(self.acquire_now(), Reply::Granted) {
            self.shared.members.add_candidate(self.id);
        }
    }

    fn keep_alive(&mut self) {
        if let ConnectionState::Connected(conn) = &mut self.state
            && ready(ping::<Blocking, _>(conn)).is_err()
        {
            self.release_and_check_in();
        }
    }

    /// `None`: it could not be queried. The error is why it does not.
    fn still_holds(&mut self) -> Option<Result<(), String>> {
        let (session, holds) = match &mut self.state {
            ConnectionState::Locked(guard) => match guard.still_holds() {
                Ok(holds) => (guard.connection_id(), holds),
                Err(error) => return Some(Err(failure_reason(&error))),
            },
            // Any session can query the holder of a lock.
            ConnectionState::Lent(session, _) => {
                let (session, incarnation, shared) = (*session, self.incarnation.clone()?, self.shared.clone());
                let query = move |conn: &mut _| {
                    let (lock_status, server) = ready(held_on::<Blocking, _>(conn, shared.name())).ok()?;
                    Some(server.is_still(&incarnation) && lock_status.holder == Some(session))
                };
                let mut response = self.node.query_with_timeout(query.clone());
                if response == Err(RecvTimeoutError::Timeout) {
                    // Perhaps only that connection was forgotten on the way.
                    response = self.node.query_with_timeout(query);
                }
                (session, response.ok()?)
            }
            ConnectionState::NoConnection | ConnectionState::Connected(_) => return None,
        };
        Some(if holds { Ok(()) } else { Err(no_longer_held(session)) })
    }

    fn execute(&mut self, command: Command) -> Reply<M> {
        match command {
            Command::Connect => self.connect(),
            Command::Acquire => self.acquire_now(),
            Command::Wait => self.acquire(self.shared.deadline.remaining()),
            Command::Release => self.release(),
        }
    }

    fn connect(&mut self) -> Reply<M> {
        // The limit of those that wait for this thread includes the queries below.
        let mut conn = match self.node.pool.get_timeout(self.node.answer_within * 9 / 10) {
            Ok(conn) => conn,
            Err(error) => {
                if self.node.is_pool_exhausted() {
                    return Reply::Failed(pool_is_full());
                }
                self.node.mark_down(&NodeState::Failed(error.to_string()));
                return failed(error);
            }
        };
        let server_info = match self.node.server_info(&mut conn) {
            Ok(server_info) => server_info,
            Err(error) => return failed(error),
        };
        self.node.note_response();
        if let Some(before) = self.node.previous_server(&server_info.id) {
            return failed(format!(
                "its pool now connects to server {} instead of {}; restart the program if that is intended",
                server_info.id.0, before.0
            ));
        }
        // Timeouts that are short enough need not be set or restored.
        self.original_timeouts =
            Some(server_info.timeouts).filter(|&now| now != now.at_most(self.shared.idle_limit.seconds()));
        if self.original_timeouts.is_some()
            && let Err(error) =
                ready(shorten_timeouts::<Blocking, _>(&mut conn, server_info.timeouts, self.shared.idle_limit))
        {
            self.discard(conn);
            return failed(error);
        }
        self.check_interval = self.shared.check_interval(Some(server_info.timeouts));
        self.shared.members.set_max_silence(self.id, self.check_interval * MAX_MISSED_CHECKS);
        self.incarnation = Some(server_info.incarnation.clone());
        self.last_activity = Instant::now();
        self.state = ConnectionState::Connected(conn);
        Reply::Connected(server_info)
    }

    fn acquire_now(&mut self) -> Reply<M> {
        self.acquire(Timeout::After(Duration::ZERO))
    }

    fn acquire(&mut self, timeout: Timeout) -> Reply<M> {
        let ConnectionState::Connected(conn) = std::mem::replace(&mut self.state, ConnectionState::NoConnection) else {
            return failed("its connection was lost");
        };
        let mut lock = self.shared.lock.clone();
        lock.timeout = timeout;
        let acquired = lock.acquire_unexplained(conn);
        // It may have waited for long, and has not been silent since.
        self.last_activity = Instant::now();
        match acquired {
            Ok(guard) => {
                self.state = ConnectionState::Locked(Box::new(guard));
                Reply::Granted
            }
            Err(refused) if refused.error.is_timeout() => {
                self.state = ConnectionState::Connected(refused.conn);
                Reply::Busy
            }
            Err(refused) => {
                self.discard(refused.conn);
                failed(failure_reason(&refused.error))
            }
        }
    }

    fn release(&mut self) -> Reply<M> {
        let ConnectionState::Locked(guard) = std::mem::replace(&mut self.state, ConnectionState::NoConnection) else {
            return failed("its session was lost");
        };
        let (conn, left_open) = match guard.release_quietly() {
            Ok(conn) => (conn, false),
            // It was rolled back, and the lock was held.
            Err(GuardError { conn, error: NamedLockError::TransactionLeftOpen { .. } }) => (conn, true),
            Err(failure) => {
                self.discard(failure.conn);
                return failed(failure_reason(&failure.error));
            }
        };
        self.state = ConnectionState::Connected(conn);
        Reply::Released { left_open }
    }

    fn lend(&mut self, reads_server_info: bool) -> Reply<M> {
        let ConnectionState::Locked(mut guard) = std::mem::replace(&mut self.state, ConnectionState::NoConnection)
        else {
            return failed("its session was lost");
        };
        match reads_server_info.then(|| self.node.server_info(&mut guard)).transpose() {
            Ok(server_info) => {
                // Whatever becomes of it there, no other user of the pool gets it with these timeouts.
                if let Some(before) = self.original_timeouts.take() {
                    guard.active_mut().tracker().restore_later(before);
                }
                self.state = ConnectionState::Lent(guard.connection_id(), self.last_activity);
                self.last_reachable = Instant::now();
                Reply::Lent(guard, server_info)
            }
            Err(error) => {
                self.state = ConnectionState::Locked(guard);
                self.release_and_check_in();
                failed(error)
            }
        }
    }

    fn describe(&mut self) -> NodeState {
        let ConnectionState::Connected(conn) = &mut self.state else { return NodeState::NotAsked };
        match ready(describe_holder::<Blocking, _>(conn, self.shared.name())) {
            Ok(Some(session)) => NodeState::HeldBy(Box::new(session)),
            Ok(None) => NodeState::Free,
            Err(error) => NodeState::Failed(error.to_string()),
        }
    }
}

impl<M> Worker<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    fn release_and_check_in(&mut self) {
        match std::mem::replace(&mut self.state, ConnectionState::NoConnection) {
            ConnectionState::Connected(conn) => self.check_in(conn),
            ConnectionState::Locked(guard) => match guard.release_quietly() {
                Ok(conn) => self.check_in(conn),
                Err(failure) => {
                    let (name, reason) = (&self.node.name, failure_reason(&failure.error));
                    warn!(target: TARGET, node = name.as_str(); "{} on node `{name}`: {reason}", self.shared.lock.locks());
                    self.discard(failure.conn);
                }
            },
            ConnectionState::NoConnection | ConnectionState::Lent(..) => {}
        }
    }

    /// Nothing may panic here again, not even a hook. The session is killed, because its timeouts are short.
    fn kill_after_panic(&mut self) {
        match std::mem::replace(&mut self.state, ConnectionState::NoConnection) {
            ConnectionState::Connected(mut conn) => kill_silently(&mut conn),
            ConnectionState::Locked(mut guard) => kill_silently(&mut **guard),
            ConnectionState::NoConnection | ConnectionState::Lent(..) => {}
        }
    }

    /// Kills the session, since its pool may ignore the mark of a broken connection.
    fn discard(&mut self, mut conn: PooledConnection<M>) {
        self.original_timeouts = None;
        kill_silently(&mut conn);
    }

    /// To its pool, as it was.
    fn check_in(&mut self, mut conn: PooledConnection<M>) {
        if status::depth(&mut conn).is_err() {
            self.discard(conn);
        } else if let Some(before) = self.original_timeouts.take() {
            ready(restore_timeouts::<Blocking, _>(&mut conn, before));
        }
    }
}

impl<M> Drop for Worker<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// Also after a panic of a hook of the application.
    fn drop(&mut self) {
        let (node, shared, mailbox) = (self.node.clone(), self.shared.clone(), self.id.mailbox);
        // Also if a hook panics here.
        let _close_mailbox = scopeguard::guard((), |()| {
            if shared.mailboxes.close(mailbox) {
                node.decrement_detached();
            }
        });
        if thread::panicking() {
            let _ = self.shared.mailboxes.deliver(self.id.mailbox, failed("its thread has panicked"));
            self.kill_after_panic();
        } else {
            self.release_and_check_in();
        }
    }
}

fn failed<M>(reason: impl ToString) -> Reply<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    Reply::Failed(NodeState::Failed(reason.to_string()))
}
