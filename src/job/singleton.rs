//! The type [`SingletonJob`], its options, and the names of its locks.

use std::time::{Duration, SystemTime};

use super::{
    due::Policy,
    error::{JobError, MAX_KEY_BYTES},
};
use crate::{error::NamedLockError, lock::NamedLock, name::LockName};

/// A job that runs on only one of several machines.
///
/// You can limit the job to one successful run in each period, for each key, or in an interval. Without such a limit,
/// the only guarantee is that two runs don't overlap. A `SingletonJob` is cheap to clone, and any thread can run it on
/// any connection.
///
/// A lock alone does not prevent repeated runs. Suppose that cron starts a job on three machines within two seconds,
/// and the job takes 100 ms. Each machine then acquires the lock in turn, and the job runs three times. To prevent
/// that, [`once_per`](Self::once_per), [`once_for`](Self::once_for) and [`at_most_every`](Self::at_most_every) record
/// the runs in a table, called the *ledger*:
///
/// ```text
/// machine 1   lock ─ due? yes ─ write the start ─ work ─ write the end ─ release       Ran
/// machine 2        lock: held by machine 1                                              Busy
/// machine 3                                             two seconds later: due? no                      NotDue
/// ```
///
/// ```no_run
/// use std::{sync::LazyLock, time::Duration};
///
/// use diesel::{prelude::*, r2d2::{ConnectionManager, PooledConnection}};
/// use diesel_named_lock::job::{JobOutcome, SingletonJob};
/// # fn rebuild_report(_: &mut MysqlConnection) -> QueryResult<()> { todo!() }
///
/// static NIGHTLY: LazyLock<SingletonJob> = LazyLock::new(|| {
///     SingletonJob::new("shop:nightly-report").expect("a valid name").once_per(Duration::from_hours(24))
/// });
///
/// fn nightly(conn: &mut PooledConnection<ConnectionManager<MysqlConnection>>) -> QueryResult<()> {
///     match NIGHTLY.run_transaction(conn, |conn| rebuild_report(conn))? {
///         JobOutcome::Ran(()) => println!("done"),
///         JobOutcome::Busy(_) | JobOutcome::NotDue { .. } => {}
///     }
///     Ok(())
/// }
/// ```
///
/// # The ledger
///
/// The ledger is the table `named_lock_ledger` in the connection's default database. This crate's migrations create and
/// upgrade it, as [the guide](crate::docs::jobs) describes. A job needs the table only if it uses `once_per`,
/// `once_for` or `at_most_every`.
///
/// For each job, the ledger has one row for the job's last run, one row for its periods, and one row for each of its
/// keys. The database account needs the `SELECT`, `INSERT` and `UPDATE` privileges on the table. Only
/// [`remove_keys_older_than`](Self::remove_keys_older_than) removes rows.
///
/// Job names and keys are stored as bytes. `Report` and `report` are therefore two different jobs, although MySQL
/// treats the two names as the same lock.
///
/// # Clocks
///
/// All times come from the database server's clock, in UTC and with microsecond precision. The clocks and time zones of
/// your machines and sessions don't matter.
///
/// If the server's clock is set back, the last run may seem to have started in the future. The job is then due one
/// whole interval after the first call that notices this. If the clock is corrected before that interval is over, the
/// interval counts from the run's start again. As a result, there are never two successful runs in one interval, and a
/// clock that was years ahead delays a job by an interval or two, not by years.
///
/// If the server's clock jumps ahead, the current interval ends early. The job can't detect such a jump.
///
/// For a job with periods, setting the clock back into the previous period does not repeat any period. If the clock is
/// set back further, the job resumes with the next period that begins according to the new time.
///
/// # What it does not promise
///
/// * **Only the writes of [`run_transaction`](Self::run_transaction) take effect exactly once.** Any other run that
///   fails or is killed has done a part of its work, and by default the job is immediately due again. You can change
///   that with [`no_retry_after_failure`](Self::no_retry_after_failure) and
///   [`retry_abandoned_after`](Self::retry_abandoned_after).
/// * **A run is not exclusive after its session has ended.** The server releases the lock when the session ends. Even
///   if the closure continues, the run counts as abandoned, and another machine may start the job. The first machine
///   finds out when its next statement fails, or at the end of its run.
/// * **Options are not shared between machines.** If machines run the same job with different options, each machine
///   applies its own options.
/// * **Jobs in different databases are not independent.** Each database has its own ledger, but a lock belongs to the
///   whole server. If two applications with different databases use the same job name, one job can't run while the
///   other does. Use [`per_database`](Self::per_database) to separate them.
/// * **A job may end the session's transaction.** Writes to the ledger are always committed, regardless of the
///   session's settings. A job with a ledger therefore ends any transaction that Diesel does not know about, as the
///   next section explains.
///
/// # Sessions without autocommit
///
/// In a session that begins without autocommit, any statement can begin a transaction that Diesel does not know about.
/// Writes to the ledger must not become part of such a transaction, so in that session, a job with a ledger:
///
/// * **commits** any uncommitted changes when [`run`](Self::run) is called,
/// * **commits** the closure's uncommitted changes if the closure returns `Ok`, atomically with the record of the run's
///   end,
/// * **rolls back** the closure's uncommitted changes if the closure returns an error or panics.
///
/// A job without a ledger leaves the session's transaction to you, as any other section does, so in such a session, run
/// it with [`run_transaction`](Self::run_transaction).
///
/// Commit your own changes before you call `run`. The commit at the beginning of `run` may have to wait for a backup.
/// If `KILL QUERY` interrupts the waiting commit, the server may roll back your changes without reporting an error.
///
/// If the closure leaves a Diesel transaction open, or a raw one in a session with autocommit, the transaction is
/// rolled back and the run returns [`TransactionLeftOpen`](NamedLockError::TransactionLeftOpen). Such a run of `run` is
/// not retried. Inside Diesel's test
/// transaction, a job commits nothing.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[must_use = "a `SingletonJob` does nothing until it is run"]
pub struct SingletonJob {
    pub(super) lock: NamedLock,
    pub(super) key: Option<String>,
    pub(super) has_key_lock: bool,
    pub(super) wait: Option<Duration>,
    pub(super) policy: Policy,
    pub(super) is_per_database: bool,
    pub(super) fails_if_given_up: bool,
    /// The start of the period that `for_period` has named.
    pub(super) named_period: Option<SystemTime>,
    #[cfg(feature = "cli")]
    pub(super) second_lock: Option<NamedLock>,
    /// Whether a busy lock ends the call at once, with a timeout. Only the program `named-lock` sets this.
    pub(super) fails_if_busy: bool,
    /// The case-folded name of the connection's database, for a job with `per_database`. It is set only in the copy of
    /// the job that `resolve_database` returns.
    pub(super) database: Option<String>,
    /// Whether the session is pinged during the run. It is set only in the copy of the job that `run_kept_alive`
    /// makes.
    pub(super) is_kept_alive: bool,
    /// Whether the closure runs in a transaction. It is set only in the copy of the job that `run_transaction` makes.
    pub(super) is_transactional: bool,
}

