//! Leader election on blocking connections.

use std::{
    fmt,
    panic::resume_unwind,
    sync::{
        Arc, PoisonError,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use super::{
    error::CampaignError,
    protocol::{BoxError, Candidate, Election, STEP_TIMEOUT, Term, no_response},
    step_down::{Requests, StepDown, warn_if_continued_after_loss},
};
#[cfg(feature = "fence")]
use crate::fence::FencingToken;
use crate::{
    driver::{
        RESPONSE_LIMIT,
        blocking::{Blocking, ready},
        connection::AnyConnection,
    },
    error::{
        NamedLockError,
        guard::{GuardError, KeepAliveError},
    },
    lock::{
        NamedLock,
        blocking::{guard::NamedLockGuard, keep_alive::WatchedGuard},
    },
    name::LockName,
    nesting,
    section::{outcome::Section, queries::describe_holder, tracker::LockTracker},
    value_types::{ConnectionId, SessionInfo},
};

/// A candidate in a leader election. The process that holds the named lock is the leader.
///
/// One candidate per process is enough. A candidate holds neither a connection nor the lock until you call
/// [`campaign`](Self::campaign) or [`lead`](Self::lead).
pub struct LeaderElection<C> {
    election: Election,
    connect: Arc<dyn Fn() -> Result<C, BoxError> + Send + Sync>,
}

impl<C: AnyConnection + Send + 'static> LeaderElection<C> {
    /// Creates a candidate. Each attempt to become the leader calls `connect` for a new connection. After a successful
    /// attempt, the leader keeps that connection for as long as it leads.
    ///
    /// In `connect`, call `establish` rather than a pool's `get`. After a failover, r2d2 hangs while it tests a dead
    /// connection, so a campaign would exhaust the pool and never reach the new server.
    ///
    /// ```no_run
    /// # use diesel::{Connection, MysqlConnection};
    /// # use diesel_named_lock::{NamedLockError, leadership::LeaderElection};
    /// # fn run(url: String) -> Result<(), NamedLockError> {
    /// let election = LeaderElection::new("shop:scheduler", move || MysqlConnection::establish(&url))?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::InvalidName`] if the name is not valid. Never fails for a [`LockName`].
    pub fn new<E: Into<BoxError>>(
        name: impl TryInto<LockName, Error: Into<NamedLockError>>,
        connect: impl Fn() -> Result<C, E> + Send + Sync + 'static,
    ) -> Result<Self, NamedLockError> {
        Ok(Self {
            election: Election::new(NamedLock::new(name)?),
            connect: Arc::new(move || connect().map_err(Into::into)),
        })
    }

    /// Sets how long an unreachable leader keeps other candidates from leading. See [`NamedLock::idle_limit`].
    ///
    /// The leader pings its session three times per idle limit. A waiting candidate restarts its wait on the server
    /// once per idle limit, so that a firewall does not drop its connection as idle.
    ///
    /// The limit must be from 1 second to 365 days, and is rounded down to whole seconds. If it is outside that range,
    /// the campaign returns an error before it does any I/O.
    ///
    /// Defaults to 15 seconds.
    #[must_use]
    pub fn idle_limit(mut self, limit: Duration) -> Self {
        self.election.idle_limit = limit;
        self
    }

    /// Sets the longest pause before a failed attempt is retried. The first pause is 50 ms, and each later pause is
    /// twice as long, up to this maximum. Every pause is randomly shortened by up to half. A maximum below 50 ms is
    /// treated as 50 ms.
    ///
    /// Defaults to 5 seconds.
    #[must_use]
    pub fn longest_pause(mut self, pause: Duration) -> Self {
        self.election.longest_pause = pause;
        self
    }

    /// Makes a new leader hold the lock for the duration of the [idle limit](Self::idle_limit) before its campaign
    /// returns. This gives the old leader time to notice that its session was killed, or that its server failed or was
    /// demoted. In those cases, the old leader's [`is_leader`](Leadership::is_leader) returns `false` by the time the
    /// new leader starts.
    ///
    /// This option delays every election by the idle limit, even after the old leader has resigned. The delay comes on
    /// top of the campaign's timeout. The delay is long enough only if no other candidate has a longer idle limit than
    /// this candidate. The option does not help if an old primary stays writable, or if the old leader was paused after
    /// its last call to `is_leader`.
    ///
    /// Off by default.
    ///
    /// ```no_run
    /// # use diesel::{Connection, MysqlConnection};
    /// # use diesel_named_lock::leadership::LeaderElection;
    /// let connect = || MysqlConnection::establish("mysql://app@127.0.0.1/shop");
    /// let election = LeaderElection::new("shop:scheduler", connect)?.wait_for_old_leader();
    /// # Ok::<_, diesel_named_lock::NamedLockError>(())
    /// ```
    #[must_use]
    pub fn wait_for_old_leader(mut self) -> Self {
        self.election.waits_for_old_leader = true;
        self
    }

    /// Allows the candidate to lead on a read-only server, such as a replica.
    ///
    /// By default, a campaign refuses such a server with [`NamedLockError::ReadOnly`] and tries again on a new
    /// connection, and a leader steps down when its server becomes read-only. With this option, neither happens, so
    /// each server can have its own leader. A leader that is elected on a read-only server writes no fencing token, so
    /// it has no [term](crate::docs::leader_election).
    ///
    /// ```no_run
    /// # use diesel::{Connection, MysqlConnection};
    /// # use diesel_named_lock::leadership::LeaderElection;
    /// let connect = || MysqlConnection::establish("mysql://app@replica-1/shop");
    /// let election = LeaderElection::new("shop:reporter", connect)?.allow_read_only();
    /// # Ok::<_, diesel_named_lock::NamedLockError>(())
    /// ```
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
    /// [`Duration::MAX`] to wait forever, or zero to make a single attempt.
    ///
    /// **`timeout` does not limit the time for connecting.** The campaign stops waiting for a connection after 35
    /// seconds. If `connect` uses a pool, the pool's own timeout also applies. If the server does not respond to a
    /// request for the lock, the campaign stops waiting 10 seconds after the response was due. Connecting and waiting
    /// for the lock each run on a separate thread. If either step hangs, its thread is detached, and lives on until
    /// the operating system ends the blocked call.
    ///
    /// The campaign can also exceed `timeout` by up to 35 seconds while it waits for its
    /// [term](crate::docs::leader_election), for example behind an open transaction that has checked the previous term.
    /// After those 35 seconds, the attempt fails with [`NoConnection`](CampaignError::NoConnection).
    ///
    /// The candidate waits in the server's queue for the lock, and rejoins that queue once per
    /// [`idle_limit`](Self::idle_limit). After a transient error, the candidate logs the error at `warn` and retries on
    /// a new connection. So a campaign continues while the server is down. If you need to be able to stop campaigning,
    /// call this method in a loop with a timeout of a few seconds.
    ///
    /// # Errors
    ///
    /// Returns the last error if the timeout expires. If [`is_timeout`](CampaignError::is_timeout) is `true` for that
    /// error, another candidate is the leader. Returns at once if the error is one that retrying can't fix, such as
    /// [`InvalidIdleLimit`](NamedLockError::InvalidIdleLimit) or [`OpenTransaction`](NamedLockError::OpenTransaction).
    pub fn campaign(&self, timeout: Duration) -> Result<Leadership<C>, CampaignError> {
        ready(self.election.campaign(self, timeout))
    }

    /// Waits to become the leader, runs `work`, and then resigns. Call this method in a loop to compete again after
    /// each leadership.
    ///
    /// `work` must return soon after this process stops being the leader. If the lock was lost before `work` returned,
    /// [`Section::error`] is [`Lost`](NamedLockError::Lost). A [request to step down](StepDown::request) causes no
    /// error, because the lock stays held until `work` returns.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::{Connection, MysqlConnection};
    /// # use diesel_named_lock::leadership::{CampaignError, LeaderElection};
    /// # fn start_due_jobs() {}
    /// # fn run(election: LeaderElection<MysqlConnection>) -> Result<(), CampaignError> {
    /// let led = election.lead(Duration::MAX, |leadership| {
    ///     while !leadership.stepped_down(Duration::from_secs(1)) {
    ///         start_due_jobs();
    ///     }
    /// })?;
    /// println!("led for {:?}", led.held);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of [`campaign`](Self::campaign). If this method returns an error, `work` has not run.
    pub fn lead<T>(
        &self,
        timeout: Duration,
        work: impl FnOnce(&Leadership<C>) -> T,
    ) -> Result<Section<T>, CampaignError> {
        let start = Instant::now();
        let leadership = self.campaign(timeout)?;
        let (waited, granted) = (start.elapsed(), Instant::now());
        let value = nesting::call(|| work(&leadership));
        let error = leadership.resign().err();
        Ok(Section { value, waited, held: granted.elapsed(), error })
    }

    /// Returns the current leader's session, or `None` if there is no leader. The result has only the details that the
    /// server shows to this database account. This method uses a new connection.
    ///
    /// # Errors
    ///
    /// Returns [`CampaignError::NoConnection`] if connecting fails, or [`NamedLockError::Database`] if the server does
    /// not respond.
    pub fn leader(&self) -> Result<Option<SessionInfo>, CampaignError> {
        let mut conn = (self.connect)().map_err(CampaignError::NoConnection)?;
        Ok(ready(describe_holder::<Blocking, C>(&mut conn, self.name())).map_err(NamedLockError::from)?)
    }

    /// Runs `step` on a new thread, and waits up to `limit` for its result. The thread is needed because a blocking
    /// call on a dead connection can't be interrupted. If the step finishes too late, its thread drops the result,
    /// which releases any lock that the step acquired.
    fn run_on_thread<T: Send + 'static>(
        &self,
        limit: Duration,
        step: impl FnOnce(Election) -> Result<T, CampaignError> + Send + 'static,
    ) -> Result<T, CampaignError> {
        let election = self.election.clone();
        let (sender, receiver) = mpsc::sync_channel(0);
        let thread =
            thread::Builder::new().name("named-lock-campaign".into()).spawn(move || drop(sender.send(step(election))));
        let thread = thread.map_err(|error| CampaignError::NoConnection(error.into()))?;
        receiver.recv_timeout(limit).unwrap_or_else(|error| match error {
            RecvTimeoutError::Timeout => Err(no_response(limit)),
            RecvTimeoutError::Disconnected => resume_unwind(thread.join().expect_err("only a panic sends nothing")),
        })
    }
}

