//! Leader election on async connections.

use std::{
    fmt,
    future::Future,
    panic::resume_unwind,
    pin::{Pin, pin},
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{sync::Semaphore, time::timeout};

use super::{
    CampaignError, StepDown,
    protocol::{BoxError, Candidate, Election, STEP_TIMEOUT, Term, no_response},
    step_down::{Requests, warn_if_continued_after_loss},
};
#[cfg(feature = "fence")]
use crate::fence::FencingToken;
use crate::{
    driver::nonblocking::Nonblocking,
    error::{
        NamedLockError,
        guard::{GuardError, KeepAliveError},
    },
    lock::nonblocking::{
        NamedLock,
        cancel::{AnyOwnedConnection, disarm_poison, poison_on_drop},
        guard::NamedLockGuard,
        keep_alive::WatchedGuard,
        work::AsyncWork,
    },
    name::LockName,
    nesting,
    section::{outcome::Section, queries::describe_holder, tracker::LockTracker},
    value_types::{ConnectionId, SessionInfo},
};

/// How many calls of `connect` may continue after their campaign has stopped waiting for them.
const MAX_BACKGROUND_LOGINS: usize = 16;

type Connect<C> = dyn Fn() -> Pin<Box<dyn Future<Output = Result<C, BoxError>> + Send>> + Send + Sync;

/// A candidate in a leader election. This is the async version of
/// [`LeaderElection`](crate::leadership::LeaderElection).
///
/// Run this function on every host, for example with `tokio::spawn`. It campaigns again after each outage, and returns
/// only if it meets an error that retrying can't fix. The URL [needs
/// `prefer_socket=false`](crate::docs::nonblocking#setting-up-a-pool):
///
/// ```no_run
/// # async fn run_due_jobs() {}
/// use std::time::Duration;
///
/// use diesel_async::{AsyncConnection, AsyncMysqlConnection};
/// use diesel_named_lock::nonblocking::leadership::{CampaignError, LeaderElection};
///
/// pub async fn schedule(url: String) -> Result<(), CampaignError> {
///     // The closure is called for each new connection, and each of its futures must own a copy of the URL.
///     let connect = move || {
///         let url = url.clone();
///         async move { AsyncMysqlConnection::establish(&url).await }
///     };
///     let election = LeaderElection::new("shop:scheduler", connect)?;
///     loop {
///         let leadership = election.campaign(Duration::MAX).await?;
///         while leadership.is_leader() {
///             run_due_jobs().await;
///             let _ = tokio::time::timeout(Duration::from_secs(1), leadership.stepped_down()).await;
///         }
///         if let Err(error) = leadership.resign().await {
///             eprintln!("no longer the leader: {error}");
///         }
///     }
/// }
/// ```
///
/// If the lock is lost, a call of `run_due_jobs` that is in progress may overlap with the next leader's. [The
/// guide](crate::docs::leader_election) shows how to reject the writes of a former leader.
pub struct LeaderElection<C> {
    election: Election,
    connect: Box<Connect<C>>,
    background_logins: Arc<Semaphore>,
}

impl<C: AnyOwnedConnection> LeaderElection<C> {
    /// Creates a candidate. Each attempt to become the leader calls `connect` for a new connection. After a successful
    /// attempt, the leader keeps that connection for as long as it leads.
    ///
    /// The future that `connect` returns is spawned as a task, so that a login can finish even if the campaign has
    /// ended.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::InvalidName`] if the name is not valid. Never fails for a [`LockName`].
    pub fn new<F, E>(
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        connect: impl Fn() -> F + Send + Sync + 'static,
    ) -> Result<Self, NamedLockError>
    where
        F: Future<Output = Result<C, E>> + Send + 'static,
        E: Into<BoxError>,
    {
        let connect = move || -> Pin<Box<dyn Future<Output = _> + Send>> {
            let connected = connect();
            Box::pin(async move { connected.await.map_err(Into::into) })
        };
        let background_logins = Arc::new(Semaphore::new(MAX_BACKGROUND_LOGINS));
        Ok(Self {
            election: Election::new(NamedLock::new(name)?.into()),
            connect: Box::new(connect),
            background_logins,
        })
    }

    /// Sets how long an unreachable leader keeps other candidates from leading. Defaults to 15 seconds. See the
    /// blocking [`LeaderElection::idle_limit`](crate::leadership::LeaderElection::idle_limit) for details.
    #[must_use]
    pub fn idle_limit(mut self, limit: Duration) -> Self {
        self.election.idle_limit = limit;
        self
    }

    /// Sets the longest pause between two attempts to become the leader. Defaults to 5 seconds. See the blocking
    /// [`LeaderElection::longest_pause`](crate::leadership::LeaderElection::longest_pause) for details.
    #[must_use]
    pub fn longest_pause(mut self, pause: Duration) -> Self {
        self.election.longest_pause = pause;
        self
    }

    /// Makes a new leader wait for the idle limit before it leads. Off by default. See the blocking
    /// [`LeaderElection::wait_for_old_leader`](crate::leadership::LeaderElection::wait_for_old_leader) for details.
    #[must_use]
    pub fn wait_for_old_leader(mut self) -> Self {
        self.election.waits_for_old_leader = true;
        self
    }

    /// Allows the candidate to lead on a read-only server. Off by default. See the blocking
    /// [`LeaderElection::allow_read_only`](crate::leadership::LeaderElection::allow_read_only) for details.
    #[must_use]
    pub fn allow_read_only(mut self) -> Self {
        self.election.allows_read_only = true;
        self
    }

    /// Returns the name of the lock.
    #[must_use]
    pub fn name(&self) -> &LockName {
        self.election.name()
    }

    /// Waits up to `timeout` to become the leader. The time for connecting comes on top of `timeout`. Pass
    /// [`Duration::MAX`] to wait forever, or zero to make a single attempt. The future may be dropped at any moment.
    ///
    /// **`timeout` does not limit the time for connecting.** The campaign stops waiting for a connection after 35
    /// seconds. If `connect` uses a pool, the pool's own timeout also applies. If the server does not respond to a
    /// request for the lock, the campaign stops waiting 10 seconds after the response was due. Give candidates a
    /// dedicated pool or dedicated connections.
    ///
    /// The campaign can also exceed `timeout` by up to 35 seconds while it waits for its
    /// [term](crate::docs::leader_election), for example behind an open transaction that has checked the previous term.
    /// After those 35 seconds, the attempt fails with [`NoConnection`](CampaignError::NoConnection).
    ///
    /// The candidate waits in the server's queue for the lock, and rejoins that queue once per
    /// [`idle_limit`](Self::idle_limit). After a transient error, the candidate logs the error at `warn` and retries on
    /// a new connection.
    ///
    /// # Errors
    ///
    /// Returns the last error if the timeout expires. If [`is_timeout`](CampaignError::is_timeout) is `true` for that
    /// error, another candidate is the leader. Returns at once if the error is one that retrying can't fix, such as
    /// [`InvalidIdleLimit`](NamedLockError::InvalidIdleLimit).
    pub fn campaign(&self, timeout: Duration) -> impl Future<Output = Result<Leadership<C>, CampaignError>> + Send {
        self.election.campaign(self, timeout)
    }

    /// Waits to become the leader, runs `work`, and then resigns. Call this method in a loop to compete again after
    /// each leadership.
    ///
    /// `work` must return soon after this process stops being the leader. If the lock was lost before `work` returned,
    /// [`Section::error`] is [`Lost`](NamedLockError::Lost). A [request to step down](StepDown::request) causes no
    /// error, because the lock stays held until `work` returns.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`campaign`](Self::campaign). If this method returns an error, `work` has not run.
    #[expect(clippy::manual_async_fn, reason = "without `Send` in the signature, callers on bb8 can't be spawned")]
    pub fn lead<T, F>(
        &self,
        timeout: Duration,
        work: F,
    ) -> impl Future<Output = Result<Section<T>, CampaignError>> + Send
    where
        T: Send,
        for<'r> F: AsyncFnOnce(&'r Leadership<C>) -> T + AsyncWork<&'r Leadership<C>, T, Future: Send> + Send,
    {
        async move {
            let start = Instant::now();
            let leadership = self.campaign(timeout).await?;
            let (waited, granted) = (start.elapsed(), Instant::now());
            let value = nesting::poll(pin!(work(&leadership))).await;
            let error = leadership.resign().await.err();
            Ok(Section { value, waited, held: granted.elapsed(), error })
        }
    }

    /// Returns the current leader's session, or `None` if there is no leader. The result has only the details that the
    /// server shows to this database account. This method uses a new connection.
    ///
    /// # Errors
    ///
    /// Returns [`CampaignError::NoConnection`] if connecting fails, or [`NamedLockError::Database`] if the server does
    /// not respond.
    pub async fn leader(&self) -> Result<Option<SessionInfo>, CampaignError> {
        let mut conn = self.connect().await?;
        let mut conn = poison_on_drop(&mut conn);
        let holder = describe_holder::<Nonblocking, C>(&mut conn, self.name()).await;
        Ok(disarm_poison(conn, holder).map_err(NamedLockError::from)?)
    }
}

