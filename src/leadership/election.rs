//! A candidate that campaigns for a lock, in spite of errors and lost servers.

use std::{
    error::Error,
    fmt,
    panic::resume_unwind,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use log::{debug, warn};

use super::{
    error::CampaignError,
    failover::{PrimaryCheck, STEP_TIMEOUT, lost_before_leading, unanswered},
    leader::Leadership,
};
#[cfg(feature = "fence")]
use crate::fence::{self, FencingToken, error::FenceError};
use crate::{
    backoff::Backoff,
    blocking::guard::NamedLockGuard,
    driver::{
        ANSWER_LIMIT,
        blocking::{Blocking, ready},
        status::NamedLockConnection,
    },
    error::NamedLockError,
    holder::SessionInfo,
    idle_limit::IdleLimit,
    keep_alive_error::KeepAliveError,
    lock::NamedLock,
    log_target::TARGET,
    name::LockName,
    section::{ask::describe_holder, outcome::Section},
};

type BoxError = Box<dyn Error + Send + Sync>;

#[cfg(feature = "fence")]
type Elected<C> = (NamedLockGuard<C>, Option<FencingToken>);

/// A candidate for a leadership: the process that holds the named lock leads.
///
/// One candidate for each process is enough. It holds nothing until [`campaign`](Self::campaign) or [`lead`](Self::lead) is called.
pub struct LeaderElection<C> {
    lock: NamedLock,
    idle_limit: Duration,
    longest_pause: Duration,
    waits_for_old_leader: bool,
    primary: PrimaryCheck,
    connect: Arc<dyn Fn() -> Result<C, BoxError> + Send + Sync>,
}

impl<C: NamedLockConnection + Send + 'static> LeaderElection<C> {
    /// Creates a candidate. `connect` makes the connection of each attempt: `MysqlConnection::establish`, or a pool's `get`. The
    /// leader keeps it for as long as it leads.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, r2d2::{ConnectionManager, Pool}};
    /// # use diesel_named_lock::{NamedLockError, leadership::LeaderElection};
    /// # fn run(pool: Pool<ConnectionManager<MysqlConnection>>) -> Result<(), NamedLockError> {
    /// let election = LeaderElection::new("shop:scheduler", move || pool.get())?;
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
            lock: NamedLock::new(name)?,
            idle_limit: Duration::from_secs(15),
            longest_pause: Duration::from_secs(5),
            waits_for_old_leader: false,
            primary: PrimaryCheck::default(),
            connect: Arc::new(move || connect().map_err(Into::into)),
        })
    }

    /// Sets how long a leader that has gone silent keeps other candidates from leading: see [`NamedLock::idle_limit`]. Its session is pinged
    /// three times as often. A candidate that waits asks anew after each limit, so that no firewall forgets its connection. From 1 second to 365
    /// days, in whole seconds. For any other value, the campaign returns an error, before any I/O.
    ///
    /// Defaults to 15 seconds.
    #[must_use]
    pub fn idle_limit(mut self, limit: Duration) -> Self {
        self.idle_limit = limit;
        self
    }

    /// Sets the longest pause between two attempts while they fail. The first pause is 50 ms, each later pause is twice as long, and all
    /// are shortened by up to a half at random. Less than 50 ms counts as 50 ms.
    ///
    /// Defaults to 5 seconds.
    #[must_use]
    pub fn longest_pause(mut self, pause: Duration) -> Self {
        self.longest_pause = pause;
        self
    }

    /// Makes a new leader hold the lock for the [idle limit](Self::idle_limit) before its campaign returns. By then,
    /// [`is_leader`](Leadership::is_leader) is `false` for an old leader whose session was killed, or whose server failed or was demoted.
    ///
    /// Every election takes that much longer, on top of its timeout, also after a resignation. No candidate may have a longer idle limit than
    /// this one. It does not help against an old primary that stays writable, or a leader that was paused after its last `is_leader`.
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
        self.waits_for_old_leader = true;
        self
    }

    /// Returns the name of the lock.
    #[must_use]
    pub fn name(&self) -> &LockName {
        &self.lock.names()[0]
    }

    /// Waits for the leadership for at most `timeout`, and for the function that connects. [`Duration::MAX`] waits for ever, zero asks once.
    ///
    /// **A connection is not bounded by `timeout`.** It is given up after 35 seconds, or after its pool's own timeout. A wait for the lock is
    /// given up 10 seconds after its answer was due. Both run on a thread, which stays behind until the operating system ends the call.
    /// Give the candidates a pool, or connections, of their own.
    ///
    /// It waits in the server's queue, and asks anew after each [`idle_limit`](Self::idle_limit). After an error that may go away, it logs the
    /// error at `warn` and tries again on a new connection. So a campaign continues while the server is gone. To be able to stop, campaign with a
    /// timeout of some seconds, in a loop.
    ///
    /// # Errors
    ///
    /// Returns the last error if the time is up. If [`is_timeout`](CampaignError::is_timeout), another candidate leads. Returns an error at
    /// once if it does not go away by itself, such as [`InvalidIdleLimit`](NamedLockError::InvalidIdleLimit) or
    /// [`OpenTransaction`](NamedLockError::OpenTransaction).
    pub fn campaign(&self, timeout: Duration) -> Result<Leadership<C>, CampaignError> {
        // Otherwise, that would wait for a connection.
        IdleLimit::new(self.idle_limit).map_err(NamedLockError::from)?;
        let start = Instant::now();
        let mut backoff = Backoff::new(self.longest_pause);
        loop {
            let error = match self.attempt(start, timeout) {
                Ok(leadership) => return Ok(leadership),
                Err(error) => error,
            };
            let left = timeout.saturating_sub(start.elapsed());
            if left.is_zero() || !error.is_transient() {
                return Err(error.after(start.elapsed()));
            }
            warn!(target: TARGET, "the campaign for named lock `{}` continues after an error: {error}", self.name());
            thread::sleep(backoff.next().min(left));
        }
    }

    /// Campaigns, runs `work` as the leader, and resigns. Call it in a loop to lead again and again.
    ///
    /// `work` must return soon after this process is no longer the leader. [`Section::error`] is [`Lost`](NamedLockError::Lost) if this
    /// process was not the leader until `work` returned.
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

    /// Returns the session that leads now, as far as the server shows it to this account. `None` if there is no leader. Asks on a new
    /// connection.
    ///
    /// # Errors
    ///
    /// Returns [`CampaignError::NoConnection`] if there is no connection, or [`NamedLockError::Database`] if the server does not answer.
    pub fn leader(&self) -> Result<Option<SessionInfo>, CampaignError> {
        let mut conn = self.connected()?;
        Ok(ready(describe_holder::<Blocking, C>(&mut conn, self.name())).map_err(NamedLockError::from)?)
    }

    fn connected(&self) -> Result<C, CampaignError> {
        (self.connect)().map_err(CampaignError::NoConnection)
    }

    fn attempt(&self, start: Instant, timeout: Duration) -> Result<Leadership<C>, CampaignError> {
        let mut conn = self.within(STEP_TIMEOUT, Self::connected)?;
        loop {
            let left = timeout.saturating_sub(start.elapsed());
            // A firewall may forget a connection that waits in silence for longer.
            let wait = left.min(self.idle_limit);
            let acquired = self.within(wait + ANSWER_LIMIT, move |this| {
                ready(this.primary.run::<Blocking, C>(&mut conn))?;
                Ok(this.lock.clone().timeout(wait).idle_limit(this.idle_limit).acquire(conn))
            });
            match acquired? {
                Ok(guard) => return self.take_over(guard),
                Err(failed) if failed.error.is_timeout() && self.idle_limit < left => conn = failed.conn,
                Err(failed) => return Err(failed.error.into()),
            }
        }
    }

    /// Runs a step on a thread, since a blocking call on a dead connection can't be interrupted. If the step ends after the limit, its
    /// thread drops the result, which releases any lock.
    fn within<T: Send + 'static>(
        &self,
        limit: Duration,
        step: impl FnOnce(&Self) -> Result<T, CampaignError> + Send + 'static,
    ) -> Result<T, CampaignError> {
        let this =
            Self { lock: self.lock.clone(), primary: self.primary.clone(), connect: self.connect.clone(), ..*self };
        let (sender, receiver) = mpsc::sync_channel(0);
        let thread =
            thread::Builder::new().name("named-lock-campaign".into()).spawn(move || drop(sender.send(step(&this))));
        let thread = thread.map_err(|error| CampaignError::NoConnection(error.into()))?;
        receiver.recv_timeout(limit).unwrap_or_else(|error| match error {
            RecvTimeoutError::Timeout => Err(unanswered(limit)),
            RecvTimeoutError::Disconnected => resume_unwind(thread.join().expect_err("only a panic sends nothing")),
        })
    }

    fn take_over(&self, guard: NamedLockGuard<C>) -> Result<Leadership<C>, CampaignError> {
        let leadership = self.within(STEP_TIMEOUT, |this| this.begin(guard))?;
        if self.waits_for_old_leader && leadership.stepped_down(self.idle_limit) {
            return Err(lost_before_leading(self.name()));
        }
        Ok(leadership)
    }

    fn begin(&self, mut guard: NamedLockGuard<C>) -> Result<Leadership<C>, CampaignError> {
        if ready(self.primary.run::<Blocking, C>(&mut guard))? {
            guard.begun_mut().require_primary();
        }
        #[cfg(feature = "fence")]
        let (guard, term) = self.with_term(guard)?;
        let connection = guard.connection_id().get();
        // The server's limit in whole seconds is never less than three times this.
        let interval = Duration::from_secs(self.idle_limit.as_secs()) / 3;
        let watched = match guard.keep_alive(interval) {
            // The server's own `wait_timeout` is shorter than the idle limit.
            Err(KeepAliveError::InvalidInterval { guard, longest: Some(longest), .. }) => guard.keep_alive(longest / 3),
            watched => watched,
        };
        let watched = watched.map_err(|failed| self.not_kept_alive(failed))?;
        debug!(target: TARGET, connection; "leads by named lock `{}` on connection {connection}", self.name());
        Ok(Leadership::new(
            watched,
            #[cfg(feature = "fence")]
            term,
        ))
    }

    fn not_kept_alive(&self, failed: KeepAliveError<NamedLockGuard<C>>) -> NamedLockError {
        let source = match failed {
            KeepAliveError::Database { source, .. } => source,
            KeepAliveError::InvalidInterval { .. } => unreachable!("a third of the session's `wait_timeout`"),
        };
        NamedLockError::Broken { name: self.name().clone(), source }
    }

    /// Without a term if there is no table for it.
    #[cfg(feature = "fence")]
    fn with_term(&self, mut guard: NamedLockGuard<C>) -> Result<Elected<C>, CampaignError> {
        match fence::next_token(&mut *guard, self.name()) {
            Ok(term) => Ok((guard, Some(term))),
            Err(error @ FenceError::NoTable { .. }) => {
                debug!(target: TARGET, "leads without a term: {error}");
                Ok((guard, None))
            }
            Err(error) => Err(CampaignError::NoTerm(error)),
        }
    }
}

impl<C> fmt::Debug for LeaderElection<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaderElection")
            .field("lock", &self.lock)
            .field("idle_limit", &self.idle_limit)
            .field("longest_pause", &self.longest_pause)
            .field("waits_for_old_leader", &self.waits_for_old_leader)
            .finish_non_exhaustive()
    }
}
