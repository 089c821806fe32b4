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
    error::{NodeState, no_longer_held, reason},
    members::Voice,
    message::{Common, Guard, Reply, Task},
    node::{Node, pool_is_full},
    protocol::Order,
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
const NO_RESPONSE: u32 = 2;

/// The thread of a link.
pub(super) struct Worker<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    node: Arc<Node<M>>,
    voice: Voice,
    common: Arc<Common<M>>,
    seat: Seat<M>,
    /// When the session was last sent a statement.
    queried: Instant,
    /// When the server was last known to be reachable, while the closure has its connection.
    reached: Instant,
    /// The server that the connection leads to.
    run: Option<ServerIncarnation>,
    /// The session's timeouts before they were shortened.
    timeouts: Option<Timeouts>,
    /// How often the session is queried.
    interval: Duration,
}

enum Seat<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    Empty,
    Connected(PooledConnection<M>),
    Holding(Box<Guard<M>>),
    /// The closure has the guard of this session, which was last queried at that moment. Since then, other sessions
    /// check its lock.
    Lent(ConnectionId, Instant),
}

impl<M> Worker<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    pub(super) fn new(node: Arc<Node<M>>, index: usize, slot: usize, common: Arc<Common<M>>) -> Self {
        let (voice, interval) = (Voice { node: index, thread: slot }, common.interval(None));
        let (seat, queried) = (Seat::Empty, Instant::now());
        Self { node, voice, common, seat, queried, reached: queried, run: None, timeouts: None, interval }
    }

    pub(super) fn serve(mut self, tasks: &Receiver<Task<M>>) {
        while let Some(task) = self.next(tasks) {
            let reply = match task {
                Task::TakeBack(guard) => {
                    self.take_back(guard);
                    continue;
                }
                // Nobody wants it any more.
                _ if self.common.responses.is_abandoned(self.voice.thread) => return,
                Task::Execute(order) => self.carry_out(order),
                Task::Lend { reads_server_info } => self.lend(reads_server_info),
                Task::Describe => Reply::Described(self.describe()),
            };
            match self.common.responses.respond(self.voice.thread, reply) {
                Ok(()) => {}
                Err(Reply::Lent(guard, _)) => return self.take_back(guard),
                Err(_) => return,
            }
        }
    }

    fn take_back(&mut self, guard: Box<Guard<M>>) {
        if let Seat::Lent(_, queried) = self.seat {
            self.queried = queried;
        }
        self.seat = Seat::Holding(guard);
    }

    /// Waits for the next task. Now and then, it checks the session.
    fn next(&mut self, tasks: &Receiver<Task<M>>) -> Option<Task<M>> {
        loop {
            // Tasks don't put it off.
            let left = self.interval.saturating_sub(self.queried.elapsed());
            if !left.is_zero() {
                match tasks.recv_timeout(left) {
                    Ok(task) => return Some(task),
                    Err(RecvTimeoutError::Disconnected) => return None,
                    Err(RecvTimeoutError::Timeout) => {}
                }
            }
            self.check_session();
            self.queried = Instant::now();
        }
    }

    /// Checks whether the session still holds the lock, which also keeps it from being idle for too long. If it does
    /// not, tries to acquire the lock again while the closure runs.
    fn check_session(&mut self) {
        let (members, sent) = (self.common.members.clone(), Instant::now());
        match self.seat {
            _ if members.is_abandoned() => return self.leave(),
            Seat::Empty | Seat::Connected(_) if members.is_open() => return self.join(),
            Seat::Empty | Seat::Connected(_) => return self.keep_alive(),
            Seat::Holding(_) | Seat::Lent(..) => {}
        }
        match self.still_holds() {
            Some(Ok(())) => {
                self.node.note_response();
                members.hear(self.voice, sent);
            }
            Some(Err(reason)) => {
                members.lose(self.voice, reason);
                // The closure still has the connection of one that was lent.
                if matches!(self.seat, Seat::Holding(_)) {
                    self.leave();
                }
            }
            None if self.node.is_only_busy() => members.excuse(self.voice),
            None => return self.abandon_if_unreachable(),
        }
        self.reached = sent;
    }

    /// The closure probably hangs on its home, and would keep everybody else waiting for the other nodes.
    fn abandon_if_unreachable(&self) {
        if self.reached.elapsed().as_secs() >= self.common.limit.seconds() {
            self.common.members.abandon(format!("the home `{}` was unreachable for the idle limit", self.node.name));
            self.common.admission.upgrade().inspect(|admission| admission.end());
        }
    }

    fn join(&mut self) {
        if matches!(self.seat, Seat::Empty) && self.node.check_up().is_ok() {
            // Nobody waits for it.
            self.node.add_abandoned();
            let connecting = scopeguard::guard(self.node.clone(), |node| node.end_abandoned());
            self.connect();
            drop(connecting);
        }
        if matches!(self.seat, Seat::Connected(_)) && matches!(self.acquire_now(), Reply::Granted) {
            self.common.members.acquire(self.voice);
        }
    }

    fn keep_alive(&mut self) {
        if let Seat::Connected(conn) = &mut self.seat
            && ready(ping::<Blocking, _>(conn)).is_err()
        {
            self.leave();
        }
    }

    /// `None`: it could not be queried. The error is why it does not.
    fn still_holds(&mut self) -> Option<Result<(), String>> {
        let (session, holds) = match &mut self.seat {
            Seat::Holding(guard) => match guard.still_holds() {
                Ok(holds) => (guard.connection_id(), holds),
                Err(error) => return Some(Err(reason(&error))),
            },
            // Any session can query the holder of a lock.
            Seat::Lent(session, _) => {
                let (session, run, common) = (*session, self.run.clone()?, self.common.clone());
                let query = move |conn: &mut _| {
                    let (found, server) = ready(held_on::<Blocking, _>(conn, common.name())).ok()?;
                    Some(server.is_still(&run) && found.holder == Some(session))
                };
                let mut response = self.node.query(query.clone());
                if response == Err(RecvTimeoutError::Timeout) {
                    // Perhaps only that connection was forgotten on the way.
                    response = self.node.query(query);
                }
                (session, response.ok()?)
            }
            Seat::Empty | Seat::Connected(_) => return None,
        };
        Some(if holds { Ok(()) } else { Err(no_longer_held(session)) })
    }

    fn carry_out(&mut self, order: Order) -> Reply<M> {
        match order {
            Order::Connect => self.connect(),
            Order::Acquire => self.acquire_now(),
            Order::Wait => self.acquire(self.common.deadline.remaining()),
            Order::Release => self.release(),
        }
    }

    fn connect(&mut self) -> Reply<M> {
        // The limit of those that wait for this thread includes the queries below.
        let mut conn = match self.node.pool.get_timeout(self.node.answer_within * 9 / 10) {
            Ok(conn) => conn,
            Err(error) => {
                if self.node.is_exhausted() {
                    return Reply::Failed(pool_is_full());
                }
                self.node.mark_down(&NodeState::Failed(error.to_string()));
                return failed(error);
            }
        };
        let found = match self.node.server_info(&mut conn) {
            Ok(found) => found,
            Err(error) => return failed(error),
        };
        self.node.note_response();
        if let Some(before) = self.node.moved_from(&found.place) {
            return failed(format!(
                "its pool now connects to server {} instead of {}; restart the program if that is intended",
                found.place.0, before.0
            ));
        }
        // Timeouts that are short enough need not be set or restored.
        self.timeouts = Some(found.timeouts).filter(|&now| now != now.at_most(self.common.limit.seconds()));
        if self.timeouts.is_some()
            && let Err(error) = ready(shorten_timeouts::<Blocking, _>(&mut conn, found.timeouts, self.common.limit))
        {
            self.discard(conn);
            return failed(error);
        }
        self.interval = self.common.interval(Some(found.timeouts));
        self.common.members.set_longest_silence(self.voice, self.interval * NO_RESPONSE);
        self.run = Some(found.run.clone());
        self.queried = Instant::now();
        self.seat = Seat::Connected(conn);
        Reply::Connected(found)
    }

    fn acquire_now(&mut self) -> Reply<M> {
        self.acquire(Timeout::After(Duration::ZERO))
    }

    fn acquire(&mut self, timeout: Timeout) -> Reply<M> {
        let Seat::Connected(conn) = std::mem::replace(&mut self.seat, Seat::Empty) else {
            return failed("its connection was lost");
        };
        let mut lock = self.common.lock.clone();
        lock.timeout = timeout;
        let acquired = lock.acquire_unexplained(conn);
        // It may have waited for long, and has not been silent since.
        self.queried = Instant::now();
        match acquired {
            Ok(guard) => {
                self.seat = Seat::Holding(Box::new(guard));
                Reply::Granted
            }
            Err(refused) if refused.error.is_timeout() => {
                self.seat = Seat::Connected(refused.conn);
                Reply::Busy
            }
            Err(refused) => {
                self.discard(refused.conn);
                failed(reason(&refused.error))
            }
        }
    }

    fn release(&mut self) -> Reply<M> {
        let Seat::Holding(guard) = std::mem::replace(&mut self.seat, Seat::Empty) else {
            return failed("its session was lost");
        };
        let (conn, left_open) = match guard.release_quietly() {
            Ok(conn) => (conn, false),
            // It was rolled back, and the lock was held.
            Err(GuardError { conn, error: NamedLockError::TransactionLeftOpen { .. } }) => (conn, true),
            Err(failure) => {
                self.discard(failure.conn);
                return failed(reason(&failure.error));
            }
        };
        self.seat = Seat::Connected(conn);
        Reply::Released { left_open }
    }

    fn lend(&mut self, reads_server_info: bool) -> Reply<M> {
        let Seat::Holding(mut guard) = std::mem::replace(&mut self.seat, Seat::Empty) else {
            return failed("its session was lost");
        };
        match reads_server_info.then(|| self.node.server_info(&mut guard)).transpose() {
            Ok(found) => {
                // Whatever becomes of it there, no other user of the pool gets it with these timeouts.
                if let Some(before) = self.timeouts.take() {
                    guard.active_mut().tracker().restore_later(before);
                }
                self.seat = Seat::Lent(guard.connection_id(), self.queried);
                self.reached = Instant::now();
                Reply::Lent(guard, found)
            }
            Err(error) => {
                self.seat = Seat::Holding(guard);
                self.leave();
                failed(error)
            }
        }
    }

    fn describe(&mut self) -> NodeState {
        let Seat::Connected(conn) = &mut self.seat else { return NodeState::NotAsked };
        match ready(describe_holder::<Blocking, _>(conn, self.common.name())) {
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
    fn leave(&mut self) {
        match std::mem::replace(&mut self.seat, Seat::Empty) {
            Seat::Connected(conn) => self.put_back(conn),
            Seat::Holding(guard) => match guard.release_quietly() {
                Ok(conn) => self.put_back(conn),
                Err(failure) => {
                    let (name, reason) = (&self.node.name, reason(&failure.error));
                    warn!(target: TARGET, node = name.as_str(); "{} on node `{name}`: {reason}", self.common.lock.locks());
                    self.discard(failure.conn);
                }
            },
            Seat::Empty | Seat::Lent(..) => {}
        }
    }

    /// Nothing may panic here again, not even a hook. The session is killed, because its timeouts are short.
    fn drop_broken(&mut self) {
        match std::mem::replace(&mut self.seat, Seat::Empty) {
            Seat::Connected(mut conn) => kill_silently(&mut conn),
            Seat::Holding(mut guard) => kill_silently(&mut **guard),
            Seat::Empty | Seat::Lent(..) => {}
        }
    }

    /// Kills the session, since its pool may ignore the mark of a broken connection.
    fn discard(&mut self, mut conn: PooledConnection<M>) {
        self.timeouts = None;
        kill_silently(&mut conn);
    }

    /// To its pool, as it was.
    fn put_back(&mut self, mut conn: PooledConnection<M>) {
        if status::depth(&mut conn).is_err() {
            self.discard(conn);
        } else if let Some(before) = self.timeouts.take() {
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
        let (node, common, thread) = (self.node.clone(), self.common.clone(), self.voice.thread);
        // Also if a hook panics here.
        let _last = scopeguard::guard((), |()| {
            if common.responses.leave(thread) {
                node.end_abandoned();
            }
        });
        if thread::panicking() {
            let _ = self.common.responses.respond(self.voice.thread, failed("its thread has panicked"));
            self.drop_broken();
        } else {
            self.leave();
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