impl<C: AnyOwnedConnection> Candidate<C> for LeaderElection<C> {
    type Driver = Nonblocking;
    type Guard = NamedLockGuard<C>;
    type Watched = WatchedGuard<Self::Guard>;
    type Leadership = Leadership<C>;

    async fn connect(&self) -> Result<C, CampaignError> {
        let login = (self.connect)();
        let login = async {
            // A server blocks a host that abandons too many logins, as candidates would while the server is frozen. So
            // let the login continue in a task if this future is dropped, unless too many such tasks are waiting.
            let Ok(permit) = self.background_logins.clone().try_acquire_owned() else { return login.await };
            match tokio::spawn(async move { (login.await, permit).0 }).await {
                Ok(connected) => connected,
                Err(error) => Err(error.try_into_panic().map_or_else(Into::into, |panic| resume_unwind(panic))),
            }
        };
        let conn = timeout(STEP_TIMEOUT, login).await.map_err(|_| no_response(STEP_TIMEOUT))?;
        conn.map_err(CampaignError::NoConnection)
    }

    async fn acquire(
        &self,
        mut conn: C,
        wait: Duration,
        was_checked: bool,
    ) -> Result<Result<Self::Guard, GuardError<C>>, CampaignError> {
        let mut checking = poison_on_drop(&mut conn);
        let checked = self.election.check_primary::<Nonblocking, C>(&mut checking, was_checked).await;
        disarm_poison(checking, checked)?;
        Ok(NamedLock::from(self.election.lock(wait)).acquire(conn).await)
    }

