//! Chooses the home of a section that has begun, and borrows the home's connection for the closure.
//!
//! The lock alone does not make the closure's reads current. A read-only node may be a replica that lags, so it is the
//! home only if the application has asked for that. A node of a cluster may not have applied the last holder's commit
//! yet, so it has to *catch up* first.

use std::{
    thread,
    time::{Duration, Instant},
};

use diesel::r2d2::{ManageConnection, PooledConnection};

use super::{Attempt, NotAcquired};
use crate::{
    driver::{blocking::Blocking, connection::AnyConnection, transaction_manager::TransactionStatus},
    error::NamedLockError,
    nesting::Origin,
    quorum::{
        error::{NodeState, QuorumError},
        message::{NodeGuard, Reply, Task},
        node_set::NodeSet,
        sql::Cluster,
        transaction::may_have_raw_transaction,
    },
    time::{Backoff, Deadline},
};

/// The home's index, and the guard that owns its connection.
pub(in crate::quorum) type Lent<M> = (usize, Box<NodeGuard<M>>);

/// The reason why no connection could be lent to the closure.
enum NotLent {
    Lost,
    /// Each member is read-only, or is one of the nodes in `behind`, which have failed to catch up.
    NoHome {
        behind: NodeSet,
    },
}

impl<M> Attempt<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    /// Borrows the home's connection for the only closure of a section. If that fails, this releases the lock.
    ///
    /// While the section holds every node, no other client could find a better home, so it keeps the lock and its turn,
    /// and waits. Otherwise the primary may be a node that only a new attempt or another client can get.
    pub(in crate::quorum) fn lend_to_section(&mut self) -> Result<Lent<M>, NotAcquired> {
        let (deadline, start) = (self.shared.deadline, Instant::now());
        let fresh = self.all_nodes().iter().filter(|node| self.records[*node].has_fresh_info()).collect();
        // The idle limit ends the wait, so that clients which need no writable home get their turns too.
        let keeps_waiting =
            |this: &Self, _| this.members().current() == this.all_nodes() && start.elapsed() < this.idle_limit();
        let failure = match self.lend_with_retry(deadline, fresh, keeps_waiting) {
            Ok(lent) => return Ok(lent),
            // `Lost` would tell the caller that the closure has run.
            Err(NotLent::Lost) => NotAcquired::Lost(self.no_majority()),
            Err(NotLent::NoHome { .. }) if self.is_writable_node_busy() => NotAcquired::HomeIsBusy,
            Err(NotLent::NoHome { .. }) => NotAcquired::NoHome(self.no_home(deadline)),
        };
        let _ = self.finish();
        Err(failure)
    }

    /// Borrows the home's connection for one of a guard's closures. The lock's timeout starts anew, and limits the wait
    /// for a node to catch up. This does not wait for a writable node, because the guard may never get one.
    pub(in crate::quorum) fn lend_to_guard(&mut self) -> Result<Lent<M>, QuorumError> {
        if std::mem::take(&mut self.is_home_broken) {
            // The worker will roll back before it lends that connection again.
            self.left_open = None;
        }
        if let Some(node) = self.open_transaction() {
            return self.lend_with_transaction(node);
        }
        let deadline = self.shared.lock.timeout.start();
        match self.lend_with_retry(deadline, NodeSet::default(), |_, behind| !behind.is_empty()) {
            Ok(lent) => Ok(lent),
            Err(NotLent::Lost) => Err(self.lost()),
            Err(NotLent::NoHome { .. }) => Err(self.no_home(deadline)),
        }
    }

    /// Borrows the connection on which an earlier closure has left a transaction open. No other session will do.
    fn lend_with_transaction(&mut self, node: usize) -> Result<Lent<M>, QuorumError> {
        let members = self.members().current();
        if !self.is_transaction_lost && members.contains(node) && self.quorum.rules.is_enough(members) {
            let task = Task::Lend { reads_server_info: false, keeps_transaction: true };
            match self.ask(node, task, self.quorum.answer_within) {
                Some(Reply::Lent(guard, _)) => return Ok((node, guard)),
                other => drop(self.replace_worker(node, other)),
            }
        }
        self.is_transaction_lost = true;
        self.update_member_states(NodeSet::default());
        Err(match self.members().is_lost() {
            true => self.lost(),
            false => QuorumError::TransactionLost { name: self.name().clone(), node: self.node_name(node) },
        })
    }

    /// Repeats [`lend`](Self::lend) until the deadline, as long as `keeps_waiting` returns `true`. That function
    /// receives the nodes that have failed to catch up.
    fn lend_with_retry(
        &mut self,
        deadline: Deadline,
        mut fresh: NodeSet,
        keeps_waiting: impl Fn(&Self, NodeSet) -> bool,
    ) -> Result<Lent<M>, NotLent> {
        let mut backoff = Backoff::new(self.quorum.answer_within.min(Duration::from_secs(1)));
        loop {
            match self.lend(deadline, std::mem::take(&mut fresh)) {
                Err(NotLent::NoHome { behind }) if !deadline.has_passed() && keeps_waiting(self, behind) => {
                    thread::sleep(deadline.at_most(backoff.next()));
                }
                result => return result,
            }
        }
    }

    /// Chooses the home, and borrows its connection. If that node fails, this tries the next suitable member.
    ///
    /// A server may have been promoted or demoted since it was last queried. So unless a node is in `fresh`, its worker
    /// reads the server info again, and the home is chosen anew.
    fn lend(&mut self, deadline: Deadline, mut fresh: NodeSet) -> Result<Lent<M>, NotLent> {
        let mut behind = NodeSet::default();
        while let Some(node) = self.home(fresh, behind) {
            let is_fixed = self.quorum.home == Some(node);
            let reads_server_info = !fresh.contains(node) && (!is_fixed || self.records[node].server_info.is_none());
            let task = Task::Lend { reads_server_info, keeps_transaction: false };
            let (guard, server_info) = match self.ask(node, task, self.quorum.answer_within) {
                Some(Reply::Lent(guard, server_info)) => (guard, server_info),
                other => {
                    self.replace_worker(node, other);
                    continue;
                }
            };
            fresh.insert(node);
            self.records[node].update_server_info(server_info);
            if self.home(fresh, behind) != Some(node) {
                self.workers.give_back(node, guard);
                continue;
            }
            let session = Some((node, guard.connection_id()));
            let cluster = self.records[node].server_info.as_ref().and_then(|info| info.cluster);
            let Some(cluster) = cluster.filter(|_| self.last_home != session) else {
                self.last_home = session;
                return Ok((node, guard));
            };
            // The worker needs its connection to keep the session alive during the wait.
            self.workers.give_back(node, guard);
            match self.catch_up(node, cluster, deadline) {
                Ok(()) => self.last_home = session,
                Err(reason) => {
                    behind.insert(node);
                    self.records[node].state = NodeState::Behind(reason);
                }
            }
            if !self.records[node].has_fresh_info() {
                fresh.remove(node);
            }
        }
        self.update_member_states(behind);
        let members = self.members().current();
        if !self.quorum.rules.is_enough(members) {
            return Err(NotLent::Lost);
        }
        for node in (members - behind).iter().filter(|_| self.quorum.rules.required.is_none()) {
            self.records[node].state = NodeState::ReadOnly;
        }
        Err(NotLent::NoHome { behind })
    }

    /// Chooses the home among the members that are not in `behind`. Returns `None` if none of them is suitable, or if
    /// the lock is lost.
    ///
    /// The first choice is the configured home, and then the first writable member. After those comes a member that is
    /// not in `fresh`, because it may have been promoted.
    fn home(&self, fresh: NodeSet, behind: NodeSet) -> Option<usize> {
        let (rules, members) = (self.quorum.rules, self.members().current());
        let usable = rules.required.map_or(members, NodeSet::only) - behind;
        let preferred = self.quorum.home.filter(|node| usable.contains(*node));
        let writable = usable.iter().find(|node| self.records[*node].is_writable());
        let read_only = usable.lowest().filter(|_| self.shared.lock.allows_read_only);
        preferred.or(writable).or((usable - fresh).lowest()).or(read_only).filter(|_| rules.is_enough(members))
    }

    fn open_transaction(&self) -> Option<usize> {
        self.left_open.as_ref().map(|(node, _)| *node)
    }

    /// Waits until `node` has applied everything that its cluster has committed so far, or returns why it has not.
    ///
    /// The server's wait can't be given a time limit, and a session that we abandon keeps its lock until that wait
    /// ends. So the member's own session waits only if its pool has no other connection.
    fn catch_up(&mut self, node: usize, cluster: Cluster, deadline: Deadline) -> Result<(), String> {
        let limit = deadline.at_most(self.idle_limit()).max(self.quorum.answer_within);
        if let Some(result) = self.quorum.nodes[node].catch_up(cluster, limit) {
            return result;
        }
        match self.ask(node, Task::CatchUp(cluster), deadline.at_most(limit).max(self.quorum.answer_within)) {
            Some(Reply::CaughtUp) => Ok(()),
            other => Err(self.replace_worker(node, other)),
        }
    }

    /// Sends `task` to the node's worker, and returns its reply. Detaches the worker if it takes longer than `limit`.
    fn ask(&mut self, node: usize, task: Task<M>, limit: Duration) -> Option<Reply<M>> {
        let due = Some(Instant::now() + limit);
        self.workers.request(node, task, due);
        self.workers.next_reply(due).map(|(_, reply)| reply).or_else(|| self.workers.stop_waiting_for(node))
    }

    /// Removes a member whose worker has failed or has not replied, and returns the reason.
    fn replace_worker(&mut self, node: usize, reply: Option<Reply<M>>) -> String {
        let reason = match reply {
            Some(Reply::Failed(NodeState::Failed(reason))) => reason,
            _ => "no response in time".to_owned(),
        };
        self.shared.members.remove_node(node, reason.clone());
        // The node may recover before the section ends, so it needs a worker. Start a new one, because the old worker
        // may have exited. That happens if one of the application's hooks panics on the worker's thread.
        self.workers.stop(node);
        self.workers.spawn_if_missing(node);
        reason
    }

    /// Takes back the connection that a guard's closure has used. Unless the lock is lost, another closure may follow,
    /// so this also looks for a transaction that raw SQL has left open. After a section's only closure, the release
    /// does that instead.
    pub(in crate::quorum) fn take_back_from_guard(&mut self, (node, mut guard): Lent<M>, has_panicked: bool) {
        let continues_transaction = self.open_transaction() == Some(node);
        // A transaction that a closure has begun before its panic is rolled back.
        let may_be_raw = (continues_transaction || !has_panicked) && may_have_raw_transaction(&mut **guard);
        self.take_back((node, guard), has_panicked);
        if self.left_open.is_some() || !may_be_raw || self.members().is_lost() {
            return;
        }
        let is_open = match self.ask(node, Task::FindRawTransaction, self.quorum.answer_within) {
            Some(Reply::RawTransaction(is_open)) => is_open,
            // The session can't tell us. Most closures leave no transaction open, and their guard must be able to move
            // to another home. So assume a transaction only if the closure has started inside one.
            Some(_) => continues_transaction,
            None => {
                self.replace_worker(node, None);
                continues_transaction
            }
        };
        let left_open = || NamedLockError::TransactionLeftOpen { name: self.name().clone(), depth: Some(0) };
        self.left_open = is_open.then(|| (node, left_open()));
    }

    /// Gives the home's connection back to its worker, and records whether the closure left a transaction open.
    pub(in crate::quorum) fn take_back(&mut self, (node, mut guard): Lent<M>, has_panicked: bool) {
        self.used_homes.insert(node);
        // A transaction that an earlier closure began must keep failing on a broken connection. After a rollback, its
        // later statements would commit without the earlier ones.
        let continues_transaction = self.open_transaction() == Some(node);
        match guard.transaction_left_open() {
            Some(error) => self.left_open = Some((node, error)),
            None => self.left_open = self.left_open.take().filter(|(open_on, _)| *open_on != node),
        }
        if has_panicked {
            // The closure panicked, so the connection is in an unknown state and must not return to its pool.
            Blocking::mark_broken(&mut **guard);
        }
        self.is_home_broken =
            !continues_transaction && self.open_transaction() == Some(node) && Blocking::depth(&mut **guard).is_err();
        self.workers.give_back(node, guard);
    }

    /// Returns whether another session held the lock on a node that could have been the home.
    fn is_writable_node_busy(&self) -> bool {
        self.quorum.rules.required.is_none()
            && self.records.iter().any(|record| record.is_writable() && record.state == NodeState::Busy)
    }

    fn no_home(&self, deadline: Deadline) -> QuorumError {
        QuorumError::NoHome {
            name: self.name().clone(),
            waited: deadline.elapsed(),
            nodes: self.reports(),
            origin: Origin::here(),
        }
    }

    fn idle_limit(&self) -> Duration {
        Duration::from_secs(self.shared.idle_limit.seconds())
    }
}
