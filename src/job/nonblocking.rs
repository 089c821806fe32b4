//! Jobs on async connections.

use std::{fmt::Display, panic::resume_unwind, pin::pin, time::Duration};

use super::{
    JobError, JobOutcome, JobRun,
    end::TransactionError,
    protocol::{Skip, UNRECORDED},
    start::Started,
};
use crate::{
    driver::{access::Within, connection::nonblocking::AnyConnection, nonblocking::Nonblocking},
    error::NamedLockError,
    job,
    lock::nonblocking::{
        cancel::{AsyncAccess, disarm_poison, poison_on_drop},
        keep_alive::keep_alive_while,
        section::{self, ActiveSection},
        transaction::transaction,
        watch::Watch,
        work::{AsyncWork, catch_panic},
    },
    name::{LockName, names::Names},
    section::{acquire::Request, outcome::Section},
};

/// A job that runs on only one of several machines. This is the async version of [`job::SingletonJob`].
///
/// The blocking and async types have the same options and use the same ledger. See [`job::SingletonJob`] for details.
/// You can convert between the two types with `From`.
///
/// ```no_run
/// use std::{sync::LazyLock, time::Duration};
///
/// use diesel_async::AsyncMysqlConnection;
/// use diesel_named_lock::nonblocking::job::{JobError, JobOutcome, SingletonJob};
/// # async fn rebuild_report(_: &mut AsyncMysqlConnection) -> Result<(), JobError> { todo!() }
///
/// static NIGHTLY: LazyLock<SingletonJob> = LazyLock::new(|| {
///     SingletonJob::new("shop:nightly-report").expect("a valid name").once_per(Duration::from_hours(24))
/// });
///
/// async fn nightly(conn: &mut AsyncMysqlConnection) -> Result<(), JobError> {
///     match NIGHTLY.run_transaction(conn, rebuild_report).await? {
///         JobOutcome::Ran(()) => println!("done"),
///         JobOutcome::Busy(_) | JobOutcome::NotDue { .. } => {}
///     }
///     Ok(())
/// }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[must_use = "a `SingletonJob` does nothing until it is run"]
pub struct SingletonJob(pub(super) job::SingletonJob);

impl SingletonJob {
    /// The maximum length of a key, in bytes of UTF-8.
    pub const MAX_KEY_BYTES: usize = job::SingletonJob::MAX_KEY_BYTES;

    /// The longest allowed interval, 1000 years.
    pub const MAX_INTERVAL: Duration = job::SingletonJob::MAX_INTERVAL;

