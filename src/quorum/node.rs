//! A node: a pool to one server, and what is known of that server.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak,
        atomic::{AtomicBool, Ordering},
        mpsc::{self, RecvTimeoutError},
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
    sql::{ReadServerInfo, ServerId, ServerInfo},
};
use crate::{
    driver::{
        Driver,
        blocking::{Blocking, ready},
        connection::AnyConnection,
        retry::{UNKNOWN_VARIABLE, query_with_retry},
    },
    section::{log_line::TARGET, queries::ping},
};

/// If so many threads still wait for a server although nobody waits for them, no section uses it.
const MAX_DETACHED_WORKERS: usize = 32;
/// A probe that has no response after this many times the response time limit is followed by another one, on another
/// connection.
const PROBE_TIMEOUT_FACTOR: u32 = 3;

pub(super) fn pool_is_full() -> NodeState {
    NodeState::Failed("no connection of its pool was free; make the pool larger".into())
}

pub(super) struct Node<M: ManageConnection> {
    pub(super) name: String,
    pub(super) pool: Pool<M>,
    pub(super) answer_within: Duration,
    /// Where the pool has led from the first connection on.
    server_id: OnceLock<ServerId>,
    lacks_innodb: AtomicBool,
    health: Mutex<Health>,
}

#[derive(Default)]
struct Health {
    /// Why sections don't use it, until a probe finds that it responds.
    down: Option<NodeState>,
    /// The check of any section's home has timed out, and the server has not responded since.
    is_unresponsive: bool,
    /// Threads whose responses nobody awaits any more.
    detached_workers: usize,
    /// Threads that probe it.
    running_probes: u32,
    /// When the last of them began, if it is still at it.
    probe_started_at: Option<Instant>,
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
            lacks_innodb: false.into(),
            health: Mutex::default(),
        }
    }

    /// Returns why no section may use it, if none may. In that case it starts a thread that probes the node, and a
    /// second one if the first hangs.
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

    /// Each section runs this query, so the slower form that works on any server is only the fallback.
    pub(super) fn server_info(&self, conn: &mut PooledConnection<M>) -> QueryResult<ServerInfo> {
        if !self.lacks_innodb.load(Ordering::Relaxed) {
            match ready(Blocking::query_diagnosed(conn, &ReadServerInfo::<true>)) {
                Ok(info) => return Ok(info),
                Err(failed) => self.lacks_innodb.store(failed.number == Some(UNKNOWN_VARIABLE), Ordering::Relaxed),
            }
        }
        ready(query_with_retry::<Blocking, _, _>(conn, &ReadServerInfo::<false>))
    }

    /// Returns where the pool has led before, if that is elsewhere.
    pub(super) fn previous_server(&self, server_id: &ServerId) -> Option<&ServerId> {
        Some(self.server_id.get_or_init(|| server_id.clone())).filter(|known| *known != server_id)
    }

    /// Whether the pool has no connection to give because all are in use. That says nothing about the server.
    pub(super) fn is_pool_exhausted(&self) -> bool {
        let state = self.pool.state();
        state.idle_connections == 0 && state.connections >= self.pool.max_size()
    }

    /// Whether the pool is exhausted, and nothing suggests that its connections hang.
    pub(super) fn is_only_busy(&self) -> bool {
        let (is_pool_exhausted, health) = (self.is_pool_exhausted(), self.lock());
        let has_hung_threads = health.down.is_some() && health.detached_workers > 0;
        is_pool_exhausted && !health.is_unresponsive && !has_hung_threads
    }

    /// Notes a response of the server, however late.
    pub(super) fn note_response(&self) {
        self.lock().is_unresponsive = false;
    }

    /// Runs a query on a connection of the pool, in a thread, since a connection that was forgotten on the way never
    /// responds.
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
            let conn = node.pool.get_timeout(node.answer_within * 3 / 4);
            if let Some(response) = conn.ok().and_then(|mut conn| query(&mut conn)) {
                node.note_response();
                let _ = sender.send(response);
            }
        });
        spawned.map_err(|_| RecvTimeoutError::Disconnected)?;
        receiver
            .recv_timeout(self.answer_within)
            .inspect_err(|error| self.lock().is_unresponsive |= *error == RecvTimeoutError::Timeout)
    }

    /// Another thread waits for the server, and nobody for that thread.
    pub(super) fn increment_detached(&self) {
        self.lock().detached_workers += 1;
    }

    pub(super) fn decrement_detached(&self) {
        self.lock().detached_workers -= 1;
    }

    /// It gave no response. From now on, sections leave it out, and a thread probes it.
    pub(super) fn mark_down(self: &Arc<Self>, why: &NodeState) {
        if self.lock().down.replace(why.clone()).is_none() {
            let report = NodeReport { node: self.name.clone(), state: why.clone() };
            warn!(target: TARGET, node = self.name.as_str(); "{report}, and is left out until it responds");
        }
        self.start_probe();
    }

    /// Whether the server responds to other connections, as far as is known, for a caller whose own connection waits
    /// for a lock. Called at intervals of the response time limit.
    pub(super) fn seems_alive(self: &Arc<Self>) -> bool {
        let probe_started_at = self.lock().probe_started_at;
        self.start_probe();
        probe_started_at.is_none_or(|since| since.elapsed() < self.answer_within) && self.lock().down.is_none()
    }

    /// Starts a thread that pings the server, unless there is one.
    fn start_probe(self: &Arc<Self>) {
        let mut health = self.lock();
        let has_recent_probe =
            health.probe_started_at.is_some_and(|since| since.elapsed() < self.answer_within * PROBE_TIMEOUT_FACTOR);
        // Each connection of the pool may be one that was forgotten on the way.
        if has_recent_probe || health.running_probes >= self.pool.max_size() {
            return;
        }
        let started_at = Instant::now();
        health.probe_started_at = Some(started_at);
        health.running_probes += 1;
        drop(health);
        let probe = Probe { node: Arc::downgrade(self), started_at };
        // If there is no thread for it, it is dropped.
        let _ = thread::Builder::new().name("named-lock-probe".into()).spawn(|| probe.run_until_up());
    }

    /// `None`: the pool has no connection to spare, so the server can't be queried.
    fn ping_server(&self) -> Option<bool> {
        // A waiting section probes at intervals of that time. It must not mistake a full pool for an unresponsive
        // server.
        match self.pool.get_timeout(self.answer_within * 9 / 10) {
            Ok(mut conn) => Some(ready(ping::<Blocking, _>(&mut conn)).is_ok()),
            Err(_) if self.is_pool_exhausted() => None,
            Err(_) => Some(false),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Health> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A thread that probes a node, until it responds or the quorum is dropped.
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
    fn run_until_up(mut self) {
        while let Some(node) = self.node.upgrade() {
            let responds = node.ping_server();
            let mut health = node.lock();
            health.is_unresponsive &= responds != Some(true);
            // Discard this result if a newer probe has started.
            if responds == Some(true) && health.probe_started_at == Some(self.started_at) {
                let was_down = health.down.take().is_some();
                drop(health);
                if was_down {
                    warn!(target: TARGET, node = node.name.as_str(); "node `{}` responds again", node.name);
                }
                return;
            }
            if health.probe_started_at != Some(self.started_at) || health.down.is_none() && responds.is_none() {
                return;
            }
            let is_newly_down = health.down.is_none();
            health.down.get_or_insert(NodeState::Silent);
            self.started_at = Instant::now();
            health.probe_started_at = Some(self.started_at);
            drop(health);
            if is_newly_down {
                warn!(target: TARGET, node = node.name.as_str(); "node `{}` does not respond, and is left out", node.name);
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
    /// Also after a panic of a hook of the application.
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
