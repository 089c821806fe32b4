//! The worker thread, which owns the connection to one node for one `Attempt`. An `Attempt` is one try to acquire the
//! lock on a majority of the nodes. If it succeeds, it lives on until the lock is released.
//!
//! A worker executes the tasks that the `Attempt` sends to it. Between tasks, it periodically checks its session and
//! reports the result to the `MemberTracker`. When the `Attempt` drops the worker's handle or stops waiting for its
//! reply, the worker releases its lock, puts its connection back into the pool, and exits.

use std::{
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use diesel::{
    r2d2::{ManageConnection, PooledConnection},
    result::QueryResult,
};
use log::warn;

use super::{
    error::{NodeState, failure_reason, no_longer_held},
    member_tracker::WorkerId,
    message::{NodeGuard, Reply, Shared, Task},
    node::{Node, pool_is_full},
    protocol::Command,
    sql::{self, Cluster},
    transaction::{has_raw_transaction, require_transaction},
};
use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
        transaction::roll_back,
        transaction_manager::TransactionStatus,
    },
    error::{NamedLockError, guard::GuardError},
    escape::Escaped,
    lock::blocking::section::kill_silently,
    section::{
        idle_limit::{restore_timeouts, shorten_timeouts},
        log_line::TARGET,
        queries::{describe_holder, held_on, ping},
    },
    statement::{holder::ServerIncarnation, timeouts::Timeouts},
    time::Timeout,
    value_types::ConnectionId,
};

/// A node counts as lost after this many check intervals without a confirmation. By comparison, the server frees the
/// lock of a silent session only after the session's whole `wait_timeout`, which is three intervals.
const MAX_MISSED_CHECKS: u32 = 2;

/// A wait without a deadline is renewed after this many idle limits. Each renewal moves the session to the end of the
/// server's queue, so it should be rare.
const IDLE_LIMITS_PER_WAIT: u64 = 10;

/// The state of the thread that does the I/O with one node on behalf of an `Attempt`.
pub(super) struct Worker<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    node: Arc<Node<M>>,
    id: WorkerId,
    shared: Arc<Shared<M>>,
    state: ConnectionState<M>,
    /// When the worker last connected, tried to acquire the lock, or ran a periodic check. The next check is due one
    /// `check_interval` later. The closure's own statements don't update this.
    last_activity: Instant,
    /// When the server last counted as reachable. This is used only while the connection is lent to the closure, to
    /// decide when to forfeit the lock.
    last_reachable: Instant,
    /// The identity of the server process that the worker connected to. After a restart, a different session may have
    /// the same connection ID. So a check from another connection also verifies that the server has not restarted.
    incarnation: Option<ServerIncarnation>,
    /// The timeouts to restore before the connection returns to its pool. This is `None` if they were not shortened,
    /// or if the lock's guard has taken over restoring them.
    original_timeouts: Option<Timeouts>,
    /// The time between two periodic checks of the session.
    check_interval: Duration,
    /// Whether [`repair`](Self::repair) has removed the connection's mark as broken. The connection must still not
    /// return to its pool.
    was_broken: bool,
}