    /// Creates a job. See the blocking [`SingletonJob::new`](crate::job::SingletonJob::new) for details.
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::InvalidName`] if the name is not valid. Never fails for a [`LockName`].
    pub fn new(name: impl TryInto<LockName, Error: Into<NamedLockError>>) -> Result<Self, JobError> {
        job::SingletonJob::new(name).map(Self)
    }

    /// Limits the job to one successful run in each `period`. See the blocking
    /// [`SingletonJob::once_per`](crate::job::SingletonJob::once_per) for details.
    pub fn once_per(self, period: Duration) -> Self {
        Self(self.0.once_per(period))
    }

    /// Shifts the start of each period. See the blocking [`SingletonJob::offset`](crate::job::SingletonJob::offset) for
    /// details.
    pub fn offset(self, offset: Duration) -> Self {
        Self(self.0.offset(offset))
    }

    /// Limits the job to one successful run in each `interval`. See the blocking
    /// [`SingletonJob::at_most_every`](crate::job::SingletonJob::at_most_every) for details.
    pub fn at_most_every(self, interval: Duration) -> Self {
        Self(self.0.at_most_every(interval))
    }

    /// Limits the job to one successful run for this key. See the blocking
    /// [`SingletonJob::once_for`](crate::job::SingletonJob::once_for) for details.
    pub fn once_for(self, key: impl ToString) -> Self {
        Self(self.0.once_for(key))
    }

    /// Gives each key its own lock. See the blocking
    /// [`SingletonJob::lock_per_key`](crate::job::SingletonJob::lock_per_key) for details.
    pub fn lock_per_key(self) -> Self {
        Self(self.0.lock_per_key())
    }

    /// Gives the job separate locks in each database. See the blocking
    /// [`SingletonJob::per_database`](crate::job::SingletonJob::per_database) for details.
    pub fn per_database(self) -> Self {
        Self(self.0.per_database())
    }

    /// See [`cli_support::also_lock`](crate::cli_support::also_lock).
    #[cfg(feature = "cli")]
    pub(crate) fn also_lock(self, lock: crate::lock::NamedLock) -> Self {
        Self(job::SingletonJob { second_lock: Some(lock), ..self.0 })
    }

    /// See [`cli_support::fail_if_busy`](crate::cli_support::fail_if_busy).
    #[cfg(feature = "cli")]
    pub(crate) fn fail_if_busy(self) -> Self {
        Self(job::SingletonJob { wait: Some(Duration::ZERO), fails_if_busy: true, ..self.0 })
    }

    /// Waits up to `timeout` for the lock. See the blocking
    /// [`SingletonJob::wait_for_lock`](crate::job::SingletonJob::wait_for_lock) for details.
    pub fn wait_for_lock(self, timeout: Duration) -> Self {
        Self(self.0.wait_for_lock(timeout))
    }

    /// Sets how long the server keeps the lock of a host that has vanished. See the blocking
    /// [`SingletonJob::idle_limit`](crate::job::SingletonJob::idle_limit) for details.
    pub fn idle_limit(self, limit: Duration) -> Self {
        Self(self.0.idle_limit(limit))
    }

    /// Allows the job to run on a read-only server. See the blocking
    /// [`SingletonJob::allow_read_only`](crate::job::SingletonJob::allow_read_only) for details.
    pub fn allow_read_only(self) -> Self {
        Self(self.0.allow_read_only())
    }

    /// Delays the retries of a failed run. See the blocking
    /// [`SingletonJob::retry_backoff`](crate::job::SingletonJob::retry_backoff) for details.
    pub fn retry_backoff(self, first: Duration, max: Duration) -> Self {
        Self(self.0.retry_backoff(first, max))
    }

    /// Limits how many times the job is attempted for the same period, key or interval. See the blocking
    /// [`SingletonJob::max_attempts`](crate::job::SingletonJob::max_attempts) for details.
    pub fn max_attempts(self, attempts: u32) -> Self {
        Self(self.0.max_attempts(attempts))
    }

    /// Makes a call return an error if the job is [given up](super::JobStatus::given_up), which means that all allowed
    /// attempts have been made without success. See the blocking
    /// [`SingletonJob::fail_if_given_up`](crate::job::SingletonJob::fail_if_given_up) for details.
    pub fn fail_if_given_up(self) -> Self {
        Self(self.0.fail_if_given_up())
    }

    /// Sets when the job is due again after an abandoned run. By default, the job is immediately due again. See the
    /// blocking [`SingletonJob::retry_abandoned_after`](crate::job::SingletonJob::retry_abandoned_after) for details.
    pub fn retry_abandoned_after(self, time: Duration) -> Self {
        Self(self.0.retry_abandoned_after(time))
    }

    /// Disables retries after a failure, so that a failed run delays the next run just as a successful one does. See
    /// the blocking [`SingletonJob::no_retry_after_failure`](crate::job::SingletonJob::no_retry_after_failure) for
    /// details.
    pub fn no_retry_after_failure(self) -> Self {
        Self(self.0.no_retry_after_failure())
    }

    /// Returns the name of the job. By default, the lock that its keys share has the same name.
    #[must_use]
    pub fn name(&self) -> &LockName {
        self.0.name()
    }

    /// Checks the options without any I/O.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`SingletonJob::check`](crate::job::SingletonJob::check).
    pub fn check(&self) -> Result<(), JobError> {
        self.0.check()
    }

    /// Runs `work` if the job is due and is not running elsewhere. The call does not wait for another run to end,
    /// unless you set [`wait_for_lock`](Self::wait_for_lock).
    ///
    /// See the blocking [`SingletonJob::run`](crate::job::SingletonJob::run) for what is recorded in the ledger, and
    /// when. On a connection with a warm statement cache, a job with a ledger takes fifteen round trips for a run, or
    /// four if it is not due.
    ///
    /// If the future is dropped, the session is [closed](crate::nonblocking#cancellation), and the run shows as
    /// [`Abandoned`](super::JobState::Abandoned), as if its process had been killed.
    ///
    /// # Errors
    ///
    /// Returns the error of `work`, if it fails. If this crate also encounters an error in that call, the crate's error
    /// is only logged at `warn` level. Any other failure is returned as a [`JobError`], converted with `E::from`. The
    /// documentation of `JobError` lists the variants for which `work` has run.
    pub fn run<'a, 'c, C, T, E, F>(
        &self,
        conn: &'c mut C,
        work: F,
    ) -> impl Future<Output = Result<JobOutcome<T>, E>> + Send + use<'a, 'c, C, T, E, F>
    where
        C: AnyConnection,
        T: Send + 'a,
        E: From<JobError> + Display + Send + 'a,
        for<'r> F:
            AsyncFnOnce(&'r mut C) -> Result<T, E> + AsyncWork<&'r mut C, Result<T, E>, Future: Send> + Send + 'a,
        'a: 'c,
    {
        self.run_with(conn, async move |conn, _| work(conn).await)
    }

    /// Runs the job like [`run`](Self::run), and also passes `work` a [`JobRun`] that contains the run's attempt
    /// number, and its period or key if it has one. Write the closure as `async |conn, run| …`.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run).
    pub fn run_with<'a, 'c, C, T, E, F>(
        &self,
        conn: &'c mut C,
        work: F,
    ) -> impl Future<Output = Result<JobOutcome<T>, E>> + Send + use<'a, 'c, C, T, E, F>
    where
        C: AnyConnection,
        T: Send + 'a,
        E: From<JobError> + Display + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut C, JobRun) -> Result<T, E>
            + AsyncJobWork<&'r mut C, Result<T, E>, Future: Send>
            + Send
            + 'a,
        'a: 'c,
    {
        run_on(self.0.clone(), conn, work)
    }

    /// Runs the job like [`run`](Self::run), and commits the writes of `work` in one transaction with the record of its
    /// success, so that they take effect exactly once.
    ///
    /// **`run_transaction` is for InnoDB SQL that leaves its transaction open, and everything else belongs in `run`.**
    /// See the blocking [`SingletonJob::run_transaction`](crate::job::SingletonJob::run_transaction) for details. A run
    /// takes 24 round trips, and two more for a period or a key.
    ///
    /// If the future is dropped, the session is [closed](crate::nonblocking#cancellation). The writes and the record
    /// are then either both stored or both rolled back.
    ///
    /// # Errors
    ///
    /// Returns the same errors as the blocking version.
    pub fn run_transaction<'a, 'c, C, T, E, F>(
        &self,
        conn: &'c mut C,
        work: F,
    ) -> impl Future<Output = Result<JobOutcome<T>, E>> + Send + use<'a, 'c, C, T, E, F>
    where
        C: AnyConnection,
        T: Send + 'a,
        E: From<JobError> + Display + Send + 'a,
        for<'r> F:
            AsyncFnOnce(&'r mut C) -> Result<T, E> + AsyncWork<&'r mut C, Result<T, E>, Future: Send> + Send + 'a,
        'a: 'c,
    {
        self.run_transaction_with(conn, async move |conn, _| work(conn).await)
    }

    /// Runs the job like [`run_transaction`](Self::run_transaction), and also passes `work` a [`JobRun`]. Write the
    /// closure as `async |conn, run| …`.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run_transaction`](Self::run_transaction).
    pub fn run_transaction_with<'a, 'c, C, T, E, F>(
        &self,
        conn: &'c mut C,
        work: F,
    ) -> impl Future<Output = Result<JobOutcome<T>, E>> + Send + use<'a, 'c, C, T, E, F>
    where
        C: AnyConnection,
        T: Send + 'a,
        E: From<JobError> + Display + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r mut C, JobRun) -> Result<T, E>
            + AsyncJobWork<&'r mut C, Result<T, E>, Future: Send>
            + Send
            + 'a,
        'a: 'c,
    {
        let job = job::SingletonJob { is_transactional: true, ..self.0.clone() };
        Self(job.clone()).run_with(conn, async move |conn, run| {
            if job.shares_transaction::<Nonblocking, C>(conn) {
                return work(conn, run).await;
            }
            transaction(conn, job.name(), async move |conn| work(conn, run).await.map_err(TransactionError::Work))
                .await
                .map_err(TransactionError::into_callers)
        })
    }

    /// Runs the job on a connection that is wrapped in one of your own types. See the blocking
    /// [`SingletonJob::run_within`](crate::job::SingletonJob::run_within) for details.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run).
    pub fn run_within<'a, 'o, O, C, T, E, G, F>(
        &self,
        outer: &'o mut O,
        to_connection: G,
        work: F,
    ) -> impl Future<Output = Result<JobOutcome<T>, E>> + Send + use<'a, 'o, O, C, T, E, G, F>
    where
        O: Send + ?Sized,
        C: AnyConnection,
        T: Send + 'a,
        E: From<JobError> + Display + Send + 'a,
        G: FnMut(&mut O) -> &mut C + Send,
        for<'r> F:
            AsyncFnOnce(&'r mut O) -> Result<T, E> + AsyncWork<&'r mut O, Result<T, E>, Future: Send> + Send + 'a,
        'a: 'o,
    {
        run_on(self.0.clone(), Within { outer, to_connection }, async move |outer: &mut O, _| work(outer).await)
    }

    /// Runs the job while pings keep the session alive. The closure receives a [`Watch`] and a [`JobRun`], so write it
    /// as `async |watch, run| …`. See the blocking
    /// [`SingletonJob::run_kept_alive`](crate::job::SingletonJob::run_kept_alive) for details.
    ///
    /// The task that runs `work` also sends the pings, so `work` must not block its thread. Move long computations to
    /// `spawn_blocking`, and call [`Watch::is_lost`] between steps. To stop async work, select on [`Watch::lost`].
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run).
    pub fn run_kept_alive<'a, 'c, C, T, E, F>(
        &self,
        conn: &'c mut C,
        work: F,
    ) -> impl Future<Output = Result<JobOutcome<T>, E>> + Send + use<'a, 'c, C, T, E, F>
    where
        C: AnyConnection,
        T: Send + 'a,
        E: From<JobError> + Display + Send + 'a,
        for<'r> F: AsyncFnOnce(&'r Watch, JobRun) -> Result<T, E>
            + AsyncJobWork<&'r Watch, Result<T, E>, Future: Send>
            + Send
            + 'a,
        'a: 'c,
    {
        let job = self.0.kept_alive();
        Self(job.clone()).run_with(conn, async move |conn, run| {
            let (watch, interval) = job.create_watch::<Nonblocking, C>(conn).await?;
            let watch = Watch::new(watch);
            keep_alive_while(conn, interval, &watch, work(&watch, run)).await
        })
    }

    /// Returns the name of the lock that the job holds when it runs on `conn`. See the blocking
    /// [`SingletonJob::lock_name_on`](crate::job::SingletonJob::lock_name_on) for details.
    ///
    /// If the future is dropped before it completes, the connection is closed.
    ///
    /// # Errors
    ///
    /// Returns the same errors as the blocking version.
    #[expect(clippy::manual_async_fn, reason = "`Send` is part of the signature, also for generic callers")]
    pub fn lock_name_on<C: AnyConnection>(
        &self,
        conn: &mut C,
    ) -> impl Future<Output = Result<LockName, JobError>> + Send {
        async move {
            let mut conn = poison_on_drop(conn);
            let result = self.0.resolve_database::<Nonblocking, C>(&mut conn).await.map(|job| job.lock_name());
            disarm_poison(conn, result)
        }
    }
}