impl<C: AnyConnection + Send + 'static> Candidate<C> for LeaderElection<C> {
    type Driver = Blocking;
    type Guard = NamedLockGuard<C>;
    type Watched = WatchedGuard<Self::Guard>;
    type Leadership = Leadership<C>;

    async fn connect(&self) -> Result<C, CampaignError> {
        let connect = self.connect.clone();
        self.run_on_thread(STEP_TIMEOUT, move |_| connect().map_err(CampaignError::NoConnection))
    }

    async fn acquire(
        &self,
        mut conn: C,
        wait: Duration,
        was_checked: bool,
    ) -> Result<Result<Self::Guard, GuardError<C>>, CampaignError> {
        self.run_on_thread(wait + RESPONSE_LIMIT, move |election| {
            ready(election.check_primary::<Blocking, C>(&mut conn, was_checked))?;
            Ok(election.lock(wait).acquire(conn))
        })
    }

    async fn take_over(&self, guard: Self::Guard) -> Result<Leadership<C>, CampaignError> {
        let (watched, term) =
            self.run_on_thread(STEP_TIMEOUT, |election| ready(election.begin_term::<Self, C>(guard)))?;
        Ok(Leadership::new(watched, term))
    }

    fn tracker(guard: &mut Self::Guard) -> &mut LockTracker {
        guard.active_mut().tracker()
    }

    async fn keep_alive(guard: Self::Guard, interval: Duration) -> Result<Self::Watched, KeepAliveError<Self::Guard>> {
        guard.keep_alive(interval)
    }

    async fn ends_within(leadership: &Leadership<C>, time: Duration) -> bool {
        leadership.stepped_down(time)
    }
}

