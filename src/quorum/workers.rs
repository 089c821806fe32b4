//! Starts and stops the worker threads of one `Attempt`, and tracks which replies the `Attempt` is waiting for.

use std::{sync::Arc, thread, time::Instant};

use diesel::r2d2::{ManageConnection, PooledConnection};

use super::{
    error::NodeState,
    mailboxes::LateReply,
    message::{NodeGuard, Reply, Shared, Task},
    node::Node,
    node_set::NodeSet,
    worker_handle::WorkerHandle,
};
use crate::{
    driver::{blocking::Blocking, connection::AnyConnection, transaction_manager::TransactionStatus},
    lock::blocking::section::kill_silently,
};

/// The workers of one `Attempt`. Each node has at most one current worker.
pub(super) struct Workers<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    shared: Arc<Shared<M>>,
    entries: Vec<Entry<M>>,
    /// The nodes whose workers owe the `Attempt` a reply.
    awaited: NodeSet,
}

/// A node and its current worker, if it has one.
struct Entry<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    node: Arc<Node<M>>,
    worker: Option<WorkerHandle<M>>,
    /// The deadline for the awaited reply, or `None` if the worker may take forever.
    due: Option<Instant>,
}

impl<M> Workers<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    pub(super) fn new(nodes: &[Arc<Node<M>>], shared: Arc<Shared<M>>) -> Self {
        let empty_entry = |node: &Arc<Node<M>>| Entry { node: node.clone(), worker: None, due: None };
        Self { shared, entries: nodes.iter().map(empty_entry).collect(), awaited: NodeSet::default() }
    }

    /// Starts a worker for the node. Returns the reason instead if the node is known to be unusable, or if the thread
    /// can't be started.
    pub(super) fn spawn_if_usable(&mut self, node: usize) -> Result<(), NodeState> {
        self.entries[node].node.check_usable()?;
        self.spawn(node)
    }

    /// Starts a worker for the node unless it already has one. During a section, the new worker periodically tries to
    /// connect and to acquire the lock, without being sent a task.
    pub(super) fn spawn_if_missing(&mut self, node: usize) {
        if self.entries[node].worker.is_none() {
            let _ = self.spawn(node);
        }
    }

    fn spawn(&mut self, index: usize) -> Result<(), NodeState> {
        let entry = &mut self.entries[index];
        let worker = WorkerHandle::spawn(entry.node.clone(), index, self.shared.clone());
        let worker = worker.map_err(|error| NodeState::Failed(format!("could not start a thread: {error}")))?;
        self.shared.members.set_current_worker(index, Some(worker.mailbox()));
        entry.worker = Some(worker);
        Ok(())
    }

    pub(super) fn has_worker(&self, node: usize) -> bool {
        self.entries[node].worker.is_some()
    }

    /// Drops the handle of the node's worker, which makes the worker release its lock and exit. Any further reports
    /// from that worker about its lock are ignored.
    pub(super) fn stop(&mut self, node: usize) {
        self.shared.members.set_current_worker(node, None);
        self.entries[node].worker = None;
    }

    /// Stops a worker that may be blocked on an unresponsive server. Unlike [`stop`](Self::stop), this counts the
    /// worker among the node's detached workers until the thread exits.
    pub(super) fn detach(&mut self, node: usize) {
        if let Some(worker) = &self.entries[node].worker {
            self.shared.mailboxes.expect(worker.mailbox());
            drop(self.stop_waiting_for(node));
        }
    }

    /// Sends a task to the node's worker, and records that the reply must arrive by `due`.
    pub(super) fn request(&mut self, node: usize, task: Task<M>, due: Option<Instant>) {
        self.entries[node].due = due;
        self.awaited.insert(node);
        match &self.entries[node].worker {
            Some(worker) if self.shared.mailboxes.expect(worker.mailbox()) => drop(worker.send(task)),
            // The node has no running worker, so no reply will come. Make the request overdue immediately.
            _ => self.entries[node].due = Some(Instant::now()),
        }
    }

    /// Gives a connection back to the worker that lent it. If the worker has exited, this kills the connection's
    /// session instead. The kill runs on a new thread, because it may block for a long time.
    pub(super) fn give_back(&self, node: usize, guard: Box<NodeGuard<M>>) {
        let task = Task::TakeBack(guard);
        let unsent = match &self.entries[node].worker {
            Some(worker) => worker.send(task).err().map(|unsent| unsent.0),
            None => Some(task),
        };
        if let Some(Task::TakeBack(mut guard)) = unsent {
            Blocking::mark_broken(&mut **guard);
            let _ = thread::Builder::new().name("named-lock-link".into()).spawn(move || kill_silently(&mut **guard));
        }
    }

    /// Returns the earliest deadline among the awaited replies.
    pub(super) fn earliest_due(&self) -> Option<Instant> {
        self.awaited.iter().filter_map(|node| self.entries[node].due).min()
    }

    /// Returns the nodes whose replies have missed their deadlines.
    pub(super) fn overdue(&self) -> NodeSet {
        let now = Instant::now();
        self.awaited.iter().filter(|node| self.entries[*node].due.is_some_and(|due| due <= now)).collect()
    }

    /// Waits for the next reply. Returns `None` if no reply is awaited, or as soon as any awaited reply is overdue.
    pub(super) fn next_reply_in_time(&mut self) -> Option<(usize, Reply<M>)> {
        let due = self.earliest_due()?;
        self.next_reply(Some(due))
    }

    /// Waits for the next reply from any worker, and returns it with the index of its node. Returns `None` if no reply
    /// arrives before `until`.
    pub(super) fn next_reply(&mut self, until: Option<Instant>) -> Option<(usize, Reply<M>)> {
        let (mailbox, reply) = self.shared.mailboxes.next_reply(until)?;
        let owns_mailbox = |entry: &Entry<M>| entry.worker.as_ref().is_some_and(|worker| worker.mailbox() == mailbox);
        let node = self.entries.iter().position(owns_mailbox).expect("a link whose response is awaited stays");
        self.awaited.remove(node);
        Some((node, reply))
    }
}

impl<M> Workers<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// Stops waiting for the node's reply. If the reply arrived at the last moment, this returns it. Otherwise this
    /// detaches the worker, which will release its lock and exit on its own.
    pub(super) fn stop_waiting_for(&mut self, node: usize) -> Option<Reply<M>> {
        self.awaited.remove(node);
        let entry = &mut self.entries[node];
        let mailbox = entry.worker.as_ref()?.mailbox();
        // Increment the node's count of detached workers first. Once detached, the worker may exit at once and
        // decrement the count, so the count could underflow if we incremented it afterwards.
        entry.node.increment_detached();
        let late = self.shared.mailboxes.stop_waiting(mailbox);
        if !matches!(late, LateReply::Detached) {
            entry.node.decrement_detached();
        }
        match late {
            LateReply::Arrived(reply) => Some(reply),
            LateReply::Detached | LateReply::Closed => {
                self.shared.members.set_current_worker(node, None);
                entry.worker = None;
                None
            }
        }
    }
}

impl<M> Drop for Workers<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    fn drop(&mut self) {
        for node in self.awaited.iter() {
            self.stop_waiting_for(node);
        }
    }
}