impl From<job::SingletonJob> for SingletonJob {
    fn from(job: job::SingletonJob) -> Self {
        Self(job)
    }
}

impl From<SingletonJob> for job::SingletonJob {
    fn from(SingletonJob(job): SingletonJob) -> Self {
        job
    }
}

/// An async closure like [`AsyncWork`], but with a [`JobRun`] as its second argument. The trait is implemented for all
/// such closures, so you never need to implement it yourself.
pub trait AsyncJobWork<A, T>:
    AsyncFnOnce(A, JobRun) -> T + FnOnce(A, JobRun) -> <Self as AsyncJobWork<A, T>>::Future
{
    /// The future that the closure returns.
    type Future: Future<Output = T>;
}

impl<F, A, T, Fut> AsyncJobWork<A, T> for F
where
    F: AsyncFnOnce(A, JobRun) -> T + FnOnce(A, JobRun) -> Fut,
    Fut: Future<Output = T>,
{
    type Future = Fut;
}

async fn run_on<P, T, E, F>(job: job::SingletonJob, mut conn: P, work: F) -> Result<JobOutcome<T>, E>
where
    P: AsyncAccess,
    T: Send,
    E: From<JobError> + Display + Send,
    for<'r> F: AsyncJobWork<&'r mut P::Outer, Result<T, E>, Future: Send> + Send,
{
    let mut preparing = poison_on_drop(conn.connection());
    let prepared = job.prepare::<Nonblocking, P::Target>(&mut preparing).await;
    let (job, autocommits) = match disarm_poison(preparing, prepared) {
        Ok(prepared) => prepared,
        Err(skip) => return skip.outcome(),
    };
    let mut active = match acquire(&job, conn, job.run_lock()?).await {
        Ok(active) => active,
        Err(skip) => return skip.outcome(),
    };
    #[cfg(feature = "cli")]
    let second_tracker = match acquire_second(&job, &mut active).await {
        Ok(tracker) => tracker,
        Err(error) => return Err(JobError::from(active.finish(error).await.section.value).into()),
    };
    let scope = active.idle_scope();
    let ran = scope.run(pin!(catch_panic(run_locked(&job, &mut active, autocommits, work)))).await;
    #[cfg(feature = "cli")]
    if let Some(mut tracker) = second_tracker {
        // Ignore a failed release. The second lock can only have been lost together with the session, and the release
        // of the job's own lock reports that.
        let _ = scope.run(pin!(tracker.release::<Nonblocking, _>(active.conn()))).await;
    }
    // Have the release roll back any transaction that Diesel doesn't know about. Such a transaction can be left open if
    // recording the outcome has failed.
    let has_failed = !matches!(ran, Ok(Ok(_)));
    active.tracker().set_rolls_back_raw(job.has_ledger() && has_failed);
    active.tracker().note_failure(has_failed);
    let Section { value, waited, held, error } = active.finish(ran).await.section;
    job.final_outcome(Section { value: value.unwrap_or_else(|panic| resume_unwind(panic)), waited, held, error })
}