impl<C> fmt::Debug for LeaderElection<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.election.fmt(f)
    }
}

/// The leadership of this process, which lasts until the lock is lost, the leader [resigns](Self::resign), or this
/// value is dropped.
///
/// Returned by [`LeaderElection::campaign`](super::LeaderElection::campaign). Any thread can call the methods of a
/// `Leadership`. Only [`resign`](Self::resign) does I/O.
///
/// # When it is dropped
///
/// Dropping a `Leadership` resigns it. If the lock was already lost, a log message at the level `warn` reports how long
/// the leader kept running after the loss was noticed.
#[must_use = "it is resigned when it is dropped"]
pub struct Leadership<C: AnyConnection> {
    /// The guard that holds the lock. `None` once the leader has resigned.
    watched: Option<WatchedGuard<NamedLockGuard<C>>>,
    requests: Arc<Requests>,
    term: Term,
}

impl<C: AnyConnection> Leadership<C> {
    fn new(watched: WatchedGuard<NamedLockGuard<C>>, term: Term) -> Self {
        let requests = Arc::<Requests>::default();
        let to_wake = requests.clone();
        watched.on_loss(move || {
            // A thread in `stepped_down` holds this mutex from its check of `is_lost` until it waits. Lock the mutex
            // before notifying, so that such a thread can't miss the notification.
            drop(to_wake.lock());
            to_wake.changed.notify_all();
        });
        Self { watched: Some(watched), requests, term }
    }

