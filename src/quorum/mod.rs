//! Locks that are held on a majority of several servers. Such a lock survives the loss of a server, and works on Galera
//! and Group Replication.
//!
//! Start with [`Quorum`], or with [the guide](crate::docs::quorum).

// # Overview for maintainers
//
// ## Terms
//
// * A *node* is one of the configured servers, with its connection pool. The code identifies a node by its index in the
//   list of nodes. That list is sorted by name, so the order is the same for all clients.
// * A set of nodes is *enough* if it contains a majority of the configured nodes, and the `required_home` if one is
//   set. `Rules::is_enough` decides this.
// * An *attempt* (`Attempt`) is one try to acquire the lock on enough nodes. A successful attempt lives on inside the
//   `QuorumGuard`, and later releases the lock.
// * A *member* is a node that counts towards the majority during a section. A *candidate* is a node that holds the lock
//   but does not count yet, because it granted the lock during the section or responded again after being removed.
// * The *home* is the member whose connection the closure uses.
// * The *response time limit* is the `answer_within` setting. It does not include the time spent waiting for a busy
//   lock. A node that misses this limit is marked as *down*, and new attempts skip the node until it responds again.
// * The application's *hooks* are callbacks such as Diesel's instrumentation, which run on whichever thread uses a
//   connection, and may panic there.
//
// ## Threads
//
// Diesel has no read timeout, so a statement to a frozen server can block forever. The quorum therefore sends its own
// statements from background threads, and the caller waits for those threads with a time limit.
//
// * The caller's thread drives the `Attempt` and runs the closure.
// * A *worker* (`worker.rs`) is a thread that owns the connection to one node for one attempt. If a worker does not
//   reply in time, the attempt *detaches* it, which means that the attempt continues without waiting for the thread.
//   Once its server responds, a detached worker releases any lock that it holds, and exits.
// * A *probe* (`node.rs`) is a thread that pings a node to find out whether the server responds. Probes belong to the
//   node, so all sections share them.
// * `Node::query_with_timeout` runs a single query on a short-lived thread. A worker uses it to check the lock while
//   the closure has the worker's connection.
//
// ## Messages
//
// ```text
//          Step::Send(Command)           Task (channel)            SQL
//          ------------------>           -------------->         ------>
// Protocol                      Attempt                   Worker         server
//          <------------------           <--------------         <------
//               Response            |    Reply (mailbox)    |
//                                   |                       | results of periodic checks
//                                   +---> MemberTracker <---+
//                                               ^
//                                          QuorumWatch
// ```
//
// `Protocol` is a state machine without I/O that decides which `Command` goes to which nodes. The attempt sends each
// command to the workers as a `Task`. Each worker puts its `Reply` into a mailbox (`mailboxes.rs`), and the attempt
// reduces that reply to a `Response` for the protocol.
//
// During the section, the caller's thread is busy with the application's code. The workers therefore check their locks
// on their own, and report the results directly to the shared `MemberTracker`.
//
// ## The life of a section
//
// 1. The caller waits behind the other threads of this process that want the same lock, and then until the pools have
//    room for another section (`admission.rs`).
// 2. An attempt connects to all usable nodes, waits for the lock on the first of them, and then tries the other nodes
//    without waiting (`protocol.rs`). If too many nodes are busy, the attempt waits for one node at a time, in order.
//    It keeps its own nodes only during a brief wait, and *yields* them before a longer one, so that the lock's holder
//    can regain a node that it has lost. If too few nodes are usable, or the lock is lost before the section begins,
//    `Quorum::enter` pauses and starts a new attempt, until the deadline.
// 3. If the attempt lacks a node after a long wait, it keeps its majority and reads again which nodes are writable. If
//    none is, it reconnects to the failed nodes, and tries them without waiting. The section then begins, and the nodes
//    that granted the lock become its members. Once a member is fit to be the home (`attempt/home.rs`), its worker
//    lends its connection to the closure.
// 4. Each worker checks three times per idle limit that its session still holds the lock. A member is removed if its
//    session has lost the lock or stays silent. A worker whose session does not hold the lock tries to acquire it,
//    unless the closure has that worker's connection. If too few members remain at any point, the lock is lost
//    permanently.
// 5. When the section ends, the set of members is frozen, and each member releases the lock. The result is `Ok` only if
//    enough members confirm that their sessions held the lock until that release.
//
// Three types track the progress of a section. `Phase` in `protocol.rs` is the state of an attempt, `ConnectionState`
// in `worker.rs` is the state of one connection, and `Membership` records which nodes count during the section.
//
// ## Why two sections that return `Ok` can't overlap
//
// This argument assumes that all clients have the same nodes, and that each node's pool always connects to the same
// server.
//
// A server grants a named lock to one session at a time, and any two majorities of the same nodes have a node in
// common. So two clients can never hold the lock on a majority at the same moment. It remains to show that a section
// that returns `Ok` held a majority for its whole duration.
//
// A session that loses a named lock does not get it back unless it acquires the lock again. A worker acquires the lock
// again only if its node is not a member, and the set of members is frozen before the release starts. So if a member
// confirms its lock, either in a check or at the release, its session has held the lock without interruption since the
// grant. If enough nodes were members from the start and confirm their releases, they held the lock throughout the
// section.
//
// If a node grants the lock in the middle of a section, the grant alone is not sufficient, because another client may
// have held a majority before the grant. The node is therefore only a candidate. A candidate becomes a member only
// after enough members have confirmed their locks in queries that were sent after the grant. Those members still held
// the lock at the moment of the grant, so the section had a majority up to that moment. Some of those members may once
// have been candidates themselves. By induction, the section had a majority up to the grant in that case too. For the
// rest of the section, consider the members that confirm the release, and take the latest of their grants. All of these
// members held the lock from that grant until the release, so the section also had a majority during that time.
//
// Mutual exclusion does not depend on any time limit, because a timeout can only remove a node from the count, and can
// never add a node. Note that the guarantee does not cover a section that returns `Lost`, whose closure may still be
// running when the next holder starts.
//
// `tests/models/quorum` model-checks that `Ok` sections never overlap and that clients never deadlock, in scenarios
// with a few clients, nodes and faults. The model includes the real `protocol.rs`, `membership.rs` and `node_set.rs`.
// Those three files must therefore stay free of I/O, clocks, threads and imports from the rest of the crate. The model
// only imitates `Attempt`, `Worker` and `MemberTracker`, so it can't find a bug in their code.

