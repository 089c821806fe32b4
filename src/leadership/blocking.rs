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
    section::{outcome::Section, queries::describe_holder, tracker::LockTracker},
    session::{ConnectionId, SessionInfo},
};

/// A candidate for a leadership: the process that holds the named lock leads.
///
/// One candidate for each process is enough. It holds nothing until [`campaign`](Self::campaign) or
/// [`lead`](Self::lead) is called.
pub struct LeaderElection<C> {
    election: Election,
    connect: Arc<dyn Fn() -> Result<C, BoxError> + Send + Sync>,
}

impl<C: AnyConnection + Send + 'static> LeaderElection<C> {
    /// Creates a candidate. `connect` makes the connection of each attempt. The leader keeps it for as long as it
    /// leads.
    ///
    /// Connect by `establish`, not by a pool's `get`. After a failover, r2d2's test of a dead connection hangs, so a
    /// campaign would use up the pool and never reach the new server.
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

    /// Sets how long an unreachable leader keeps other candidates from leading: see [`NamedLock::idle_limit`]. Its
    /// session is pinged three times as often. A candidate that waits queues again after each limit, so that no
    /// firewall forgets its connection. From 1 second to 365 days, in whole seconds. For any other value, the campaign
    /// returns an error, before any I/O.
    ///
    /// Defaults to 15 seconds.
    #[must_use]
    pub fn idle_limit(mut self, limit: Duration) -> Self {
        self.election.idle_limit = limit;
        self
    }

    /// Sets the longest pause between two attempts while they fail. The first pause is 50 ms, each later pause is twice
    /// as long, and all are shortened by up to a half at random. Less than 50 ms counts as 50 ms.
    ///
    /// Defaults to 5 seconds.
    #[must_use]
    pub fn longest_pause(mut self, pause: Duration) -> Self {
        self.election.longest_pause = pause;
        self
    }

    /// Makes a new leader hold the lock for the [idle limit](Self::idle_limit) before its campaign returns. By then,
    /// [`is_leader`](Leadership::is_leader) is `false` for an old leader whose session was killed, or whose server
    /// failed or was demoted.
    ///
    /// Every election takes that much longer, on top of its timeout, also after a resignation. No candidate may have a
    /// longer idle limit than this one. It does not help against an old primary that stays writable, or a leader that
    /// was paused after its last `is_leader`.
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

    /// Leads only on a server that accepts writes, which means that both `read_only` and `innodb_read_only` are off. On
    /// any other, the campaign connects again until its timeout, and then returns [`CampaignError::NoConnection`]. Use
    /// it wherever a primary can fail over.
    ///
    /// Off by default: a candidate then refuses a read-only server only after it has seen a writable one. So a process
    /// that starts while its address leads to a demoted primary logs a warning, and leads beside the real leader.
    ///
    /// ```no_run
    /// # use diesel::{Connection, MysqlConnection};
    /// # use diesel_named_lock::leadership::LeaderElection;
    /// let connect = || MysqlConnection::establish("mysql://app@127.0.0.1/shop");
    /// let election = LeaderElection::new("shop:scheduler", connect)?.require_writable();
    /// # Ok::<_, diesel_named_lock::NamedLockError>(())
    /// ```
    #[must_use]
    pub fn require_writable(mut self) -> Self {
        self.election.require_writable();
        self
    }

    /// Returns the name of the lock.
    #[must_use]
    pub fn name(&self) -> &LockName {
        self.election.name()
    }

    /// Waits for the leadership for at most `timeout`, and for the function that connects. [`Duration::MAX`] waits for
    /// ever, zero tries once.
    ///
    /// **A connection is not bounded by `timeout`.** It is abandoned after 35 seconds, or after its pool's own timeout.
    /// A wait for the lock is abandoned 10 seconds after its response was due. Both run on a thread, which stays behind
    /// until the operating system ends the call.
    ///
    /// It waits in the server's queue, and queues again after each [`idle_limit`](Self::idle_limit). After an error
    /// that may go away, it logs the error at `warn` and tries again on a new connection. So a campaign continues while
    /// the server is gone. To be able to stop, campaign with a timeout of some seconds, in a loop.
    ///
    /// # Errors
    ///
    /// Returns the last error if the time is up. If [`is_timeout`](CampaignError::is_timeout), another candidate leads.
    /// Returns an error at once if it does not go away by itself, such as
    /// [`InvalidIdleLimit`](NamedLockError::InvalidIdleLimit) or [`OpenTransaction`](NamedLockError::OpenTransaction).
    pub fn campaign(&self, timeout: Duration) -> Result<Leadership<C>, CampaignError> {
        ready(self.election.campaign(self, timeout))
    }

    /// Campaigns, runs `work` as the leader, and resigns. Call it in a loop to lead again and again.
    ///
    /// `work` must return soon after this process is no longer the leader. [`Section::error`] is
    /// [`Lost`](NamedLockError::Lost) if this process stopped being the leader before `work` returned.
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
    /// Returns the errors of [`campaign`](Self::campaign), and only if `work` has not run.
    pub fn lead<T>(
        &self,
        timeout: Duration,
        work: impl FnOnce(&Leadership<C>) -> T,
    ) -> Result<Section<T>, CampaignError> {
        let start = Instant::now();
        let leadership = self.campaign(timeout)?;
        let (waited, granted) = (start.elapsed(), Instant::now());
        let value = work(&leadership);
        let error = leadership.resign().err();
        Ok(Section { value, waited, held: granted.elapsed(), error })
    }

    /// Returns the session that leads now, as far as the server shows it to this account. `None` if there is no leader.
    /// Uses a new connection.
    ///
    /// # Errors
    ///
    /// Returns [`CampaignError::NoConnection`] if there is no connection, or [`NamedLockError::Database`] if the server
    /// does not respond.
    pub fn leader(&self) -> Result<Option<SessionInfo>, CampaignError> {
        let mut conn = (self.connect)().map_err(CampaignError::NoConnection)?;
        Ok(ready(describe_holder::<Blocking, C>(&mut conn, self.name())).map_err(NamedLockError::from)?)
    }

    /// Runs a step on a thread, since a blocking call on a dead connection can't be interrupted. If the step ends after
    /// the limit, its thread drops the result, which releases any lock.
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

