//! The links of one attempt, and the responses that are awaited from them.

use std::{sync::Arc, thread, time::Instant};

use diesel::r2d2::{ManageConnection, PooledConnection};

use super::{
    error::NodeState,
    link::Link,
    message::{Common, Guard, Reply, Task},
    node::Node,
    node_set::NodeSet,
    responses::Late,
};
use crate::{
    driver::{connection::AnyConnection, status},
    lock::blocking::section::kill_silently,
};

/// One link to each node, at most.
pub(super) struct Links<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    common: Arc<Common<M>>,
    nodes: Vec<Linked<M>>,
    awaited: NodeSet,
}

struct Linked<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    node: Arc<Node<M>>,
    link: Option<Link<M>>,
    /// When the response that is awaited must be there.
    due: Option<Instant>,
}

impl<M> Links<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    pub(super) fn new(nodes: &[Arc<Node<M>>], common: Arc<Common<M>>) -> Self {
        let unlinked = |node: &Arc<Node<M>>| Linked { node: node.clone(), link: None, due: None };
        Self { common, nodes: nodes.iter().map(unlinked).collect(), awaited: NodeSet::default() }
    }

    /// Makes a link to the node, unless the node is known to be down.
    pub(super) fn connect(&mut self, node: usize) -> Result<(), NodeState> {
        self.nodes[node].node.check_up()?;
        self.link(node)
    }

    /// Makes a link that probes the node, unless there is a link.
    pub(super) fn start_probing(&mut self, node: usize) {
        if self.nodes[node].link.is_none() {
            let _ = self.link(node);
        }
    }

    fn link(&mut self, index: usize) -> Result<(), NodeState> {
        let linked = &mut self.nodes[index];
        let link = Link::to(linked.node.clone(), index, self.common.clone());
        let link = link.map_err(|error| NodeState::Failed(format!("could not start a thread: {error}")))?;
        self.common.members.listen_to(index, Some(link.slot()));
        linked.link = Some(link);
        Ok(())
    }

    pub(super) fn is_linked(&self, node: usize) -> bool {
        self.nodes[node].link.is_some()
    }

    /// The thread releases what it holds.
    pub(super) fn cut(&mut self, node: usize) {
        self.common.members.listen_to(node, None);
        self.nodes[node].link = None;
    }

    /// Cuts the link to a thread that may be waiting for a silent server.
    pub(super) fn dismiss(&mut self, node: usize) {
        if let Some(link) = &self.nodes[node].link {
            self.common.responses.expect(link.slot());
            drop(self.abandon(node));
        }
    }

    /// Sends a task whose response is awaited until `due`.
    pub(super) fn request(&mut self, node: usize, task: Task<M>, due: Option<Instant>) {
        self.nodes[node].due = due;
        self.awaited.insert(node);
        match &self.nodes[node].link {
            Some(link) if self.common.responses.expect(link.slot()) => drop(link.send(task)),
            // Nobody responds.
            _ => self.nodes[node].due = Some(Instant::now()),
        }
    }

    /// Gives a connection that was lent back to its thread. If that has ended, the connection is closed: by another
    /// thread, since that may take long.
    pub(super) fn give_back(&self, node: usize, guard: Box<Guard<M>>) {
        let task = Task::TakeBack(guard);
        let unsent = match &self.nodes[node].link {
            Some(link) => link.send(task).err().map(|unsent| unsent.0),
            None => Some(task),
        };
        if let Some(Task::TakeBack(mut guard)) = unsent {
            status::mark_broken(&mut **guard);
            let _ = thread::Builder::new().name("named-lock-link".into()).spawn(move || kill_silently(&mut **guard));
        }
    }

    /// When the first of the awaited responses must be there.
    pub(super) fn due(&self) -> Option<Instant> {
        self.awaited.iter().filter_map(|node| self.nodes[node].due).min()
    }

    /// The nodes whose responses are late.
    pub(super) fn late(&self) -> NodeSet {
        let now = Instant::now();
        self.awaited.iter().filter(|node| self.nodes[*node].due.is_some_and(|due| due <= now)).collect()
    }

    /// Waits for the next response. `None`: none is awaited, or one is late.
    pub(super) fn next_due(&mut self) -> Option<(usize, Reply<M>)> {
        let due = self.due()?;
        self.next(Some(due))
    }

    /// Waits for the next response. `None`: there is none until then.
    pub(super) fn next(&mut self, until: Option<Instant>) -> Option<(usize, Reply<M>)> {
        let (slot, reply) = self.common.responses.next(until)?;
        let is_its = |linked: &Linked<M>| linked.link.as_ref().is_some_and(|link| link.slot() == slot);
        let node = self.nodes.iter().position(is_its).expect("a link whose response is awaited stays");
        self.awaited.remove(node);
        Some((node, reply))
    }
}

impl<M> Links<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// Nobody awaits the node's response any more. Returns it if it has come at the last moment. Otherwise, the link is
    /// cut.
    pub(super) fn abandon(&mut self, node: usize) -> Option<Reply<M>> {
        self.awaited.remove(node);
        let linked = &mut self.nodes[node];
        let slot = linked.link.as_ref()?.slot();
        // Counted before it is one, because its thread may end at once.
        linked.node.add_abandoned();
        let late = self.common.responses.abandon(slot);
        if !matches!(late, Late::Abandoned) {
            linked.node.end_abandoned();
        }
        match late {
            Late::Response(reply) => Some(reply),
            Late::Abandoned | Late::Gone => {
                self.common.members.listen_to(node, None);
                linked.link = None;
                None
            }
        }
    }
}

impl<M> Drop for Links<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    fn drop(&mut self) {
        for node in self.awaited.iter() {
            self.abandon(node);
        }
    }
}