    async fn take_over(&self, guard: Self::Guard) -> Result<Leadership<C>, CampaignError> {
        let begun = timeout(STEP_TIMEOUT, self.election.begin_term::<Self, C>(guard)).await;
        let (watched, term) = begun.map_err(|_| no_response(STEP_TIMEOUT))??;
        Ok(Leadership { watched: Some(watched), requests: Arc::default(), term })
    }

    fn tracker(guard: &mut Self::Guard) -> &mut LockTracker {
        guard.0.tracker()
    }

    async fn keep_alive(guard: Self::Guard, interval: Duration) -> Result<Self::Watched, KeepAliveError<Self::Guard>> {
        guard.keep_alive(interval).await
    }

    async fn ends_within(leadership: &Leadership<C>, time: Duration) -> bool {
        timeout(time, leadership.stepped_down()).await.is_ok()
    }
}

impl<C> fmt::Debug for LeaderElection<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.election.fmt(f)
    }
}

/// The leadership of this process, which lasts until the lock is lost, the leader [resigns](Self::resign), or this
/// value is dropped. This is the async version of [`Leadership`](crate::leadership::Leadership).
///
/// [`resign`](Self::resign) is the only method that does I/O. Dropping a `Leadership` closes its connection, so await
/// `resign` instead when you are done.
#[must_use = "its connection is closed when it is dropped"]
pub struct Leadership<C: AnyOwnedConnection> {
    /// The guard that holds the lock. `None` once the leader has resigned.
    watched: Option<WatchedGuard<NamedLockGuard<C>>>,
    requests: Arc<Requests>,
    term: Term,
}