/// A leadership, until it is lost, [resigned](Self::resign), or dropped.
///
/// Returned by [`LeaderElection::campaign`](super::LeaderElection::campaign). Any thread can call its methods, which do
/// no I/O.
///
/// # When it is dropped
///
/// It is resigned. If the lock was lost before, that is logged at `warn`, with the time for which the leader continued
/// after the loss was noticed.
#[must_use = "it is resigned when it is dropped"]
pub struct Leadership<C: AnyConnection> {
    /// `None` once it is resigned.
    watched: Option<WatchedGuard<NamedLockGuard<C>>>,
    requests: Arc<Requests>,
    term: Term,
}

impl<C: AnyConnection> Leadership<C> {
    fn new(watched: WatchedGuard<NamedLockGuard<C>>, term: Term) -> Self {
        let requests = Arc::<Requests>::default();
        let to_wake = requests.clone();
        watched.on_loss(move || {
            // A thread that is about to wait holds the mutex.
            drop(to_wake.lock());
            to_wake.changed.notify_all();
        });
        Self { watched: Some(watched), requests, term }
    }

    /// Returns whether this process is the leader: it was not asked to step down, and the lock is not known to be lost.
    /// Once `false`, it stays `false`.
    ///
    /// `true` may be as old as the last ping. It is never `true` once this session has been silent for the
    /// [idle limit](super::LeaderElection::idle_limit), after which the server may give the lock to another session.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        !*self.requests.lock() && !self.watched().is_lost()
    }

    /// Waits for at most `timeout` until this process is no longer the leader. Returns `true` if it is not.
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
    pub fn step_down(&self) -> StepDown {
        StepDown(self.requests.clone())
    }

    /// Returns the number of this leadership, which is larger than those of all earlier leaderships. It is a fencing
    /// token, which [`fence::check`](crate::fence::check) refuses once another leader was elected.
    ///
    /// `None` if the leader's database has no table for tokens: see [`fence`](crate::fence).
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

    /// Releases the lock and waits for the server's confirmation. Within milliseconds, the server gives the lock to one
    /// of the candidates. In a network partition, this waits only until the lock counts as lost.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::Lost`] if the lock was lost before, or no confirmation came in time.
    pub fn resign(mut self) -> Result<(), NamedLockError> {
        let Some(mut watched) = self.end() else { unreachable!("it is resigned once") };
        let (name, connection_id) = (watched.names()[0].clone(), watched.connection_id());
        let released = watched.end(|guard| guard.release().map(drop).map_err(NamedLockError::from));
        released.unwrap_or(Err(NamedLockError::Lost { name, connection_id, source: None, idle_limit: None }))
    }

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
