//! The steps of a campaign for leadership, shared by blocking and async candidates.

use std::{
    fmt,
    ops::DerefMut,
    time::{Duration, Instant},
};

use diesel::result::Error;
use log::{debug, warn};

use super::error::CampaignError;
#[cfg(feature = "fence")]
use crate::fence::{FenceError, FencingToken, protocol::next_token};
use crate::{
    driver::{Driver, retry::query_with_retry, state_query::read_state},
    error::{
        NamedLockError,
        guard::{GuardError, KeepAliveError},
    },
    lock::NamedLock,
    name::LockName,
    nesting::Origin,
    section::{kill::kill_own, log_line::TARGET, tracker::LockTracker},
    statement::read_only::IsReadOnly,
    time::Backoff,
    value_types::IdleLimit,
};

/// The time limit for connecting, and also for beginning a term. It is longer than the default checkout timeout of r2d2
/// and bb8, so that the caller gets the pool's own, more informative error.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(35);

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

pub(super) fn no_response(limit: Duration) -> CampaignError {
    CampaignError::NoConnection(format!("the server or the pool did not respond within {limit:.0?}").into())
}

/// The steps of a campaign that differ between blocking and async candidates. A blocking candidate enforces time limits
/// by running a step on a thread, whereas an async candidate uses a timer.
pub(super) trait Candidate<C> {
    type Driver: Driver<C>;
    type Guard: DerefMut<Target = C>;
    /// The guard after it has moved to the thread or task that pings its connection.
    type Watched;
    type Leadership;

    async fn connect(&self) -> Result<C, CampaignError>;

    /// Runs [`Election::check_primary`], and then waits up to `wait` for the lock. If acquiring the lock fails, the
    /// inner error gives the connection back, so that the caller can wait again.
    async fn acquire(
        &self,
        conn: C,
        wait: Duration,
        was_checked: bool,
    ) -> Result<Result<Self::Guard, GuardError<C>>, CampaignError>;

    /// Turns a guard that holds the lock into a leadership, by running [`Election::begin_term`].
    async fn take_over(&self, guard: Self::Guard) -> Result<Self::Leadership, CampaignError>;

    fn tracker(guard: &mut Self::Guard) -> &mut LockTracker;

    async fn keep_alive(guard: Self::Guard, interval: Duration) -> Result<Self::Watched, KeepAliveError<Self::Guard>>;

    /// Waits up to `time` for `leadership` to end, and returns whether it has ended.
    async fn ends_within(leadership: &Self::Leadership, time: Duration) -> bool;
}

/// A candidate's lock and options. Its methods run the campaign.
#[derive(Clone)]
pub(super) struct Election {
    lock: NamedLock,
    pub(super) idle_limit: Duration,
    pub(super) longest_pause: Duration,
    pub(super) waits_for_old_leader: bool,
    pub(super) allows_read_only: bool,
}

/// The start time and the fencing token of one leadership.
pub(super) struct Term {
    pub(super) start: Instant,
    #[cfg(feature = "fence")]
    pub(super) token: Option<FencingToken>,
}

impl Election {
    pub(super) fn new(lock: NamedLock) -> Self {
        let (idle_limit, longest_pause) = (Duration::from_secs(15), Duration::from_secs(5));
        Self { lock, idle_limit, longest_pause, waits_for_old_leader: false, allows_read_only: false }
    }

    pub(super) fn name(&self) -> &LockName {
        &self.lock.names()[0]
    }

    pub(super) fn lock(&self, wait: Duration) -> NamedLock {
        // `check_primary` refuses a read-only server, both before the wait and after the grant.
        self.lock.clone().timeout(wait).idle_limit(self.idle_limit).allow_read_only()
    }

    pub(super) async fn campaign<K: Candidate<C>, C>(
        &self,
        candidate: &K,
        timeout: Duration,
    ) -> Result<K::Leadership, CampaignError> {
        // Validate the idle limit first, so that an invalid value fails before connecting.
        IdleLimit::new(self.idle_limit).map_err(NamedLockError::from)?;
        let start = Instant::now();
        let mut backoff = Backoff::new(self.longest_pause);
        loop {
            let error = match self.attempt(candidate, start, timeout).await {
                Ok(leadership) => return Ok(leadership),
                Err(error) => error,
            };
            let left = timeout.saturating_sub(start.elapsed());
            if left.is_zero() || !error.is_transient() {
                return Err(error.with_total_wait(start.elapsed()));
            }
            warn!(target: TARGET, "the campaign for named lock `{}` continues after an error: {error}", self.name().escaped());
            K::Driver::pause(backoff.next().min(left)).await;
        }
    }

