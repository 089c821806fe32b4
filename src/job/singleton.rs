//! The description of a job.

use std::time::Duration;

use super::{
    due::Policy,
    error::{JobError, MAX_KEY_BYTES},
};
use crate::{error::NamedLockError, lock::NamedLock, name::LockName};

/// A job that one of several machines runs: once in each period, once for a key, at most once in an interval, or just
/// not twice at the same time.
///
/// Any thread can run it on any connection. Cheap to clone. A lock alone is not enough: if the cron of three machines
/// fires within two seconds and the job takes 100 ms, each machine gets the lock in turn, and the job runs three times.
/// So [`once_per`](Self::once_per), [`once_for`](Self::once_for) and [`at_most_every`](Self::at_most_every) keep a
/// *ledger*, a table of the runs:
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
/// use diesel::prelude::*;
/// use diesel_named_lock::{NamedLockConnection, job::{JobError, JobOutcome, SingletonJob}};
///
/// static NIGHTLY: LazyLock<SingletonJob> = LazyLock::new(|| {
///     SingletonJob::new("shop:nightly-report").expect("a valid name").once_per(Duration::from_secs(24 * 3600))
/// });
///
/// fn nightly(conn: &mut impl NamedLockConnection) -> Result<(), JobError> {
///     let outcome = NIGHTLY.run(conn, |conn| {
///         diesel::sql_query("INSERT INTO report SELECT * FROM sales").execute(conn)?;
///         Ok::<_, JobError>(())
///     })?;
///     match outcome {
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
/// upgrade it: see [the guide](crate::docs::jobs). A job with none of these three options needs no table.
///
/// The table has one row for each job, for its last run, one for its periods, and one for each of its keys. Names and
/// keys are kept as bytes: `Report` and `report` are two jobs, although they are one lock on MySQL. The account needs
/// `SELECT`, `INSERT` and `UPDATE`. Only [`remove_keys_older_than`](Self::remove_keys_older_than) removes rows.
///
/// # Clocks
///
/// All times are the server's, in UTC, in microseconds. Clocks and time zones of machines and sessions don't matter.
///
/// If the server's clock was set back, the last run may seem to start in the future. Then a whole interval must pass
/// from the moment when an attempt first sees that. If the clock is put right before that interval is over, the
/// interval counts from the run's start. So there are never two runs in one interval, and a clock that was years ahead
/// delays a job by an interval or two, not by years. If the clock jumps ahead, an interval ends early. Nothing can
/// detect that.
///
/// A clock that is set back into the previous period repeats no period. If it is set back further, runs resume with its
/// next period.
///
/// # What it does not promise
///
/// * **Exactly once.** A run that fails or is killed has done a part of its work, and by default the job is due again
///   at once. [`no_retry_after_failure`](Self::no_retry_after_failure) and
///   [`retry_abandoned_after`](Self::retry_abandoned_after) change that.
/// * **Exclusive after its session is gone.** The lock dies with the session. A closure that continues then counts as
///   abandoned, and another machine may start the job. The first machine learns that at the end, by
///   [`NamedLockError::Lost`].
/// * **One configuration for one name.** If machines run a job with different options, each machine applies its own
///   options.
/// * **Several databases.** The lock belongs to the server, the ledger to the database. If two applications have a job
///   of the same name in two databases, one is [`Busy`](super::JobOutcome::Busy) while the other runs.
///   [`per_database`](Self::per_database) separates them.
/// * **An unchanged session.** The ledger's entries are committed, whatever the session is set to. So a job with a
///   ledger ends transactions that Diesel does not know: see below.
///
/// # Transactions by raw SQL, and sessions without autocommit
///
/// A transaction that raw SQL has begun (`batch_execute("BEGIN")`, or any statement after `SET autocommit = 0`) is
/// invisible to Diesel. The ledger's entries must not become part of it. So a job with a ledger:
///
/// * **commits** what is uncommitted when [`run`](Self::run) is called,
/// * **commits** what the closure leaves uncommitted, if it returns `Ok`, together with the end of the run: both or
///   neither,
/// * **rolls back** what the closure leaves uncommitted, if it returns an error or panics.
///
/// If `KILL QUERY` interrupts the first of these commits, what was uncommitted may be rolled back without an error, if
/// that commit waited for a backup. So commit before the call.
///
/// A transaction that the closure has begun by Diesel and leaves open is rolled back, and the run returns
/// [`TransactionLeftOpen`](NamedLockError::TransactionLeftOpen). Inside Diesel's test transaction, nothing is
/// committed.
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
    #[cfg(feature = "cli")]
    pub(super) second_lock: Option<NamedLock>,
    /// This field and the next one are set only in the copy that a run makes.
    pub(super) database: Option<String>,
    pub(super) is_kept_alive: bool,
}

impl SingletonJob {
    /// The maximum length of a key, in bytes of UTF-8.
    pub const MAX_KEY_BYTES: usize = MAX_KEY_BYTES;