impl<C: AnyOwnedConnection> Leadership<C> {
    /// Returns whether this process is the leader. The process is the leader as long as it has not been asked to step
    /// down and the lock is not known to be lost. Once this method has returned `false`, it always returns `false`.
    ///
    /// A result of `true` is based on the last ping, so it may be out of date. The result is never `true` once the
    /// session has been silent for the [idle limit](LeaderElection::idle_limit), because the server may then give the
    /// lock to another session.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        !*self.requests.lock() && !self.watched().is_lost()
    }

    /// Waits until this process is no longer the leader. This method is cancel safe: you can drop the future and call
    /// the method again.
    pub async fn stepped_down(&self) {
        let mut requested = pin!(self.requests.notice.notified());
        requested.as_mut().enable();
        if *self.requests.lock() {
            return;
        }
        let mut lost = pin!(self.watched().lost());
        std::future::poll_fn(|cx| {
            let is_requested = requested.as_mut().poll(cx).is_ready();
            if is_requested { std::task::Poll::Ready(()) } else { lost.as_mut().poll(cx) }
        })
        .await;
    }

    /// Returns a handle with which any thread or task can ask this leader to step down.
    #[must_use]
    pub fn step_down_handle(&self) -> StepDown {
        StepDown(self.requests.clone())
    }

    /// Returns the number of this leadership, which is larger than the number of every earlier leadership. The number
    /// is a fencing token, which [`fence::check`](crate::nonblocking::fence::check) rejects once another leader has
    /// been elected.
    ///
    /// Returns `None` if the leader's database has no table for [fencing tokens](crate::fence). Also returns `None` if
    /// the account lacks a [grant](crate::docs::sql_and_grants#grants) on that table, or if the leader was elected [on
    /// a read-only server](LeaderElection::allow_read_only). The previous leader's token then stays valid, so that
    /// leader can still pass its checks and write. If you rely on terms, treat `None` as an error, and don't start the
    /// work.
    #[cfg(feature = "fence")]
    #[must_use]
    pub fn term(&self) -> Option<FencingToken> {
        self.term.token
    }

    /// Returns when this leader was elected.
    #[must_use]
    pub fn elected(&self) -> Instant {
        self.term.start
    }

    /// Returns how long ago the last successful ping was sent.
    #[must_use]
    pub fn silent_for(&self) -> Duration {
        self.watched().silent_for()
    }

    /// Returns the name of the lock.
    #[must_use]
    pub fn name(&self) -> &LockName {
        &self.watched().names()[0]
    }

    /// Returns the id of the leader's session.
    #[must_use]
    pub fn connection_id(&self) -> ConnectionId {
        self.watched().connection_id()
    }

    /// Releases the lock and awaits the server's confirmation. The server gives the lock to another candidate within
    /// milliseconds.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::Lost`] if the lock had already been lost.
    pub async fn resign(mut self) -> Result<(), NamedLockError> {
        let watched = self.watched.take().expect(UNTIL_RESIGNED);
        if !watched.is_lost() {
            return Ok(watched.into_guard().await.release().await.map(drop)?);
        }
        warn_if_lost(&watched);
        Err(NamedLockError::Lost {
            name: watched.names()[0].clone(),
            connection_id: watched.connection_id(),
            source: None,
            idle_limit: None,
        })
    }

    fn watched(&self) -> &WatchedGuard<NamedLockGuard<C>> {
        self.watched.as_ref().expect(UNTIL_RESIGNED)
    }
}

const UNTIL_RESIGNED: &str = "a leadership has its lock until it is resigned";

fn warn_if_lost<G>(watched: &WatchedGuard<G>) {
    warn_if_continued_after_loss(&watched.names()[0], watched.connection_id(), watched.lost_for());
}

impl<C: AnyOwnedConnection> Drop for Leadership<C> {
    fn drop(&mut self) {
        self.watched.as_ref().inspect(|watched| warn_if_lost(watched));
    }
}

impl<C: AnyOwnedConnection> fmt::Debug for Leadership<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leadership").field("watched", &self.watched).finish_non_exhaustive()
    }
}