    /// Makes one attempt to become the leader, on a new connection. `start` and `timeout` are those of the whole
    /// campaign.
    async fn attempt<K: Candidate<C>, C>(
        &self,
        candidate: &K,
        start: Instant,
        timeout: Duration,
    ) -> Result<K::Leadership, CampaignError> {
        let (mut conn, mut was_checked) = (candidate.connect().await?, false);
        let guard = loop {
            let left = timeout.saturating_sub(start.elapsed());
            // Wait for at most the idle limit at a time, because a firewall may drop a connection that is silent for
            // longer.
            match candidate.acquire(conn, left.min(self.idle_limit), was_checked).await? {
                Ok(guard) => break guard,
                Err(failed) if failed.error.is_timeout() && self.idle_limit < left => {
                    (conn, was_checked) = (failed.into_parts().0, true)
                }
                Err(failed) => return Err(failed.error.into()),
            }
        };
        let leadership = candidate.take_over(guard).await?;
        if self.waits_for_old_leader && K::ends_within(&leadership, self.idle_limit).await {
            let reason = "the lock was lost during the wait for the old leader";
            return Err(self.broken_error(Error::QueryBuilderError(reason.into())));
        }
        Ok(leadership)
    }

    /// Returns an error if the server is read-only, unless the candidate allows that.
    /// `was_checked` says whether this connection has passed the check before. If it has, a cheaper query is enough.
    ///
    /// After an error, this method kills the session, so that a pool of any kind has to open a new connection.
    pub(super) async fn check_primary<D: Driver<C>, C>(
        &self,
        conn: &mut C,
        was_checked: bool,
    ) -> Result<(), CampaignError> {
        if self.allows_read_only {
            return Ok(());
        }
        // MariaDB's `innodb_read_only` changes only with a restart, and reading it each time would fill the slow log.
        let is_read_only = match was_checked {
            true => read_state::<D, C>(conn).await.map(|state| state.is_read_only).map_err(|failed| failed.error),
            false => query_with_retry::<D, C, _>(conn, &IsReadOnly).await,
        };
        let error = match is_read_only {
            Ok(false) => return Ok(()),
            Ok(true) => NamedLockError::ReadOnly { name: self.name().clone(), origin: Origin::here() }.into(),
            Err(error) => CampaignError::NoConnection(error.into()),
        };
        kill_own::<D, C>(conn).await;
        Err(error)
    }

    /// Begins a term for a candidate that has just acquired the lock. Issues a fencing token where that is
    /// possible, and starts pinging the connection.
    pub(super) async fn begin_term<K: Candidate<C>, C>(
        &self,
        mut guard: K::Guard,
    ) -> Result<(K::Watched, Term), CampaignError> {
        self.check_primary::<K::Driver, C>(&mut guard, true).await?;
        if !self.allows_read_only {
            K::tracker(&mut guard).watch_for_demotion();
        }
        #[cfg(feature = "fence")]
        let token = self.issue_token::<K::Driver, C>(&mut guard).await?;
        let connection = K::tracker(&mut guard).session().get();
        let mut limit = Duration::from_secs(self.idle_limit.as_secs());
        let watched = loop {
            match K::keep_alive(guard, limit / 3).await {
                Ok(watched) => break watched,
                // The server's own `wait_timeout` is shorter than the idle limit, so retry with a ping interval that is
                // based on `wait_timeout`.
                Err(refused @ KeepAliveError::InvalidInterval { longest, .. }) => {
                    (guard, limit) = (refused.into_guard(), longest.expect("the interval is not zero"));
                }
                Err(KeepAliveError::Database { source, .. }) => return Err(self.broken_error(source)),
            }
        };
        debug!(target: TARGET, connection; "elected leader for named lock `{}` on connection {connection}", self.name().escaped());
        Ok((
            watched,
            Term {
                start: Instant::now(),
                #[cfg(feature = "fence")]
                token,
            },
        ))
    }

    /// Issues the token of a new term. Returns `None` if the server is read-only, or has no table for tokens.
    #[cfg(feature = "fence")]
    async fn issue_token<D: Driver<C>, C>(&self, conn: &mut C) -> Result<Option<FencingToken>, CampaignError> {
        // Ask first instead of trying the write. `read_only` does not stop a privileged account, whose token would make
        // a replica differ from its primary.
        if self.allows_read_only {
            let is_read_only = query_with_retry::<D, C, _>(conn, &IsReadOnly).await;
            if is_read_only.map_err(|error| self.broken_error(error))? {
                debug!(target: TARGET, "elected leader without a fencing token: the server is read-only");
                return Ok(None);
            }
        }
        match next_token::<D, C>(conn, self.name().clone()).await {
            Err(error @ FenceError::NoTable { .. }) => {
                debug!(target: TARGET, "elected leader without a fencing token: {error}");
                Ok(None)
            }
            token => token.map(Some).map_err(CampaignError::NoTerm),
        }
    }

    fn broken_error(&self, source: Error) -> CampaignError {
        NamedLockError::broken(self.name().clone(), source).into()
    }
}

impl fmt::Debug for Election {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaderElection")
            .field("lock", &self.lock)
            .field("idle_limit", &self.idle_limit)
            .field("longest_pause", &self.longest_pause)
            .field("waits_for_old_leader", &self.waits_for_old_leader)
            .field("allows_read_only", &self.allows_read_only)
            .finish_non_exhaustive()
    }
}