mod admission;
mod attempt;
mod builder;
mod error;
mod guard;
mod mailboxes;
mod member_tracker;
mod membership;
mod message;
mod node;
mod node_record;
mod node_set;
mod protocol;
mod same_server;
mod sql;
mod transaction;
mod worker;
mod worker_handle;
mod workers;

use std::{
    fmt,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use diesel::r2d2::{ManageConnection, PooledConnection};

use self::{
    admission::{Admission, Capacity},
    attempt::{Attempt, NotAcquired},
    node::Node,
    protocol::Rules,
};
pub use self::{
    builder::QuorumBuilder,
    error::{InvalidQuorum, NodeReport, NodeState, QuorumError},
    guard::{QuorumGuard, QuorumWatch},
};
use crate::{
    driver::connection::AnyConnection,
    error::NamedLockError,
    lock::NamedLock,
    name::LockName,
    nesting::Origin,
    queue::line::{self, NoTurn, Queue},
    time::{Backoff, Deadline},
    value_types::IdleLimit,
};

/// A thread's turn in this process's queue for one lock. The hand-off type is `!`, because a quorum never passes a
/// held lock to the next thread.
type Turn = line::Turn<LockName, !>;

/// A group of three or more servers, called *nodes*. A quorum holds each lock on a majority of its nodes.
///
/// With three nodes, a section that holds the lock on two of them excludes all other sections. The lock therefore
/// survives a failover or the loss of a node. It also works across a cluster, whose nodes don't know about each other's
/// named locks.
///
/// When a section ends, it releases the lock on each node. It returns `Ok` only if a majority of the nodes confirm that
/// the lock was held until then. No clock is involved, because each lock belongs to a session and is not a lease.
///
/// [The guide](crate::docs::quorum) explains when a single server with fencing is the better choice, and how to replace
/// a node.
///
/// Create one `Quorum` per process and clone it. All clones share a queue, in which the threads of this process wait
/// for a lock without using any connections. For each lock, at most one of those threads contacts the nodes at a time.
///
/// ```no_run
/// use diesel::{MysqlConnection, prelude::*, r2d2::{ConnectionManager, Pool}};
/// use diesel_named_lock::{NamedLock, quorum::{Quorum, QuorumError}};
/// # fn rebuild_totals(_: &mut MysqlConnection) -> QueryResult<()> { todo!() }
///
/// static TOTALS: NamedLock = NamedLock::from_static("shop:totals");
///
/// fn main() -> Result<(), Box<dyn std::error::Error>> {
///     // Avoid `Pool::new`, which waits until the server responds. With `min_idle(Some(0))`, r2d2 opens no connections
///     // in advance.
///     let pool = |url: &str| {
///         Pool::builder().min_idle(Some(0)).build_unchecked(ConnectionManager::<MysqlConnection>::new(url))
///     };
///     let quorum = Quorum::builder()
///         .node("db-1", pool("mysql://app@10.0.0.1/shop"))
///         .node("db-2", pool("mysql://app@10.0.0.2/shop"))
///         .node("db-3", pool("mysql://app@10.0.0.3/shop"))
///         .build()?;
///
///     quorum.run(&TOTALS, |conn| {
///         rebuild_totals(conn)?;
///         Ok::<_, QuorumError>(())
///     })?;
///     Ok(())
/// }
/// ```
///
/// # The connection
///
/// The closure runs on the connection to one of the nodes that hold the lock. That node is called the *home*. By
/// default, the home is the first node, in order of name, that is not read-only. In a cluster with a single primary,
/// that is the primary. Use [`home`](QuorumBuilder::home) to choose a different node. Replicating the closure's writes
/// is up to the servers.
///
/// The closure does not run on a read-only node, unless you have named that node as the home or the lock has
/// [`allow_read_only`](NamedLock::allow_read_only). On Galera and Group Replication, the home first applies everything
/// that its cluster has committed, so the closure sees the writes of the lock's previous holder. A section waits for
/// such a home until the lock's timeout, and then returns [`NoHome`](QuorumError::NoHome).
///
/// If the home is demoted while the closure runs, the closure's writes fail, and you can
/// [retry](crate::docs::quorum#retrying-after-a-refusal). [`QuorumGuard::with_home`] tells you which node is the home.
///
/// Before you deploy a quorum, go through the guide's [checklist](crate::docs::quorum#checklists) for your servers.
///
/// If the quorum's own sections are using all connections of the pools, a new section waits. It returns
/// [`NoMajority`](QuorumError::NoMajority) if its timeout expires first. If other code is using all connections of the
/// home's pool, a section waits for a free connection until its timeout or its idle limit has passed. The section then
/// chooses another home, unless you have set a [`required_home`](QuorumBuilder::required_home).
///
/// If the home is unreachable for a whole idle limit while the closure runs, the quorum releases the lock on the other
/// nodes, and the section fails. To check the home, the quorum uses a spare connection from the home's pool. Sections
/// leave one connection free for this purpose if they can. The home also counts as unreachable if its server refuses
/// the spare connection.
///
/// Give a quorum its own pools. While other code is using every connection of the home's pool, the quorum can't check
/// the home, and assumes that it is healthy.
///
/// # Time limits
///
/// The lock's [timeout](NamedLock::timeout) covers the wait in this process's queue and the waits on all nodes. Two
/// more limits apply:
///
/// | what is limited | setting | default |
/// |---|---|---|
/// | the time for a node to connect, to acquire without waiting, or to release | [`answer_within`](QuorumBuilder::answer_within) | 1 second |
/// | how long the server keeps a silent session | the lock's [`idle_limit`](NamedLock::idle_limit) | 30 seconds |
///
/// A node that does not respond delays one section by `answer_within`. Later sections skip that node until a background
/// thread finds that it responds again. At the end of a section, the quorum waits only 20 ms for nodes whose
/// confirmation it does not need, other than the home.
///
/// With three nodes, the wait for a section to begin lasts at most the lock's timeout plus ten times `answer_within`,
/// whatever the servers do. By then, the section has either begun or returned an error. Ending the section takes at
/// most three times `answer_within`. The closure's own statements have no time limit. On a cluster, or while no node is
/// writable, the search for a home can add twelve times `answer_within` to the wait.
///
/// A section without a timeout renews its wait after ten idle limits, which puts it at the end of the server's queue.
/// A wait that it has abandoned on a stalled node therefore gives its thread and its connection back after that time.
///
/// A section sets the idle limit on each of its connections, and restores the old setting afterwards, which takes two
/// round trips to each node. To save them, give each pool an [`IdleLimit`] as its `connection_customizer`, with a
/// limit that is not longer than the lock's.
///
/// # What `Ok` means
///
/// Two sections that both return `Ok` never overlap, provided that their quorums have the same nodes. For this
/// guarantee, a section lasts from the moment when it holds a majority until the end of its closure.
///
/// # What it does not promise
///
/// * **A section that loses its lock may overlap a section that ends as `Ok`**, because it keeps running until it
///   notices the loss. To protect your data, use a [fencing token](crate::docs::fencing) from a single table that all
///   nodes share. Alternatively, set the same [`required_home`](QuorumBuilder::required_home) in all programs, and
///   write through the connection that the closure receives. The lock on that node then keeps the writes from
///   overlapping, just as a single-server lock does. Without `required_home`, that connection may still be able to
///   write while the next section runs on another node.
/// * **On a cluster with several writable nodes, `fence::check` is no substitute for `required_home`**, because tokens
///   must be [issued and checked on the same node](crate::docs::fencing#on-a-cluster).
/// * `Ok` does not mean that the closure's commits have been replicated. If a replica is promoted, for example after a
///   crash, the commits that have not reached that replica are lost, as they would be without this crate.
/// * **All programs must use the same nodes.** They must give the same names to the same servers, and connect to each
///   server directly. A virtual IP address, a DNS name or a proxy that points to another server after a failover is
///   **not safe**. This crate stops using a node whose pool connects to a different server than before, but it can only
///   notice such a change within one process. To replace a node, see [the guide](crate::docs::quorum).
/// * Other code may acquire the same lock directly on one of the servers, for example with [`NamedLock::run`]. That
///   code and the quorum exclude each other only on that server.
/// * If a client's machine vanishes while it holds the lock, a server may keep the lock held until the idle limit has
///   passed. If that server is the first node, where all clients queue, the other clients must wait that long. If only
///   their home stays busy, each section waits up to `answer_within` before it chooses another home.
/// * If the closure leaves its connection unused for the idle limit, the session on the home loses the lock. Wrap long
///   computations in [`keep_alive_while`](crate::NamedLockExt::keep_alive_while).
/// * The API is blocking, and each section uses one thread per node. In an async service, call it inside
///   `spawn_blocking`.
/// * A quorum suits a few locks at a time, not hundreds.
/// * Put the nodes in three sites rather than two. With only two sites, losing the larger site also loses the majority.
pub struct Quorum<M: ManageConnection>(Arc<QuorumInner<M>>);

/// The state that all clones of a [`Quorum`] share.
struct QuorumInner<M: ManageConnection> {
    /// The nodes, sorted by name.
    nodes: Vec<Arc<Node<M>>>,
    rules: Rules,
    /// The index of the node that was passed to `home` or `required_home`.
    home: Option<usize>,
    answer_within: Duration,
    /// The queue in which threads of this process wait for a lock. For each lock, only the thread whose turn it is
    /// contacts the nodes.
    queue: Queue<LockName, !>,
    capacity: Arc<Capacity>,
}

impl<M: ManageConnection> QuorumInner<M> {
    /// Returns the name of the `required_home`, if one is set.
    fn required_name(&self) -> Option<String> {
        self.rules.required.map(|node| self.nodes[node].name.clone())
    }

    fn no_majority(&self, name: &LockName, deadline: Deadline, nodes: Vec<NodeReport>) -> QuorumError {
        let (needed, required) = (self.rules.majority, self.required_name());
        QuorumError::NoMajority {
            name: name.clone(),
            needed,
            required,
            waited: deadline.elapsed(),
            nodes,
            origin: Origin::here(),
        }
    }
}

impl<M> Quorum<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// The default for [`QuorumBuilder::answer_within`]: 1 second.
    pub const DEFAULT_ANSWER_WITHIN: Duration = Duration::from_secs(1);

    /// The [idle limit](NamedLock::idle_limit) that applies if the lock does not set one: 30 seconds.
    pub const DEFAULT_IDLE_LIMIT: Duration = Duration::from_secs(30);

    /// Returns a builder with which you add the nodes and set options.
    pub fn builder() -> QuorumBuilder<M> {
        QuorumBuilder::new()
    }
}

