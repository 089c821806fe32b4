//! A node of a quorum, which consists of a connection pool for one server and a record of that server's health.
//!
//! All sections share this state. When a node fails to respond, it is marked as *down*, and new attempts to acquire a
//! lock skip it. A background thread, called a *probe*, then pings the server until it responds again.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, Ordering},
        mpsc::{self, RecvTimeoutError, TryRecvError},
    },
    thread,
    time::{Duration, Instant},
};

use diesel::{
    r2d2::{ManageConnection, Pool, PooledConnection},
    result::QueryResult,
};
use log::warn;

use super::{
    error::{NodeReport, NodeState},
    sql::{self, Cluster, HasGroupName, ReadServerInfo, ServerId, ServerInfo},
};
use crate::{
    driver::{
        Driver,
        blocking::{Blocking, ready},
        connection::AnyConnection,
        retry::{UNKNOWN_VARIABLE, query_with_retry},
    },
    escape::Escaped,
    lock::blocking::section::kill_silently,
    section::{log_line::TARGET, queries::ping},
};

/// New attempts to acquire a lock stop using a node once it has this many detached worker threads. This limits how many
/// threads can pile up on a server that hangs.
const MAX_DETACHED_WORKERS: usize = 32;
/// A probe's time limit, as a multiple of `answer_within`. If a probe gets no response within that time, another probe
/// may start on a different connection.
const PROBE_TIMEOUT_FACTOR: u32 = 3;
/// How long to remember whether the server is set up for Group Replication, which can change without a restart.
const GROUP_NAME_TTL: Duration = Duration::from_secs(1);
/// How long a node counts as behind after it has failed to catch up with an error.
const PAUSE_AFTER_FAILED_CATCH_UP: Duration = Duration::from_secs(1);
/// How long a node counts as behind while an abandoned wait has not ended. The wait may never end, for example if a
/// firewall or NAT has dropped its connection.
const PAUSE_AFTER_HUNG_CATCH_UP: Duration = Duration::from_secs(30);

/// Returns the state that is reported for a node whose pool had no free connection.
pub(super) fn pool_is_full() -> NodeState {
    NodeState::Failed("no connection of its pool was free; make the pool larger".into())
}

pub(super) struct Node<M: ManageConnection> {
    pub(super) name: String,
    pub(super) pool: Pool<M>,
    pub(super) answer_within: Duration,
    /// The identity of the server that the pool connected to first. Connections to any other server are rejected.
    server_id: OnceLock<ServerId>,
    /// Whether the server lacks a variable that the fast form of [`ReadServerInfo`] reads.
    lacks_variable: AtomicBool,
    health: Mutex<Health>,
}

#[derive(Default)]
struct Health {
    /// The reason why the node is marked as down, or `None` if it is up. A probe clears this when the server responds.
    down: Option<NodeState>,
    /// Set when any section's call of `query_with_timeout` times out. Cleared when the server responds again.
    is_unresponsive: bool,
    /// The number of worker threads that may be blocked on this server while no `Attempt` is waiting for them.
    detached_workers: usize,
    /// The number of probe threads that have not exited yet.
    running_probes: u32,
    /// The time at which the newest probe started. Each failed ping of that probe resets it to the current time. The
    /// value is `None` once that probe has exited. Each probe compares this value with its own `started_at` to find
    /// out whether a newer probe has replaced it.
    probe_started_at: Option<Instant>,
    /// The latest response to [`HasGroupName`], and its time.
    has_group_name: Option<(bool, Instant)>,
    /// Why the server has last failed to catch up with its cluster, and when a section may try again.
    behind: Option<(String, Instant)>,
}