    /// The longest interval: 1000 years. With it, the time of the next run still fits a `DATETIME` of the ledger.
    pub const MAX_INTERVAL: Duration = Duration::from_secs(1000 * 31_556_952);

    /// Creates a job whose lock has the same name. `name` is a `&str`, `String`, [`LockName`] or `&LockName`.
    ///
    /// Without [`once_per`](Self::once_per), [`once_for`](Self::once_for) and [`at_most_every`](Self::at_most_every),
    /// the job is skipped while it runs elsewhere, and runs otherwise. Then it needs no table, and nothing is recorded.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob};
    /// # fn clean_up(_: &mut MysqlConnection) -> Result<u32, JobError> { Ok(0) }
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), JobError> {
    /// if let JobOutcome::Ran(removed) = SingletonJob::new("shop:clean-up")?.run(conn, clean_up)? {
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
            #[cfg(feature = "cli")]
            second_lock: None,
            database: None,
            is_kept_alive: false,
        })
    }

    /// Limits the job to one successful run in each fixed `period`, however often and however late in the period it is
    /// called.
    ///
    /// Periods follow the server's clock in UTC, from 1 January 1970 plus the [`offset`](Self::offset). A run counts
    /// for the period in which it starts. A period without a call is not made up for.
    ///
    /// **[Each schedule needs its own name](crate::docs::jobs#one-name-for-each-schedule).** An hourly job's run also
    /// counts for a daily job of the same name, which may then never run.
    ///
    /// A timer may fire early by a tenth of the period, up to 10 seconds: such a call holds the lock and waits until
    /// the server's clock reaches the coming period. No closure starts before its period. [The
    /// guide](crate::docs::jobs#periods) covers summer time, the first deployment, and backfills by keys of the same
    /// name.
    ///
    /// Must be whole milliseconds, from 1 ms to [`MAX_INTERVAL`](Self::MAX_INTERVAL). Excludes `once_for` and
    /// `at_most_every`.
    pub fn once_per(mut self, period: Duration) -> Self {
        self.policy.period = Some(period);
        self
    }

    /// Shifts the start of each [period](Self::once_per). With 2 hours, days begin at 02:00 UTC. With 4 days, weeks
    /// begin on Monday instead of Thursday.
    ///
    /// After a change, the last run counts for the new period that overlaps most with its own. So the next run moves by
    /// half a period at most.
    ///
    /// Defaults to zero.
    ///
    /// Must be whole milliseconds, and less than the period.
    pub fn offset(mut self, offset: Duration) -> Self {
        self.policy.offset = Some(offset);
        self
    }

    /// Limits the job to one run in each `interval`, counted from start to start, for all [keys](Self::once_for)
    /// together.
    ///
    /// This is a rate limit: a late run delays all later ones. For "once a day", use [`once_per`](Self::once_per).
    ///
    /// **[Each schedule needs its own name](crate::docs::jobs#one-name-for-each-schedule).** If two jobs share a name,
    /// the runs of each count for both, so the job with the longer interval may never be due.
    ///
    /// Must be greater than zero and at most [`MAX_INTERVAL`](Self::MAX_INTERVAL). Otherwise [`run`](Self::run) returns
    /// an error, before any I/O.
    pub fn at_most_every(mut self, interval: Duration) -> Self {
        self.policy.interval = Some(interval);
        self
    }

    /// Limits the job to one successful run for this key, such as a date or the number of an order.
    ///
    /// All keys of a job share its lock: while the job runs for one key, it is [`Busy`](super::JobOutcome::Busy) for
    /// the others, **which nobody may be running**. Add [`lock_per_key`](Self::lock_per_key) or
    /// [`wait_for_lock`](Self::wait_for_lock), unless you call it again later. Together with
    /// [`at_most_every`](Self::at_most_every), both must allow a run.
    ///
    /// A key has 1 to [`MAX_KEY_BYTES`](Self::MAX_KEY_BYTES) bytes. Otherwise [`run`](Self::run) returns an error,
    /// before any I/O.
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

    /// Gives each [key](Self::once_for) a lock of its own, so that keys run in parallel and
    /// [`Busy`](super::JobOutcome::Busy) is about this key.
    ///
    /// A run also holds the job's lock for the moment in which it records its start. So no key runs twice while only
    /// some machines have this option. If one of the others keeps that lock for 10 seconds, or for a longer
    /// [`wait_for_lock`](Self::wait_for_lock), the result is [`JobError::OtherKeyRunning`]. For machines with an older
    /// release, see [Upgrading](crate::docs::upgrading).
    ///
    /// A host that vanishes in that moment holds up all keys for its [`idle_limit`](Self::idle_limit).
    ///
    /// Excludes `at_most_every`.
    pub fn lock_per_key(mut self) -> Self {
        self.has_key_lock = true;
        self
    }

    /// Makes the job's locks belong to the connection's database, as its ledger does. The same job in another database
    /// of the server, such as that of staging, is then no reason for [`Busy`](super::JobOutcome::Busy).
    ///
    /// Defaults to off: the lock has the job's name, and belongs to the whole server.
    ///
    /// **Machines with and without this option use different locks.** [The guide](crate::docs::jobs#several-databases)
    /// says how to switch. Databases whose names differ only in letter case share their locks. A call that takes the
    /// lock first queries the name of the database, and returns [`JobError::NoLedger`] if there is none.
    pub fn per_database(mut self) -> Self {
        self.is_per_database = true;
        self
    }

    /// Waits up to `timeout` for the lock, and then runs the job if it is still due. `Duration::MAX` waits for ever.
    ///
    /// Defaults to no wait.
    ///
    /// After the timeout, which may be zero, a job with a key is [`Busy`](super::JobOutcome::Busy) only if this key is
    /// running. If the key is still to be done, the result is [`JobError::OtherKeyRunning`].
    pub fn wait_for_lock(mut self, timeout: Duration) -> Self {
        self.wait = Some(timeout);
        self
    }

    /// Sets how long the server keeps the lock of a host that has vanished. After that, the run is abandoned and
    /// another host can take over.
    ///
    /// Defaults to the session's `wait_timeout`, usually 8 hours.
    ///
    /// **A closure that leaves its connection idle for that long loses the lock, too**, except in
    /// [`run_kept_alive`](Self::run_kept_alive). Must be from 1 second to 365 days, as for [`NamedLock::idle_limit`].
    pub fn idle_limit(mut self, limit: Duration) -> Self {
        self.lock = self.lock.idle_limit(limit);
        self
    }

    /// Delays the retry of a failed run by `first`, and each further retry twice as long, up to `max`, for all machines
    /// together.
    ///
    /// Defaults to no delay.
    ///
    /// Nothing sleeps or retries by itself: the job is not due until then. The delay counts from the end of a failed
    /// run, and from the start of an abandoned one. The next period is due in any case.
    ///
    /// Both times must be greater than zero and at most [`MAX_INTERVAL`](Self::MAX_INTERVAL), and `first` at most
    /// `max`.
    pub fn retry_backoff(mut self, first: Duration, max: Duration) -> Self {
        self.policy.backoff = Some((first, max));
        self
    }

    /// Limits the runs for one period, key or interval, for all machines together. The first run counts, and so do
    /// abandoned ones.
    ///
    /// Defaults to no limit.
    ///
    /// The next period starts afresh, and so does a job whose interval has passed since its last attempt. A key is
    /// given up until [`make_due`](Self::make_due). Must be at least 1.
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.policy.max_attempts = Some(attempts);
        self
    }

    /// Makes a call return [`JobError::GivenUp`] if its period, key or interval has had its last attempt without
    /// success. That follows from [`max_attempts`](Self::max_attempts) or
    /// [`no_retry_after_failure`](Self::no_retry_after_failure).
    ///
    /// Defaults to off: the outcome is [`NotDue`](super::JobOutcome::NotDue), as after a success, and the error is
    /// logged at `warn`.
    pub fn fail_if_given_up(mut self) -> Self {
        self.fails_if_given_up = true;
        self
    }

    /// Sets when the job is due again after a run that never ended because its process or its session was killed.
    /// `time` counts from that run's start. The next [period](Self::once_per) is due in any case.
    ///
    /// Defaults to zero: at once.
    ///
    /// Must be at most [`MAX_INTERVAL`](Self::MAX_INTERVAL). Otherwise [`run`](Self::run) returns an error, before any
    /// I/O.
    pub fn retry_abandoned_after(mut self, time: Duration) -> Self {
        self.policy.abandoned_after = time;
        self
    }

    /// Makes a failed run count like a successful one: the job is due when its period or interval is over, and never
    /// again for the same key.
    ///
    /// Defaults to off: after a failure, the job is due again at once, and runs when a machine next tries.
    pub fn no_retry_after_failure(mut self) -> Self {
        self.policy.no_retry_after_failure = true;
        self
    }

    /// Returns the name of the job. By default, the lock that its keys share has the same name.
    #[must_use]
    pub fn name(&self) -> &LockName {
        &self.lock.names()[0]
    }

    /// Returns the name of the lock that is held during a run: the job's name, or a hashed name with
    /// [`lock_per_key`](Self::lock_per_key).
    ///
    /// It ignores [`per_database`](Self::per_database), which needs a connection: see
    /// [`lock_name_on`](Self::lock_name_on).
    #[must_use]
    pub fn lock_name(&self) -> LockName {
        self.key_lock().unwrap_or_else(|| self.job_lock())
    }

    /// Returns the lock that the job's keys share.
    pub(super) fn job_lock(&self) -> LockName {
        let name = self.name();
        self.database
            .as_ref()
            .map_or_else(|| name.clone(), |database| LockName::hashed(&format!("{name}\0\0{database}")))
    }

    /// No job's name contains NUL, so no two pairs of job and key give the same text.
    pub(super) fn key_lock(&self) -> Option<LockName> {
        self.key
            .as_ref()
            .filter(|_| self.has_key_lock)
            .map(|key| LockName::hashed(&format!("{}\0{key}", self.job_lock())))
    }
}