impl<M> Quorum<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    /// Waits for the lock, and runs `work` on the connection to a node that holds the lock. Then releases the lock on
    /// all nodes, and returns the result of `work`.
    ///
    /// # Errors
    ///
    /// If `work` fails, this method returns its error. If the release then fails too, the release's error is only
    /// logged at `warn`. Any other failure is returned as a [`QuorumError`], converted with `E::from`.
    pub fn run<T, E, F>(&self, lock: &NamedLock, work: F) -> Result<T, E>
    where
        E: From<QuorumError>,
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        let (guard, lent) = self.enter(lock, Attempt::lend_to_section).map_err(|error| error.into_error(lock))?;
        guard.run(lent, work)
    }

    /// Runs `work` if the lock is free. If another thread or session holds the lock, returns `Ok(None)` without waiting
    /// for it.
    ///
    /// This method still waits for connections and for the nodes' responses, as [`run`](Self::run) does.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run), except [`QuorumError::Timeout`].
    pub fn try_run<T, E, F>(&self, lock: &NamedLock, work: F) -> Result<Option<T>, E>
    where
        E: From<QuorumError>,
        F: FnOnce(&mut PooledConnection<M>) -> Result<T, E>,
    {
        let lock = lock.clone().no_wait();
        match self.enter(&lock, Attempt::lend_to_section) {
            Ok((guard, lent)) => guard.run(lent, work).map(Some),
            Err(NotEntered::TimedOut { .. }) => Ok(None),
            Err(error) => Err(error.into_error(&lock).into()),
        }
    }

    /// Acquires the lock and returns a guard.
    ///
    /// Use a guard if the lock must outlive a function, or if you need to know promptly that the lock was lost.
    /// Otherwise, prefer [`run`](Self::run). If a thread that owns a guard requests the same lock again, it waits until
    /// its timeout instead of getting [`AlreadyHeld`](NamedLockError::AlreadyHeld).
    ///
    /// # Errors
    ///
    /// May return any [`QuorumError`] for which [`work_ran`](QuorumError::work_ran) is `false`. The lock is not held
    /// after an error.
    pub fn acquire(&self, lock: &NamedLock) -> Result<QuorumGuard<M>, QuorumError> {
        let (guard, ()) = self.enter(lock, |_| Ok(())).map_err(|error| error.into_error(lock))?;
        guard.detach_turn();
        Ok(guard)
    }

    /// Validates the lock, waits for admission, and then makes attempts until one succeeds or the deadline passes.
    ///
    /// `prepare` is the last step of an attempt that has acquired the lock. If it fails, it must release the lock.
    fn enter<T>(
        &self,
        lock: &NamedLock,
        prepare: fn(&mut Attempt<M>) -> Result<T, NotAcquired>,
    ) -> Result<(QuorumGuard<M>, T), NotEntered<M>> {
        let quorum = &self.0;
        let [name] = lock.names() else { return Err(InvalidQuorum::UnsupportedLock(lock.names()[0].clone()).into()) };
        if lock.slots().is_some() || lock.reentrant {
            return Err(InvalidQuorum::UnsupportedLock(name.clone()).into());
        }
        let deadline = lock.request().map_err(QuorumError::from)?.deadline;
        let idle_limit = lock.idle_limit.unwrap_or(Self::DEFAULT_IDLE_LIMIT);
        let idle_limit = IdleLimit::new(idle_limit).map_err(NamedLockError::from)?;
        // Each worker thread applies `idle_limit` as soon as it connects, so that the limit covers all statements on
        // the connection. Clear `lock.idle_limit`, because that setting would take effect only while the lock is held.
        let mut lock = lock.clone();
        lock.idle_limit = None;
        let admission = self.admit(name, deadline)?;
        let admitted = Instant::now();
        // Back off between attempts, because even a failed attempt puts load on every server.
        let mut backoff = Backoff::new(quorum.answer_within);
        loop {
            let mut attempt =
                Attempt::new(quorum.clone(), lock.clone(), idle_limit, deadline, Arc::downgrade(&admission));
            // If the home's pool stays full, its connections may all be hanging on a dead server. So wait for the home
            // only until the deadline or the idle limit, and then continue with the other nodes.
            let waits_for_home = !deadline.has_passed() && admitted.elapsed().as_secs() < idle_limit.seconds();
            match attempt.acquire(waits_for_home).and_then(|()| prepare(&mut attempt)) {
                Ok(prepared) => return Ok((QuorumGuard::new(attempt, admission), prepared)),
                Err(NotAcquired::HomeIsBusy | NotAcquired::NoHome(_) | NotAcquired::Lost(_))
                    if !deadline.has_passed() => {}
                Err(NotAcquired::NoHome(error) | NotAcquired::Lost(error)) => return Err(error.into()),
                Err(NotAcquired::TimedOut | NotAcquired::HomeIsBusy) => {
                    return Err(NotEntered::TimedOut { attempt: Some(Box::new(attempt)), deadline });
                }
                Err(NotAcquired::SameServer([first, second])) => {
                    return Err(QuorumError::SameServer { first, second }.into());
                }
                Err(NotAcquired::TooFew) if deadline.has_passed() => return Err(attempt.no_majority().into()),
                Err(NotAcquired::TooFew | NotAcquired::HomeIsFull | NotAcquired::Reconnect) => {}
            }
            drop(attempt);
            thread::sleep(deadline.at_most(backoff.next()));
        }
    }

    /// Waits for this thread's turn for the lock, and then until the pools have room for another section.
    fn admit(&self, name: &LockName, deadline: Deadline) -> Result<Arc<Admission>, NotEntered<M>> {
        let turn = self.wait_for_turn(name, deadline)?;
        // Even a caller that does not wait for the lock, such as `try_run`, waits a short time for connections.
        let timeout = deadline.at_most(Duration::MAX).max(self.0.answer_within);
        self.0.capacity.admit(turn, timeout).ok_or_else(|| {
            let full = |node: &Arc<Node<M>>| NodeReport { node: node.name.clone(), state: node::pool_is_full() };
            self.0.no_majority(name, deadline, self.0.nodes.iter().map(full).collect()).into()
        })
    }

    fn wait_for_turn(&self, name: &LockName, deadline: Deadline) -> Result<Turn, NotEntered<M>> {
        let turn = self.0.queue.enter(name, deadline.instant(), false);
        turn.map(|(turn, _)| turn).map_err(|no_turn| match no_turn {
            NoTurn::OwnTurn => NamedLockError::AlreadyHeld { name: name.clone(), connection_id: None }.into(),
            NoTurn::Deadlock if deadline.waits() => {
                NamedLockError::Deadlock { name: name.clone(), source: None, origin: Origin::here() }.into()
            }
            // A caller that does not wait can't deadlock, so report the lock as busy instead.
            NoTurn::Deadlock | NoTurn::TimedOut => NotEntered::TimedOut { attempt: None, deadline },
        })
    }
}