    /// Returns whether this process is the leader. The process is the leader as long as it has not been asked to step
    /// down and the lock is not known to be lost. Once this method has returned `false`, it always returns `false`.
    ///
    /// A result of `true` is based on the last ping, so it may be out of date. The result is never `true` once the
    /// session has been silent for the [idle limit](super::LeaderElection::idle_limit), because the server may then
    /// give the lock to another session.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        !*self.requests.lock() && !self.watched().is_lost()
    }

    /// Waits up to `timeout` for this process to stop being the leader. Returns `true` if the process is no longer the
    /// leader, and `false` if it still leads after `timeout`.
    pub fn stepped_down(&self, timeout: Duration) -> bool {
        let start = Instant::now();
        let mut requested = self.requests.lock();
        loop {
            let left = timeout.saturating_sub(start.elapsed());
            if *requested || self.watched().is_lost() || left.is_zero() {
                return *requested || self.watched().is_lost();
            }
            let left = left.min(self.watched().time_until_expiry());
            requested = self.requests.changed.wait_timeout(requested, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Returns a handle with which any thread can ask this leader to step down.
    #[must_use]
    pub fn step_down_handle(&self) -> StepDown {
        StepDown(self.requests.clone())
    }

    /// Returns the number of this leadership, which is larger than the number of every earlier leadership. The number
    /// is a fencing token, which [`fence::check`](crate::fence::check) rejects once another leader has been elected.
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

    /// Releases the lock and waits for the server's confirmation. The server gives the lock to another candidate within
    /// milliseconds. In a network partition, this method waits only until the lock is considered lost.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::Lost`] if the lock had already been lost, or if the server did not confirm the release
    /// in time.
    pub fn resign(mut self) -> Result<(), NamedLockError> {
        let Some(mut watched) = self.end() else { unreachable!("it is resigned once") };
        let (name, connection_id) = (watched.names()[0].clone(), watched.connection_id());
        let released = watched.end(|guard| guard.release().map(drop).map_err(NamedLockError::from));
        released.unwrap_or(Err(NamedLockError::Lost { name, connection_id, source: None, idle_limit: None }))
    }

    /// Takes the guard out of the leadership, and logs a warning if its lock was lost. Returns `None` if the guard was
    /// already taken.
    fn end(&mut self) -> Option<WatchedGuard<NamedLockGuard<C>>> {
        let watched = self.watched.take()?;
        warn_if_continued_after_loss(&watched.names()[0], watched.connection_id(), watched.lost_for());
        Some(watched)
    }

    fn watched(&self) -> &WatchedGuard<NamedLockGuard<C>> {
        self.watched.as_ref().expect("a leadership has its lock until it is resigned")
    }
}

impl<C: AnyConnection> Drop for Leadership<C> {
    fn drop(&mut self) {
        drop(self.end());
    }
}

impl<C: AnyConnection> fmt::Debug for Leadership<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Leadership");
        debug.field("watched", &self.watched);
        #[cfg(feature = "fence")]
        debug.field("term", &self.term.token);
        debug.finish_non_exhaustive()
    }
}