/// Acquires the lock of [`SingletonJob::also_lock`], waiting for whatever is left of the job's timeout. The second lock
/// needs no cancellation guard, because the guard of the job's own lock closes the same session.
#[cfg(feature = "cli")]
async fn acquire_second<P: AsyncAccess>(
    job: &job::SingletonJob,
    active: &mut ActiveSection<P>,
) -> Result<Option<crate::section::tracker::LockTracker>, NamedLockError> {
    let Some(lock) = job.second_lock.clone() else { return Ok(None) };
    let lock = lock.timeout(job.wait.unwrap_or_default().saturating_sub(active.waited()));
    let mut tracker = crate::section::tracker::LockTracker::new(lock.locks().clone());
    tracker.acquire::<Nonblocking, _>(active.conn(), &Request { idle_limit: None, ..lock.request()? }).await?;
    Ok(Some(tracker))
}

/// Performs the part of a run during which the lock is held: records the start, calls `work`, and records the end.
async fn run_locked<P, T, E, F>(
    job: &job::SingletonJob,
    active: &mut ActiveSection<P>,
    autocommits: bool,
    work: F,
) -> Result<JobOutcome<T>, E>
where
    P: AsyncAccess,
    T: Send,
    E: From<JobError> + Display + Send,
    for<'r> F: AsyncJobWork<&'r mut P::Outer, Result<T, E>, Future: Send> + Send,
{
    if !job.has_ledger() {
        let worked = active.call(|conn| work(conn, UNRECORDED)).await;
        return worked.unwrap_or_else(|panic| resume_unwind(panic)).map(JobOutcome::Ran);
    }
    let started = match start(job, active.conn(), autocommits).await {
        Ok(started) => started,
        Err(skip) => return skip.outcome(),
    };
    let (conn, tracker) = active.conn_and_tracker();
    job.begin_work::<Nonblocking, _>(conn, tracker, &started).await?;
    let mut inner = active.inside();
    let worked = inner.call(|conn| work(conn, started.run.clone())).await;
    let Section { value, waited, held, error } = inner.finish(worked).await.section;
    let (conn, tracker) = active.conn_and_tracker();
    match value {
        Ok(value) => {
            job.finish_run::<Nonblocking, _, T, E>(conn, tracker, &started, Section { value, waited, held, error })
                .await
        }
        Err(mut panic) => {
            job.record_panic::<Nonblocking, _>(conn, tracker, &started, &mut *panic, error.as_ref()).await;
            resume_unwind(panic)
        }
    }
}

async fn acquire<P: AsyncAccess>(
    job: &job::SingletonJob,
    mut conn: P,
    (names, mut request): (Names, Request),
) -> Result<ActiveSection<P>, Skip> {
    let mut contention = None;
    loop {
        let error;
        (conn, error) = match section::begin(conn, names.clone(), request.clone()).await {
            Ok(active) => return Ok(active),
            Err(failure) => failure.with_holder().await.into_parts(),
        };
        let mut polling = poison_on_drop(conn.connection());
        let next = job.not_acquired::<Nonblocking, P::Target>(&mut polling, error, request, &mut contention).await;
        request = disarm_poison(polling, next)?;
    }
}

/// Records the start of a run. With `lock_per_key`, the caller holds only the key lock, so this function also holds the
/// job's lock while it records the start.
async fn start<C: AnyConnection>(job: &job::SingletonJob, conn: &mut C, autocommits: bool) -> Result<Started, Skip> {
    if !job.has_key_lock {
        return job.start::<Nonblocking, C>(conn, autocommits).await;
    }
    let mut active = acquire(job, conn, job.start_lock()?).await?;
    let started = job.start::<Nonblocking, C>(active.conn(), autocommits).await;
    job.start_result(active.finish(started).await.section)
}