impl SingletonJob {
    /// The maximum length of a key, in bytes of UTF-8.
    pub const MAX_KEY_BYTES: usize = MAX_KEY_BYTES;

    /// The longest allowed interval, 1000 years. The limit ensures that the time of the next run fits into a `DATETIME`
    /// column of the ledger.
    pub const MAX_INTERVAL: Duration = Duration::from_secs(1000 * 31_556_952);

    /// Creates a job called `name`, which is also the name of the job's lock. `name` can be a `&str`, `String`,
    /// [`LockName`] or `&LockName`.
    ///
    /// By default, the job is skipped while it is running elsewhere, and runs in all other cases. It needs no table and
    /// records nothing, unless you add [`once_per`](Self::once_per), [`once_for`](Self::once_for) or
    /// [`at_most_every`](Self::at_most_every).
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob};
    /// # fn clean_up(_: &mut MysqlConnection) -> Result<u32, JobError> { Ok(0) }
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), JobError> {
    /// if let JobOutcome::Ran(removed) = SingletonJob::new("shop:clean-up")?.run_transaction(conn, |conn| clean_up(conn))? {
    ///     println!("{removed} removed");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`NamedLockError::InvalidName`] if the name is not valid. Never fails for a [`LockName`].
    pub fn new(name: impl TryInto<LockName, Error: Into<NamedLockError>>) -> Result<Self, JobError> {
        Ok(Self {
            lock: NamedLock::new(name)?,
            key: None,
            has_key_lock: false,
            wait: None,
            policy: Policy::default(),
            is_per_database: false,
            fails_if_given_up: false,
            named_period: None,
            #[cfg(feature = "cli")]
            second_lock: None,
            fails_if_busy: false,
            database: None,
            is_kept_alive: false,
            is_transactional: false,
        })
    }

    /// Limits the job to one successful run in each fixed `period`, no matter how often or how late in the period you
    /// call it.
    ///
    /// Periods follow the server's clock in UTC, and are counted from 1 January 1970 plus the [`offset`](Self::offset).
    /// A run counts for the period in which it starts. If nobody calls the job during a period, that period is skipped
    /// and is not run later.
    ///
    /// If you change the length of the period, the last run counts for whichever new period contains its start. After a
    /// change to a longer period, calls may fail with [`JobError::TwoSchedules`] for up to two of the old periods.
    ///
    /// Your timer may fire early by up to a tenth of the period, but by no more than 10 seconds. Such a call holds the
    /// lock and waits until the next period begins on the server's clock, so the closure never starts before its
    /// period. [The guide](crate::docs::jobs#periods) covers summer time, the first deployment, and how to make up for
    /// a missed period by running a key.
    ///
    /// `period` must be a whole number of milliseconds, from 1 ms to [`MAX_INTERVAL`](Self::MAX_INTERVAL). This option
    /// can't be combined with `once_for` or `at_most_every`.
    pub fn once_per(mut self, period: Duration) -> Self {
        self.policy.period = Some(period);
        self
    }

    /// Shifts the start of each [period](Self::once_per). For example, an offset of 2 hours makes daily periods begin
    /// at 02:00 UTC, and an offset of 4 days makes weekly periods begin on Monday instead of Thursday.
    ///
    /// If you change the offset of an existing job, its last run is assigned to one of the new periods: the one that
    /// overlaps most with the run's original period. The next run therefore moves by at most half a period. If it
    /// moves across midnight UTC, the date of `period.start` skips or repeats a day.
    ///
    /// Defaults to zero.
    ///
    /// `offset` must be a whole number of milliseconds, and less than the period.
    pub fn offset(mut self, offset: Duration) -> Self {
        self.policy.offset = Some(offset);
        self
    }

    /// Limits the job to one successful run in each `interval`, measured from the start of that run to the start of the
    /// next.
    ///
    /// A run's start time is taken before any wait for the ledger. So if that table is locked for a while, as during a
    /// backup, two closures can start less than `interval` apart.
    ///
    /// **By default, a failed or abandoned run is retried at the next call.** To limit retries, add
    /// [`retry_backoff`](Self::retry_backoff) or [`max_attempts`](Self::max_attempts). A late run delays all later
    /// ones. For "once a day", use [`once_per`](Self::once_per).
    ///
    /// **[Each schedule needs its own name](crate::docs::jobs#one-name-for-each-schedule).** If two jobs share a name,
    /// the runs of each count for both, so the job with the longer interval may never be due.
    ///
    /// `interval` must be greater than zero and at most [`MAX_INTERVAL`](Self::MAX_INTERVAL). Otherwise
    /// [`run`](Self::run) returns an error before any I/O. This option can't be combined with `once_per` or `once_for`.
    pub fn at_most_every(mut self, interval: Duration) -> Self {
        self.policy.interval = Some(interval);
        self
    }

    /// Limits the job to one successful run for this key, such as a date or the number of an order.
    ///
    /// All keys of a job share one lock. While the job runs for one key, a call for any other key that is due fails
    /// with [`JobError::OtherKeyRunning`]. To avoid that, add [`lock_per_key`](Self::lock_per_key) or
    /// [`wait_for_lock`](Self::wait_for_lock).
    ///
    /// This option can't be combined with `once_per` or `at_most_every`. To run at most one key in each interval, give
    /// `at_most_every` to a second job with another name. Inside its `run`, call the keys until one has run.
    ///
    /// The key must be 1 to [`MAX_KEY_BYTES`](Self::MAX_KEY_BYTES) bytes long. Otherwise [`run`](Self::run) returns an
    /// error before any I/O.
    ///
    /// ```
    /// # use diesel_named_lock::job::{JobError, SingletonJob};
    /// let job = SingletonJob::new("shop:daily-invoices")?.once_for("2026-11-24");
    /// # Ok::<_, JobError>(())
    /// ```
    pub fn once_for(mut self, key: impl ToString) -> Self {
        self.key = Some(key.to_string());
        self
    }

    /// Gives each [key](Self::once_for) its own lock. Different keys can then run in parallel.
    ///
    /// While a run records its start, it also briefly holds the job's lock, which is common to all keys. This prevents
    /// two runs for the same key when only some machines use `lock_per_key`. A machine without the option holds the
    /// job's lock for its whole run, and so does the run of a period. A call waits for the job's lock for 10 seconds,
    /// or for the timeout of [`wait_for_lock`](Self::wait_for_lock) if that is longer. If the wait times out and
    /// the key still has to be run, the call returns [`JobError::OtherKeyRunning`].
    ///
    /// If a host vanishes while it records the start of a run, no run for another key can start until that host's
    /// [`idle_limit`](Self::idle_limit) has expired.
    ///
    /// Each key's lock has its own sequence of fencing tokens, so a system that checks them must keep a separate
    /// highest token for each key. If you add this option to a job that uses tokens,
    /// [continue the old sequence](crate::docs::fencing#when-a-lock-gets-a-new-name).
    pub fn lock_per_key(mut self) -> Self {
        self.has_key_lock = true;
        self
    }

    /// Gives the job separate locks in each database, just as each database has a separate ledger. Another database on
    /// the server, such as your staging database, may have a job of the same name. With this option, that job no longer
    /// keeps this job from running.
    ///
    /// By default, the lock has the job's name and belongs to the whole server.
    ///
    /// **Machines with and without `per_database` use different locks.** [The
    /// guide](crate::docs::jobs#several-databases) explains how to switch. If the job uses fencing tokens, they
    /// [start at 1 again](crate::docs::fencing#when-a-lock-gets-a-new-name) under the new lock.
    ///
    /// Databases whose names differ only in letter case share their locks. Before a call acquires the lock, it queries
    /// the name of the connection's database. It returns [`JobError::NoLedger`] if no database is selected.
    pub fn per_database(mut self) -> Self {
        self.is_per_database = true;
        self
    }

    /// Makes a call wait up to `timeout` for the lock, and then run the job if it is still due. `Duration::MAX` waits
    /// forever.
    ///
    /// By default, a call does not wait for another run to end. If the wait times out, the call returns
    /// [`Busy`](super::JobOutcome::Busy) or an error, as it would have without this option.
    ///
    /// A call occupies its connection while it waits, so a few jobs with long waits can use up a pool.
    ///
    /// With [`once_per`](Self::once_per), choose a timeout that expires well before the call's
    /// [period](crate::docs::jobs#periods) ends. A call that gets the lock in the next period, or up to 10 seconds
    /// before it, runs the job for that period, even if another host has just finished a run. That period's own run is
    /// then skipped.
    pub fn wait_for_lock(mut self, timeout: Duration) -> Self {
        self.wait = Some(timeout);
        self
    }

    /// Sets how long the server keeps the lock of a host that has vanished. After that, the run is abandoned and
    /// another host can take over.
    ///
    /// Defaults to one minute for [`run_kept_alive`](Self::run_kept_alive). For the other methods, it defaults to the
    /// session's `wait_timeout`, usually 8 hours. A longer `limit` never raises that timeout.
    ///
    /// **A closure that leaves its connection idle for longer than `limit` also loses the lock**, unless you use
    /// [`run_kept_alive`](Self::run_kept_alive). As with [`NamedLock::idle_limit`], `limit` must be from 1 second to
    /// 365 days.
    pub fn idle_limit(mut self, limit: Duration) -> Self {
        self.lock = self.lock.idle_limit(limit);
        self
    }

    /// Allows the job to run on a read-only server, as [`NamedLock::allow_read_only`] does for a section. Such a server
    /// still refuses to record a run, so this option is for jobs without a period, an interval or a key.
    pub fn allow_read_only(mut self) -> Self {
        self.lock = self.lock.allow_read_only();
        self
    }

    /// Delays the retries of a failed run. The first delay is `first`, and it doubles with each further attempt, up to
    /// `max`. The delay applies to all machines together.
    ///
    /// Defaults to no delay.
    ///
    /// The job does not sleep or retry by itself. It is just not due until the delay is over. The delay counts from the
    /// end of a failed run, or from the start of an abandoned run. It never postpones the next period.
    ///
    /// `first` and `max` must be greater than zero and at most [`MAX_INTERVAL`](Self::MAX_INTERVAL), and `first` must
    /// not exceed `max`.
    pub fn retry_backoff(mut self, first: Duration, max: Duration) -> Self {
        self.policy.backoff = Some((first, max));
        self
    }

    /// Limits how many times the job is attempted for the same [period](Self::once_per), [key](Self::once_for) or
    /// [interval](Self::at_most_every). Attempts are counted across all machines. The first run counts as an attempt,
    /// and so does an abandoned run. `attempts` must be at least 1.
    ///
    /// Defaults to no limit.
    ///
    /// The count starts again with each new period. For a job with an interval, the count starts again one interval
    /// after the last allowed attempt. For a job with a key, the count does not start again by itself: if none of the
    /// allowed attempts succeeds, the key stays [given up](super::JobStatus::given_up) until you call
    /// [`make_due`](Self::make_due).
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.policy.max_attempts = Some(attempts);
        self
    }

    /// Makes a call return [`JobError::GivenUp`] if the job is *given up*. A job is given up when all the attempts that
    /// are allowed for its current period, key or interval have been made without success. You limit the number of
    /// attempts with [`max_attempts`](Self::max_attempts) or [`no_retry_after_failure`](Self::no_retry_after_failure).
    ///
    /// By default, a call for a job that is given up returns [`NotDue`](super::JobOutcome::NotDue) with the reason
    /// [`GivenUp`](super::NotDueReason::GivenUp), and logs the error at `warn` level.
    pub fn fail_if_given_up(mut self) -> Self {
        self.fails_if_given_up = true;
        self
    }

    /// Sets when the job is due again after an abandoned run, which is a run that never ended because its process or
    /// its session was killed. `time` counts from the start of the abandoned run. This option never postpones the next
    /// [period](Self::once_per).
    ///
    /// Defaults to zero, so the job is immediately due again.
    ///
    /// `time` must be at most [`MAX_INTERVAL`](Self::MAX_INTERVAL). Otherwise [`run`](Self::run) returns an error
    /// before any I/O.
    pub fn retry_abandoned_after(mut self, time: Duration) -> Self {
        self.policy.abandoned_after = time;
        self
    }

    /// Disables retries after a failure, so that a failed run delays the next run just as a successful one does. After
    /// a failure, the job is not due until its period or interval is over, and a key whose run has failed does not
    /// become due again by itself. To allow another run, call [`make_due`](Self::make_due).
    ///
    /// By default, the job is immediately due again after a failure, and runs the next time that a machine calls it.
    ///
    /// This option can't be combined with `retry_backoff` or `max_attempts`.
    pub fn no_retry_after_failure(mut self) -> Self {
        self.policy.no_retry_after_failure = true;
        self
    }

    /// Names the period that [`make_due`](Self::make_due), [`allow_repeat`](Self::allow_repeat) and
    /// [`mark_done`](Self::mark_done) apply to, by the time at which it begins. Errors, alarms and
    /// [`JobStatus::period`](super::JobStatus::period) show that time. Parts of a second are ignored.
    ///
    /// Without this option, those methods choose a period by the time of the call, so a repair that comes a day late
    /// may hit the next day's run. With it, such a repair fails with [`JobError::PeriodOver`].
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::job::{JobError, SingletonJob};
    /// fn retry(conn: &mut MysqlConnection, start: std::time::SystemTime) -> Result<(), JobError> {
    ///     let made_due = SingletonJob::new("shop:interest")?.for_period(start).make_due(conn)?;
    ///     println!("{made_due}");
    ///     Ok(())
    /// }
    /// ```
    ///
    /// A job with this option can't run. To make up for a past period, run a [backfill](crate::docs::jobs#backfills).
    /// The option can't be combined with `once_for` or `at_most_every`.
    pub fn for_period(mut self, start: impl Into<SystemTime>) -> Self {
        self.named_period = Some(start.into());
        self
    }

    /// Returns the name of the job. By default, the lock that its keys share has the same name.
    #[must_use]
    pub fn name(&self) -> &LockName {
        &self.lock.names()[0]
    }

    /// Returns the name of the lock that is held during a run. With `per_database`, the name is right only in the copy
    /// of the job that `resolve_database` returns.
    pub(super) fn lock_name(&self) -> LockName {
        self.key_lock().unwrap_or_else(|| self.job_lock())
    }

    /// Returns the lock that the job's keys share.
    pub(super) fn job_lock(&self) -> LockName {
        let name = self.name();
        self.database
            .as_ref()
            .map_or_else(|| name.clone(), |database| LockName::hashed(&format!("{name}\0\0{database}")))
    }

    /// Returns the key's own lock, if the job has `lock_per_key`. NUL separates the job from the key in the hashed
    /// text. A job's name can't contain NUL, so different pairs of job and key never produce the same text.
    pub(super) fn key_lock(&self) -> Option<LockName> {
        self.key
            .as_ref()
            .filter(|_| self.has_key_lock)
            .map(|key| LockName::hashed(&format!("{}\0{key}", self.job_lock())))
    }
}