/// The reason why [`Quorum::enter`] did not acquire the lock.
enum NotEntered<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// The lock was not free in time. `attempt` keeps its connections, so that the nodes can be queried for the lock's
    /// holder. `attempt` is `None` if the time ran out while this thread was still queued behind another thread of this
    /// process.
    TimedOut {
        attempt: Option<Box<Attempt<M>>>,
        deadline: Deadline,
    },
    Error(QuorumError),
}

impl<M, E> From<E> for NotEntered<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
    QuorumError: From<E>,
{
    fn from(error: E) -> Self {
        Self::Error(error.into())
    }
}

impl<M> NotEntered<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    /// Converts this failure to the public error. After a timeout, this queries the nodes for the lock's holder.
    fn into_error(self, lock: &NamedLock) -> QuorumError {
        match self {
            Self::TimedOut { attempt, deadline } => {
                let waited = deadline.elapsed();
                let nodes = attempt.map_or_else(Vec::new, |mut attempt| attempt.describe());
                QuorumError::Timeout { name: lock.names()[0].clone(), waited, nodes, origin: Origin::here() }
            }
            Self::Error(error) => error,
        }
    }
}

impl<M: ManageConnection> Clone for Quorum<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M: ManageConnection> fmt::Debug for Quorum<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.0.nodes.iter().map(|node| node.name.as_str()).collect();
        f.debug_struct("Quorum").field("nodes", &names).finish_non_exhaustive()
    }
}