/// The state of a worker's connection and of its lock.
enum ConnectionState<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// The worker has not connected yet, or no longer has its connection.
    NoConnection,
    /// The worker has a connection whose session does not hold the lock.
    Connected(PooledConnection<M>),
    /// The session has acquired the lock, and the worker has its guard.
    Locked(Box<NodeGuard<M>>),
    /// The guard and its connection are lent to the closure, so the worker checks the lock from other connections. The
    /// fields are the ID of the lent session and the value of `last_activity` when it was lent.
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
            was_broken: false,
        }
    }

    /// Executes tasks until the `Attempt` drops the worker's handle or stops waiting for a reply.
    pub(super) fn run(mut self, tasks: &Receiver<Task<M>>) {
        while let Some(task) = self.next_task(tasks) {
            let reply = match task {
                Task::TakeBack(guard) => {
                    self.take_back(guard);
                    continue;
                }
                // The `Attempt` has already stopped waiting for this task, so exit without executing it.
                _ if self.shared.mailboxes.is_detached(self.id.mailbox) => return,
                Task::Execute(command) => self.execute(command),
                Task::Lend { reads_server_info, keeps_transaction } => self.lend(reads_server_info, keeps_transaction),
                Task::FindRawTransaction => self.find_raw_transaction(),
                Task::CatchUp(cluster) => self.catch_up(cluster),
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
        // While the connection was lent, the checks ran on other connections and did not keep this session alive.
        // Restore the earlier `last_activity`, so that an overdue check of the session runs immediately.
        if let ConnectionState::Lent(_, last_activity) = self.state {
            self.last_activity = last_activity;
        }
        self.state = ConnectionState::Locked(guard);
    }

    /// Waits for the next task, and runs the periodic checks of the session in the meantime. Returns `None` once the
    /// `Attempt` has dropped the worker's handle.
    fn next_task(&mut self, tasks: &Receiver<Task<M>>) -> Option<Task<M>> {
        loop {
            // Measure from `last_activity` rather than from the last task, so that frequent tasks can't postpone the
            // check forever.
            let left = self.check_interval.saturating_sub(self.last_activity.elapsed());
            if !left.is_zero() {
                match tasks.recv_timeout(left) {
                    Ok(task) => return Some(task),
                    Err(RecvTimeoutError::Disconnected) => return None,
                    Err(RecvTimeoutError::Timeout) => {}
                }
            }
            let sent_at = Instant::now();
            let is_confirmed = self.check_session();
            // After a confirmation, the node's silence counts from `sent_at`, so schedule the next check from then too.
            // Otherwise two short stalls could add up to a loss. But if the check took a whole interval, pause anyway,
            // so that slow checks can't starve the tasks.
            let counts_from_sending = is_confirmed && sent_at.elapsed() < self.check_interval;
            self.last_activity = if counts_from_sending { sent_at } else { Instant::now() };
        }
    }

    /// Runs the periodic check, which also keeps the worker's session from timing out.
    ///
    /// If the session has acquired the lock, the worker verifies that the session still holds it, and reports the
    /// result. A worker without the lock tries to acquire it while the section is running. Before and after the
    /// section, such a worker only pings its connection. If the section has forfeited its lock, the worker releases the
    /// lock instead of checking anything. Returns whether the server has confirmed the lock.
    fn check_session(&mut self) -> bool {
        let members = self.shared.members.clone();
        match self.state {
            _ if members.is_forfeited() => self.release_and_check_in(),
            ConnectionState::NoConnection | ConnectionState::Connected(_) if members.is_section_running() => {
                self.try_to_join();
            }
            ConnectionState::NoConnection | ConnectionState::Connected(_) => self.keep_alive(),
            ConnectionState::Locked(_) | ConnectionState::Lent(..) => return self.check_lock(),
        }
        false
    }

    /// Verifies that the session still holds the lock, and reports the result to the `MemberTracker`. Returns whether
    /// the server has confirmed the lock.
    fn check_lock(&mut self) -> bool {
        let (members, sent_at) = (self.shared.members.clone(), Instant::now());
        let response = self.still_holds();
        let is_confirmed = response == Some(Ok(()));
        match response {
            Some(Ok(())) => {
                self.node.note_response();
                members.record_confirmation(self.id, sent_at);
            }
            Some(Err(reason)) => {
                members.record_loss(self.id, reason);
                // A lent connection can't be cleaned up here, because the closure is still using it.
                if matches!(self.state, ConnectionState::Locked(_)) {
                    self.release_and_check_in();
                }
            }
            None if self.node.is_only_busy() => members.reset_silence(self.id),
            None => {
                self.forfeit_if_unreachable();
                return false;
            }
        }
        self.last_reachable = sent_at;
        is_confirmed
    }

    /// Forfeits the lock on all nodes if this node has been unreachable for the idle limit. The closure is using this
    /// node's connection, and is probably blocked on it. If we kept the lock on the remaining nodes, every other client
    /// would have to keep waiting.
    fn forfeit_if_unreachable(&self) {
        if self.last_reachable.elapsed().as_secs() >= self.shared.idle_limit.seconds() {
            self.shared
                .members
                .forfeit_lock(format!("the home `{}` was unreachable for the idle limit", self.node.name));
            self.shared.admission.upgrade().inspect(|admission| admission.end());
        }
    }

    /// Tries to acquire the lock on this node during the section, connecting first if necessary. If that succeeds, the
    /// node becomes a candidate for membership.
    fn try_to_join(&mut self) {
        if matches!(self.state, ConnectionState::NoConnection) && self.node.check_usable().is_ok() {
            // Connecting may hang, and the `Attempt` that owns this worker is not waiting for a reply. So count this
            // worker as detached until `connect` returns.
            self.node.increment_detached();
            let connecting = scopeguard::guard(self.node.clone(), |node| node.decrement_detached());
            self.connect();
            drop(connecting);
        }
        // Queue for the lock, because waiting clients can pass it from one to the next, so that it is never free. This
        // can't cause a deadlock, since the section does not wait for this worker. A lost section has no use for the
        // node.
        let timeout = Timeout::After(if self.shared.members.is_lost() { Duration::ZERO } else { self.check_interval });
        if matches!(self.state, ConnectionState::Connected(_)) && matches!(self.acquire(timeout), Reply::Granted) {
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

    /// Checks whether the session still holds the lock. Returns `Some(Err(reason))` if the lock must be treated as
    /// lost, and `None` if the check could not be made.
    fn still_holds(&mut self) -> Option<Result<(), String>> {
        let (session, holds) = match &mut self.state {
            ConnectionState::Locked(guard) => match guard.still_holds() {
                Ok(holds) => (guard.connection_id(), holds),
                Err(error) => return Some(Err(failure_reason(&error))),
            },
            // The closure is using our connection, so use another connection from the pool to find out which session
            // holds the lock.
            ConnectionState::Lent(session, _) => {
                let (session, incarnation, shared) = (*session, self.incarnation.clone()?, self.shared.clone());
                let query = move |conn: &mut _| {
                    let (lock_status, server) = ready(held_on::<Blocking, _>(conn, shared.name())).ok()?;
                    Some(server.is_same_as(&incarnation) && lock_status.holder == Some(session))
                };
                let mut response = self.node.query_with_timeout(query.clone());
                if response == Err(RecvTimeoutError::Timeout) {
                    // The server may be healthy, and a firewall or NAT may have dropped only that one connection. Retry
                    // once on another connection.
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
            Command::Refresh => self.refresh(),
            Command::Acquire => self.acquire(Timeout::After(Duration::ZERO)),
            Command::Wait if self.shared.deadline.instant().is_none() => self.wait_until_detached(),
            Command::Wait => self.acquire(self.shared.deadline.remaining()),
            Command::WaitBriefly => self.acquire(Timeout::After(self.shared.deadline.at_most(self.node.answer_within))),
            Command::Release => self.release(),
        }
    }

    /// Checks out a connection, verifies that it goes to the same server as before, and applies the idle limit.
    fn connect(&mut self) -> Reply<M> {
        // The `Attempt` that owns this worker waits up to `answer_within` for this whole function, so leave a tenth of
        // that time for the queries below.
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
            Err(error) => {
                // Discard the connection, because it may be dead. A pool that does not test connections at checkout
                // would hand it out again.
                self.discard(conn);
                return failed(error);
            }
        };
        self.node.note_response();
        if let Some(before) = self.node.previous_server(&server_info.id) {
            return failed(format!(
                "its pool now connects to server {} instead of {}; restart the program if that is intended",
                server_info.id.0, before.0
            ));
        }
        // If the session's timeouts are already within the idle limit, there is no need to shorten or restore them.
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

    /// Reads the server info again on the worker's session. If that fails, the connection may be dead, so this discards
    /// it. This never opens a new session, because the `Attempt` would assume that the new session holds the lock.
    fn refresh(&mut self) -> Reply<M> {
        let conn = match &mut self.state {
            ConnectionState::Connected(conn) => conn,
            ConnectionState::Locked(guard) => guard,
            ConnectionState::NoConnection | ConnectionState::Lent(..) => return failed("its connection was lost"),
        };
        match self.node.server_info(conn) {
            Ok(server_info) => Reply::Refreshed(server_info),
            Err(error) => {
                Blocking::mark_broken(conn);
                self.release_and_check_in();
                failed(error)
            }
        }
    }

    /// Waits for the lock without a deadline. The wait takes place in steps, so that the worker can exit if the
    /// `Attempt` has detached it after a stall. Otherwise it would keep its connection until the lock is free.
    fn wait_until_detached(&mut self) -> Reply<M> {
        let step = Timeout::After(Duration::from_secs(self.shared.idle_limit.seconds() * IDLE_LIMITS_PER_WAIT));
        loop {
            match self.acquire(step) {
                Reply::Busy if !self.shared.mailboxes.is_detached(self.id.mailbox) => {}
                reply => return reply,
            }
        }
    }

    fn acquire(&mut self, timeout: Timeout) -> Reply<M> {
        let ConnectionState::Connected(conn) = std::mem::replace(&mut self.state, ConnectionState::NoConnection) else {
            return failed("its connection was lost");
        };
        let mut lock = self.shared.lock.clone().allow_read_only();
        lock.timeout = timeout;
        let acquired = lock.acquire_without_holder_query(conn);
        // The wait for the lock may have been long, but the session was not idle during it. Schedule the next check
        // from now.
        self.last_activity = Instant::now();
        match acquired.map_err(GuardError::into_parts) {
            Ok(guard) => {
                self.state = ConnectionState::Locked(Box::new(guard));
                Reply::Granted
            }
            Err((conn, error)) if error.is_timeout() => {
                self.state = ConnectionState::Connected(conn);
                Reply::Busy
            }
            Err((conn, error)) => {
                self.discard(conn);
                failed(failure_reason(&error))
            }
        }
    }

    fn release(&mut self) -> Reply<M> {
        let ConnectionState::Locked(guard) = std::mem::replace(&mut self.state, ConnectionState::NoConnection) else {
            return failed("its session was lost");
        };
        let (conn, left_open) = match guard.release_quietly().map_err(GuardError::into_parts) {
            Ok(conn) => (conn, None),
            // The open transaction was rolled back, and the lock was held until the release, so this still counts as a
            // confirmation.
            Err((conn, error @ NamedLockError::TransactionLeftOpen { .. })) => (conn, Some(error)),
            Err((conn, error)) => {
                self.discard(conn);
                return failed(failure_reason(&error));
            }
        };
        self.state = ConnectionState::Connected(conn);
        Reply::Released { left_open }
    }

    fn lend(&mut self, reads_server_info: bool, keeps_transaction: bool) -> Reply<M> {
        let ConnectionState::Locked(mut guard) = std::mem::replace(&mut self.state, ConnectionState::NoConnection)
        else {
            return failed("its session was lost");
        };
        let prepared = if keeps_transaction { require_transaction(&mut **guard) } else { self.repair(&mut guard) };
        match prepared.and_then(|()| reads_server_info.then(|| self.node.server_info(&mut guard)).transpose()) {
            Ok(server_info) => {
                // Make the guard responsible for restoring the timeouts. Then, even if the guard never comes back to
                // this worker, the pool's next user does not get a connection with short timeouts.
                if let Some(before) = self.original_timeouts.take() {
                    guard.active_mut().tracker().set_timeouts_to_restore(before);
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

    /// If the connection is marked as broken, rolls back and removes the mark. A closure's panic leaves that mark, and
    /// so does a token that a read-only server has refused. Replacing the connection would give up the node's lock.
    fn repair(&mut self, conn: &mut PooledConnection<M>) -> QueryResult<()> {
        if Blocking::depth(conn).is_err() {
            self.was_broken = true;
            ready(roll_back::<Blocking, _>(conn))?;
            Blocking::set_no_transaction(conn);
        }
        Ok(())
    }

    fn find_raw_transaction(&mut self) -> Reply<M> {
        let ConnectionState::Locked(guard) = &mut self.state else { return failed("its session was lost") };
        has_raw_transaction(&mut ***guard).map_or_else(failed, Reply::RawTransaction)
    }

    fn catch_up(&mut self, cluster: Cluster) -> Reply<M> {
        let ConnectionState::Locked(guard) = &mut self.state else { return failed("its session was lost") };
        match sql::catch_up(&mut ***guard, cluster) {
            Ok(()) => Reply::CaughtUp,
            Err(error) => {
                Blocking::mark_broken(&mut ***guard);
                self.release_and_check_in();
                failed(error)
            }
        }
    }

    fn describe(&mut self) -> NodeState {
        let ConnectionState::Connected(conn) = &mut self.state else { return NodeState::NotAsked };
        match ready(describe_holder::<Blocking, _>(conn, self.shared.name())) {
            Ok(Some(session)) => NodeState::HeldBy(session.for_error()),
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
    /// Releases the lock if the worker has its guard, and puts the connection back into the pool. If the release fails,
    /// this logs the error and kills the session.
    fn release_and_check_in(&mut self) {
        match std::mem::replace(&mut self.state, ConnectionState::NoConnection) {
            ConnectionState::Connected(conn) => self.check_in(conn),
            ConnectionState::Locked(guard) => match guard.release_quietly() {
                Ok(conn) => self.check_in(conn),
                Err(failure) => {
                    let (name, reason) = (&self.node.name, failure_reason(&failure.error));
                    warn!(target: TARGET, node = name.as_str(); "{} on node `{}`: {reason}", self.shared.lock.locks(), Escaped(name));
                    self.discard(failure.into_parts().0);
                }
            },
            ConnectionState::NoConnection | ConnectionState::Lent(..) => {}
        }
    }

    /// Kills the session after a panic on this thread, so that the pool can't reuse it with its shortened timeouts. A
    /// second panic would abort the process, so the application's hooks must not run.
    fn kill_after_panic(&mut self) {
        match std::mem::replace(&mut self.state, ConnectionState::NoConnection) {
            ConnectionState::Connected(mut conn) => kill_silently(&mut conn),
            ConnectionState::Locked(mut guard) => kill_silently(&mut **guard),
            ConnectionState::NoConnection | ConnectionState::Lent(..) => {}
        }
    }

    /// Kills the session. Marking the connection as broken would not be enough, because the pool may ignore that.
    fn discard(&mut self, mut conn: PooledConnection<M>) {
        (self.original_timeouts, self.was_broken) = (None, false);
        kill_silently(&mut conn);
    }

    /// Restores the connection's original timeouts, and puts the connection back into its pool. If the connection is
    /// marked as broken, its session is killed instead.
    fn check_in(&mut self, mut conn: PooledConnection<M>) {
        if self.was_broken || Blocking::depth(&mut conn).is_err() {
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
    /// Releases the lock, disposes of the connection, and closes the worker's mailbox. This also runs if one of the
    /// application's hooks panics on the worker's thread.
    fn drop(&mut self) {
        let (node, shared, mailbox) = (self.node.clone(), self.shared.clone(), self.id.mailbox);
        let panicked = || failed::<M>("its thread has panicked");
        // Close the mailbox last, even if a hook panics during the cleanup below. The `Attempt` may have sent another
        // task in the meantime, and would otherwise wait for its reply until the lock's timeout.
        let _close_mailbox = scopeguard::guard((), |()| {
            if shared.mailboxes.close(mailbox, thread::panicking().then(panicked)) {
                node.decrement_detached();
            }
        });
        if thread::panicking() {
            let _ = self.shared.mailboxes.deliver(self.id.mailbox, panicked());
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
