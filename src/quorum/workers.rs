//! The links of one attempt, and the responses that are awaited from them.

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
    driver::{connection::AnyConnection, status},
    lock::blocking::section::kill_silently,
};

/// One link to each node, at most.
pub(super) struct Workers<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    shared: Arc<Shared<M>>,
    entries: Vec<Entry<M>>,
    awaited: NodeSet,
}

struct Entry<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    node: Arc<Node<M>>,
    worker: Option<WorkerHandle<M>>,
    /// When the response that is awaited must be there.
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

    /// Makes a link to the node, unless the node is known to be down.
    pub(super) fn spawn_if_usable(&mut self, node: usize) -> Result<(), NodeState> {
        self.entries[node].node.check_usable()?;
        self.spawn(node)
    }

    /// Makes a link that probes the node, unless there is a link.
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

    /// The thread releases what it holds.
    pub(super) fn stop(&mut self, node: usize) {
        self.shared.members.set_current_worker(node, None);
        self.entries[node].worker = None;
    }

    /// Cuts the link to a thread that may be waiting for a silent server.
    pub(super) fn detach(&mut self, node: usize) {
        if let Some(worker) = &self.entries[node].worker {
            self.shared.mailboxes.expect(worker.mailbox());
            drop(self.stop_waiting_for(node));
        }
    }

    /// Sends a task whose response is awaited until `due`.
    pub(super) fn request(&mut self, node: usize, task: Task<M>, due: Option<Instant>) {
        self.entries[node].due = due;
        self.awaited.insert(node);
        match &self.entries[node].worker {
            Some(worker) if self.shared.mailboxes.expect(worker.mailbox()) => drop(worker.send(task)),
            // Nobody responds.
            _ => self.entries[node].due = Some(Instant::now()),
        }
    }

    /// Gives a connection that was lent back to its thread. If that has ended, the connection is closed: by another
    /// thread, since that may take long.
    pub(super) fn give_back(&self, node: usize, guard: Box<NodeGuard<M>>) {
        let task = Task::TakeBack(guard);
        let unsent = match &self.entries[node].worker {
            Some(worker) => worker.send(task).err().map(|unsent| unsent.0),
            None => Some(task),
        };
        if let Some(Task::TakeBack(mut guard)) = unsent {
            status::mark_broken(&mut **guard);
            let _ = thread::Builder::new().name("named-lock-link".into()).spawn(move || kill_silently(&mut **guard));
        }
    }

    /// When the first of the awaited responses must be there.
    pub(super) fn earliest_due(&self) -> Option<Instant> {
        self.awaited.iter().filter_map(|node| self.entries[node].due).min()
    }

    /// The nodes whose responses are late.
    pub(super) fn overdue(&self) -> NodeSet {
        let now = Instant::now();
        self.awaited.iter().filter(|node| self.entries[*node].due.is_some_and(|due| due <= now)).collect()
    }

    /// Waits for the next response. `None`: none is awaited, or one is late.
    pub(super) fn next_reply_in_time(&mut self) -> Option<(usize, Reply<M>)> {
        let due = self.earliest_due()?;
        self.next_reply(Some(due))
    }

    /// Waits for the next response. `None`: there is none until then.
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
    /// Nobody awaits the node's response any more. Returns it if it has come at the last moment. Otherwise, the link is
    /// cut.
    pub(super) fn stop_waiting_for(&mut self, node: usize) -> Option<Reply<M>> {
        self.awaited.remove(node);
        let entry = &mut self.entries[node];
        let mailbox = entry.worker.as_ref()?.mailbox();
        // Counted before it is one, because its thread may end at once.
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