impl<M> Node<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    pub(super) fn new(name: String, pool: Pool<M>, answer_within: Duration) -> Self {
        Self {
            name,
            pool,
            answer_within,
            server_id: OnceLock::new(),
            lacks_variable: false.into(),
            health: Mutex::default(),
        }
    }

    /// Checks whether a worker may connect to this node, and returns the reason if not.
    ///
    /// A node is unusable if it is marked as down, or if it has too many detached workers. For a node that is down,
    /// this also calls [`start_probe`](Self::start_probe), so that a probe that hangs gets replaced.
    pub(super) fn check_usable(self: &Arc<Self>) -> Result<(), NodeState> {
        let health = self.lock();
        let (down, detached_workers) = (health.down.clone(), health.detached_workers);
        drop(health);
        match down {
            Some(why) => {
                self.start_probe();
                Err(why)
            }
            None if detached_workers < MAX_DETACHED_WORKERS => Ok(()),
            None => Err(NodeState::Failed(format!("{detached_workers} earlier requests still hang"))),
        }
    }

    /// Reads the server's identity, read-only state, kind of cluster and timeouts.
    pub(super) fn server_info(&self, conn: &mut PooledConnection<M>) -> QueryResult<ServerInfo> {
        let mut info = self.read_server_info(conn)?;
        if info.cluster == Some(Cluster::Group) && !self.has_group_name(conn)? {
            info.cluster = None;
        }
        Ok(info)
    }

    /// Every section runs this query, so try the fast form first. The slower form works on any server, and is the
    /// fallback.
    fn read_server_info(&self, conn: &mut PooledConnection<M>) -> QueryResult<ServerInfo> {
        if !self.lacks_variable.load(Ordering::Relaxed) {
            match ready(Blocking::query_diagnosed(conn, &ReadServerInfo::<true>)) {
                Ok(info) => return Ok(info),
                Err(failed) => self.lacks_variable.store(failed.number == Some(UNKNOWN_VARIABLE), Ordering::Relaxed),
            }
        }
        ready(query_with_retry::<Blocking, _, _>(conn, &ReadServerInfo::<false>))
    }

    fn has_group_name(&self, conn: &mut PooledConnection<M>) -> QueryResult<bool> {
        if let Some((has_name, read_at)) = self.lock().has_group_name
            && read_at.elapsed() < GROUP_NAME_TTL
        {
            return Ok(has_name);
        }
        let has_name = ready(query_with_retry::<Blocking, _, _>(conn, &HasGroupName))?;
        self.lock().has_group_name = Some((has_name, Instant::now()));
        Ok(has_name)
    }

    /// Waits up to `limit` until the server has applied its cluster's commits, on a spare connection and a separate
    /// thread. Returns `None` if the pool has no spare connection, and the reason if the server has not caught up.
    ///
    /// After a failure, this fails at once for a while, so that sections move to another home without waiting, and
    /// don't fill the pool with connections that hang.
    pub(super) fn catch_up(self: &Arc<Self>, cluster: Cluster, limit: Duration) -> Option<Result<(), String>> {
        if let Some((reason, until)) = &self.lock().behind
            && Instant::now() < *until
        {
            return Some(Err(reason.clone()));
        }
        if self.is_pool_exhausted() {
            return None;
        }
        let ((sender, receiver), node) = (mpsc::channel(), self.clone());
        let spawned = thread::Builder::new().name("named-lock-link".into()).spawn(move || {
            let result = match node.pool.get_timeout(node.answer_within / 2) {
                Ok(mut conn) => sql::catch_up(&mut conn, cluster).map_err(|error| {
                    kill_silently(&mut conn);
                    error.to_string()
                }),
                Err(_) => return,
            };
            let mut health = node.lock();
            health.behind = result.clone().err().map(|reason| (reason, Instant::now() + PAUSE_AFTER_FAILED_CATCH_UP));
            let _ = sender.send(result);
        });
        spawned.ok()?;
        let result = receiver.recv_timeout(limit);
        // The thread sends while it holds this lock, so it either has sent its result, or will overwrite `behind`.
        let mut health = self.lock();
        match result.or_else(|_| receiver.try_recv()) {
            Ok(result) => Some(result),
            Err(TryRecvError::Disconnected) => None,
            Err(TryRecvError::Empty) => {
                let reason = "no response in time".to_owned();
                health.behind = Some((reason.clone(), Instant::now() + PAUSE_AFTER_HUNG_CATCH_UP));
                Some(Err(reason))
            }
        }
    }

    /// Detects that the pool now connects to a different server. The first call stores `server_id`. If a later call
    /// passes a different ID, it returns the stored ID.
    pub(super) fn previous_server(&self, server_id: &ServerId) -> Option<&ServerId> {
        Some(self.server_id.get_or_init(|| server_id.clone())).filter(|known| *known != server_id)
    }

    /// Returns whether all of the pool's connections are in use. An exhausted pool does not mean that the server is
    /// unhealthy.
    pub(super) fn is_pool_exhausted(&self) -> bool {
        let state = self.pool.state();
        state.idle_connections == 0 && state.connections >= self.pool.max_size()
    }

    /// Returns `true` if the pool is exhausted but there is no sign that its connections are blocked on an unresponsive
    /// server.
    pub(super) fn is_only_busy(&self) -> bool {
        let (is_pool_exhausted, health) = (self.is_pool_exhausted(), self.lock());
        let has_hung_threads = health.down.is_some() && health.detached_workers > 0;
        is_pool_exhausted && !health.is_unresponsive && !has_hung_threads
    }

    /// Records that the server responded to a query. A response counts even if it came after its time limit.
    pub(super) fn note_response(&self) {
        self.lock().is_unresponsive = false;
    }

    /// Runs `query` on a connection from the pool, and waits up to `answer_within` for the result. The query runs on a
    /// separate thread, because it hangs if a firewall or NAT has dropped the connection.
    ///
    /// # Errors
    ///
    /// Returns `Timeout` if there was no response in time, and `Disconnected` if the query could not be run.
    pub(super) fn query_with_timeout<T: Send + 'static>(
        self: &Arc<Self>,
        query: impl FnOnce(&mut PooledConnection<M>) -> Option<T> + Send + 'static,
    ) -> Result<T, RecvTimeoutError> {
        let (sender, receiver) = mpsc::channel();
        let node = self.clone();
        let spawned = thread::Builder::new().name("named-lock-link".into()).spawn(move || {
            let Ok(conn) = node.pool.get_timeout(node.answer_within * 3 / 4) else { return };
            if let Some(response) = query_or_discard(conn, query) {
                node.note_response();
                let _ = sender.send(response);
            }
        });
        spawned.map_err(|_| RecvTimeoutError::Disconnected)?;
        receiver
            .recv_timeout(self.answer_within)
            .inspect_err(|error| self.lock().is_unresponsive |= *error == RecvTimeoutError::Timeout)
    }

    /// Counts one more worker thread that may be blocked on this server while no `Attempt` is waiting for it.
    pub(super) fn increment_detached(&self) {
        self.lock().detached_workers += 1;
    }

    pub(super) fn decrement_detached(&self) {
        self.lock().detached_workers -= 1;
    }

    /// Marks the node as down because it did not respond, and starts a probe. New attempts to acquire a lock skip the
    /// node until a probe gets a response.
    pub(super) fn mark_down(self: &Arc<Self>, why: &NodeState) {
        if self.lock().down.replace(why.clone()).is_none() {
            let report = NodeReport { node: self.name.clone(), state: why.clone() };
            warn!(target: TARGET, node = self.name.as_str(); "{report}, and is left out until it responds");
        }
        self.start_probe();
    }

    /// Returns whether the server seems to respond on other connections. Also starts a probe, so that the next call can
    /// use that probe's result.
    ///
    /// While an `Attempt` waits for the lock on this node, it calls this method once every `answer_within`. The result
    /// is `false` if the node is down, or if the newest probe has had no response for `answer_within`.
    pub(super) fn seems_alive(self: &Arc<Self>) -> bool {
        let probe_started_at = self.lock().probe_started_at;
        self.start_probe();
        probe_started_at.is_none_or(|since| since.elapsed() < self.answer_within) && self.lock().down.is_none()
    }

    /// Starts a thread that pings the server. Does nothing if the newest probe is still running and does not seem to
    /// hang, or if the number of running probes has reached the pool's maximum size.
    fn start_probe(self: &Arc<Self>) {
        let mut health = self.lock();
        let has_recent_probe =
            health.probe_started_at.is_some_and(|since| since.elapsed() < self.answer_within * PROBE_TIMEOUT_FACTOR);
        // A probe hangs if a firewall or NAT has dropped its connection. That can happen to every connection in the
        // pool, so allow one probe per connection.
        if has_recent_probe || health.running_probes >= self.pool.max_size() {
            return;
        }
        let started_at = Instant::now();
        health.probe_started_at = Some(started_at);
        health.running_probes += 1;
        drop(health);
        let probe = Probe { node: Arc::downgrade(self), started_at };
        // If the thread can't be started, `probe` is dropped, which undoes the changes to `health` above.
        let _ = thread::Builder::new().name("named-lock-probe".into()).spawn(|| probe.run_until_up());
    }

    /// Pings the server on a connection from the pool, and returns whether it responded. Returns `None` if all
    /// connections are in use, so that no ping could be sent.
    fn ping_server(&self) -> Option<bool> {
        // If a probe takes as long as `answer_within`, `seems_alive` concludes that the server is dead. Stop waiting
        // for a connection a little earlier, so that a full pool is not mistaken for a dead server.
        match self.pool.get_timeout(self.answer_within * 9 / 10) {
            Ok(conn) => Some(query_or_discard(conn, |conn| ready(ping::<Blocking, _>(conn)).ok()).is_some()),
            Err(_) if self.is_pool_exhausted() => None,
            Err(_) => Some(false),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Health> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs `query` on `conn`. If `query` returns `None`, the connection may be dead, so this makes the pool close it. If
/// the connection stayed open, a pool that does not test connections at checkout would hand it out again and again.
fn query_or_discard<C: AnyConnection, T>(mut conn: C, query: impl FnOnce(&mut C) -> Option<T>) -> Option<T> {
    let response = query(&mut conn);
    if response.is_none() {
        kill_silently(&mut conn);
    }
    response
}

/// The state of a thread that pings a node until the server responds or the quorum is dropped.
struct Probe<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    node: Weak<Node<M>>,
    started_at: Instant,
}

impl<M> Probe<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// Pings the server repeatedly, with a pause of `answer_within` after each failure. A failed ping marks the node as
    /// down, and a successful ping marks it as up.
    fn run_until_up(mut self) {
        while let Some(node) = self.node.upgrade() {
            let responds = node.ping_server();
            let mut health = node.lock();
            health.is_unresponsive &= responds != Some(true);
            // A successful ping marks the node as up, unless a newer probe has started in the meantime.
            if responds == Some(true) && health.probe_started_at == Some(self.started_at) {
                let was_down = health.down.take().is_some();
                drop(health);
                if was_down {
                    warn!(target: TARGET, node = node.name.as_str(); "node `{}` responds again", Escaped(&node.name));
                }
                return;
            }
            // Stop if a newer probe has taken over, or if the node is up and its pool is merely full.
            if health.probe_started_at != Some(self.started_at) || health.down.is_none() && responds.is_none() {
                return;
            }
            let is_newly_down = health.down.is_none();
            health.down.get_or_insert(NodeState::Silent);
            self.started_at = Instant::now();
            health.probe_started_at = Some(self.started_at);
            drop(health);
            if is_newly_down {
                warn!(target: TARGET, node = node.name.as_str(); "node `{}` does not respond, and is left out", Escaped(&node.name));
            }
            let pause = node.answer_within;
            drop(node);
            thread::sleep(pause);
        }
    }
}

impl<M> Drop for Probe<M>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection,
{
    /// Removes this probe from the node's `Health`. This also runs if one of the application's hooks panics on the
    /// probe's thread.
    fn drop(&mut self) {
        if let Some(node) = self.node.upgrade() {
            let mut health = node.lock();
            health.running_probes -= 1;
            if health.probe_started_at == Some(self.started_at) {
                health.probe_started_at = None;
            }
        }
    }
}
