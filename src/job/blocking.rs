//! Jobs on blocking connections.

use std::{
    fmt::Display,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

use super::{
    end::TransactionError,
    error::JobError,
    outcome::{JobOutcome, JobRun},
    protocol::{Skip, UNRECORDED},
    singleton::SingletonJob,
    start::Started,
};
use crate::{
    driver::{
        access::Within,
        blocking::{Blocking, ready},
        connection::AnyConnection,
    },
    lock::{
        blocking::{
            keep_alive::keep_alive_while,
            section::{self, ActiveSection, BlockingAccess},
        },
        watch::Watch,
    },
    name::{LockName, names::Names},
    section::acquire::Request,
};

impl SingletonJob {
    /// Runs `work` if the job is due and is not running elsewhere. The call does not wait for another run to end,
    /// unless you set [`wait_for_lock`](Self::wait_for_lock).
    ///
    /// A run that fails or is killed has done a part of its work, and is then retried. If the work must not repeat, set
    /// [`max_attempts(1)`](Self::max_attempts). For InnoDB SQL that leaves its transaction open, use
    /// [`run_transaction`](Self::run_transaction) instead, which rolls such a run back.
    ///
    /// The start of the run is committed to the ledger before `work` is called, and its end is committed before the
    /// lock is released.
    ///
    /// If `work` returns an error, its text is recorded in the ledger and the error is returned unchanged. This is why
    /// `E` must implement `Display`. The text is formatted with `{:#}`, which includes the causes of an `anyhow` error.
    /// If `work` panics, the panic is recorded and then resumed. The recorded text has `***` in place of the password
    /// and the query values of any URL, up to the first space. Other secrets are stored as they are.
    ///
    /// If `work` leaves a transaction open, the transaction is rolled back, and the run fails. If `work` has returned
    /// `Ok`, that run is [given up](crate::docs::jobs#a-partly-committed-run), because a retry would repeat the rest of
    /// its work. Different rules apply to [sessions without
    /// autocommit](Self#sessions-without-autocommit).
    ///
    /// If the compiler can't infer the types of `work` or of its error, see the advice at
    /// [`with_named_lock`](crate::NamedLockExt::with_named_lock).
    ///
    /// Frequent calls are cheap, because a job with a ledger checks whether it is due before it acquires the lock. If
    /// the job is certainly not due, the call returns without acquiring the lock. The check is certain only if the last
    /// run has ended and the session reads the ledger's latest committed state.
    ///
    /// If the lock is held but the ledger shows no run for the same work, the holder may be about to record its start.
    /// The call then watches the ledger for 2 seconds, and runs `work` if the lock becomes free in that time. It waits
    /// for up to 12 seconds if the holder changes or may be delayed, for example by its network or by a backup.
    /// After that, it fails with [`OtherKeyRunning`](JobError::OtherKeyRunning) or
    /// [`OtherWorkRunning`](JobError::OtherWorkRunning).
    ///
    /// On a connection with a warm statement cache, a job with a ledger takes thirteen round trips for a run, or three
    /// if it is not due. A job without a ledger takes two. `lock_per_key` adds six round trips to a run,
    /// and `per_database` adds two.
    ///
    /// If `KILL QUERY` interrupts a statement on the ledger, the statement is retried, for up to 20 attempts in all.
    /// Each of these statements is safe to execute twice, with one exception: under `lock_per_key`, a retry may count
    /// one failure twice in the status of the whole job. The key's own count stays right.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob};
    /// # fn upload_invoices(_: &str) -> Result<usize, JobError> { todo!() }
    /// # fn invoices(conn: &mut MysqlConnection, today: &str) -> Result<(), JobError> {
    /// let job = SingletonJob::new("shop:daily-invoices")?.once_for(today).lock_per_key();
    /// let outcome = job.run(conn, |_| upload_invoices(today))?;
    /// match outcome {
    ///     JobOutcome::Ran(rows) => println!("{rows} invoices"),
    ///     JobOutcome::Busy(holder) => println!("being done: {holder:?}"),
    ///     JobOutcome::NotDue { reason, .. } => println!("{reason}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the error of `work`, if it fails. If this crate also encounters an error in that call, the crate's error
    /// is only logged at `warn` level. Any other failure is returned as a [`JobError`], converted with `E::from`. The
    /// documentation of `JobError` lists the variants for which the closure has run.
    pub fn run<C, T, E, F>(&self, conn: &mut C, work: F) -> Result<JobOutcome<T>, E>
    where
        C: AnyConnection,
        E: From<JobError> + Display,
        F: FnOnce(&mut C) -> Result<T, E>,
    {
        self.run_with(conn, |conn, _| work(conn))
    }

    /// Runs the job like [`run`](Self::run), and also passes `work` a [`JobRun`] that contains the run's attempt
    /// number, and its period or key if it has one.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run).
    pub fn run_with<C, T, E, F>(&self, conn: &mut C, work: F) -> Result<JobOutcome<T>, E>
    where
        C: AnyConnection,
        E: From<JobError> + Display,
        F: FnOnce(&mut C, JobRun) -> Result<T, E>,
    {
        self.run_on(conn, work)
    }

    /// Runs the job like [`run`](Self::run), and commits the writes of `work` in one transaction with the record of its
    /// success. After a crash or a lost connection at any moment, either both are stored or neither is. The work
    /// therefore takes effect **exactly once** for each period, key or interval, however often the job is retried.
    ///
    /// **`run_transaction` is for InnoDB SQL that leaves its transaction open, and everything else belongs in
    /// [`run`](Self::run)**, with [`max_attempts(1)`](Self::max_attempts) if it must not repeat. Use `run` for
    /// `TRUNCATE` and other DDL, a procedure that commits or rolls back, a MyISAM table, or another system. As a safety
    /// net, a failed run is [given up](crate::docs::jobs#a-partly-committed-run) if the server shows that some of its
    /// writes may be stored. That check can miss writes, which a retry then repeats.
    ///
    /// If `work` returns an error or panics, its writes are rolled back and the failure is recorded. A transaction that
    /// `work` begins becomes a savepoint. A job without a ledger has nothing to record, and runs `work` as
    /// [`NamedLock::run_transaction`](crate::NamedLock::run_transaction) does.
    ///
    /// While `work` runs, the session's `autocommit` is off, and the transaction has already written to the ledger. So
    /// send settings that a transaction forbids, such as `SET SESSION TRANSACTION` or `sql_log_bin`, before the call.
    ///
    /// A run takes 25 round trips on MariaDB and 29 on MySQL, and two more for a period or a key. `lock_per_key` adds
    /// another four.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use diesel::{prelude::*, sql_query};
    /// # use diesel_named_lock::job::SingletonJob;
    /// # fn tick(conn: &mut MysqlConnection) -> QueryResult<()> {
    /// let job = SingletonJob::new("shop:interest")?.per_database().once_per(Duration::from_hours(24));
    /// let outcome = job.run_transaction(conn, |conn| sql_query("UPDATE loans SET debt = debt * 1.0001").execute(conn))?;
    /// println!("{outcome}");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run), but [`JobError::CommitFailed`] instead of
    /// [`NotRecorded`](JobError::NotRecorded). Returns [`JobError::CommittedEarly`] instead of any other error
    /// if some writes of a failed run may be stored. If MySQL refuses a write with error 1785, a database error that
    /// names the remedy replaces the error of `work`. If `work` is InnoDB SQL that leaves its transaction open, it is
    /// safe to call a job with a ledger again after any error.
    pub fn run_transaction<C, T, E, F>(&self, conn: &mut C, work: F) -> Result<JobOutcome<T>, E>
    where
        C: AnyConnection,
        E: From<JobError> + Display,
        F: FnOnce(&mut C) -> Result<T, E>,
    {
        self.run_transaction_with(conn, |conn, _| work(conn))
    }

    /// Runs the job like [`run_transaction`](Self::run_transaction), and also passes `work` a [`JobRun`] that contains
    /// the run's attempt number, and its period or key if it has one.
    ///
    /// [The guide](crate::docs::jobs#keys) has an example.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run_transaction`](Self::run_transaction).
    pub fn run_transaction_with<C, T, E, F>(&self, conn: &mut C, work: F) -> Result<JobOutcome<T>, E>
    where
        C: AnyConnection,
        E: From<JobError> + Display,
        F: FnOnce(&mut C, JobRun) -> Result<T, E>,
    {
        let job = Self { is_transactional: true, ..self.clone() };
        job.run_with(conn, |conn, run| {
            if job.shares_transaction::<Blocking, C>(conn) {
                return work(conn, run);
            }
            let work = |conn: &mut C| work(conn, run).map_err(TransactionError::Work);
            job.lock.transaction(conn, work).map_err(TransactionError::into_callers)
        })
    }

    /// Runs the job like [`run`](Self::run), on a connection that is wrapped in one of your own types, such as a
    /// `MultiConnection`. `work` receives the wrapper `outer` instead of the connection.
    ///
    /// See [`NamedLock::run_within`](crate::NamedLock::run_within) for the requirements on `to_connection`.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::job::{JobOutcome, SingletonJob};
    /// # fn clean_up(_: &mut Shop) -> QueryResult<usize> { todo!() }
    /// struct Shop {
    ///     conn: MysqlConnection,
    /// }
    ///
    /// fn tick(job: &SingletonJob, shop: &mut Shop) -> QueryResult<JobOutcome<usize>> {
    ///     job.run_within(shop, |shop| &mut shop.conn, clean_up)
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run).
    pub fn run_within<O, C, T, E, G, F>(&self, outer: &mut O, to_connection: G, work: F) -> Result<JobOutcome<T>, E>
    where
        O: ?Sized,
        C: AnyConnection,
        E: From<JobError> + Display,
        G: FnMut(&mut O) -> &mut C,
        F: FnOnce(&mut O) -> Result<T, E>,
    {
        self.run_on(Within { outer, to_connection }, |outer, _| work(outer))
    }

    /// Runs the job like [`run_with`](Self::run_with), while a background thread keeps the session alive. `work` can
    /// therefore take any amount of time.
    ///
    /// The thread pings `conn` at least once a second, so `work` needs a separate connection for its queries.
    /// `work` receives a [`Watch`], which reports the lock as lost once a ping has failed, or once no ping has had a
    /// response within the [idle limit](Self::idle_limit), which here defaults to a minute. Another host may then be
    /// running the job. `work` is not interrupted, so check the watch between steps. [The
    /// guide](crate::docs::jobs#long-runs) has an example.
    ///
    /// **Let `work` open a new connection instead of using a pool.** On a pooled connection, a query that failed in one
    /// run [may hang in the next run](crate::docs::transactions#after-a-failed-statement), and the pings would keep the
    /// lock held meanwhile.
    ///
    /// A function that is generic over the connection needs the bound `+ Send` to call this method.
    ///
    /// A ping can block during a network partition, and this method does not return until its last ping has returned.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run). If the lock was lost, the call returns
    /// [`Lost`](crate::NamedLockError::Lost) even if `work` returns `Ok`.
    pub fn run_kept_alive<C, T, E, F>(&self, conn: &mut C, work: F) -> Result<JobOutcome<T>, E>
    where
        C: AnyConnection + Send,
        E: From<JobError> + Display,
        F: FnOnce(&Watch, JobRun) -> Result<T, E>,
    {
        self.kept_alive().run_with(conn, |conn, run| {
            let (watch, interval) = ready(self.create_watch::<Blocking, C>(conn))?;
            keep_alive_while(conn, interval, watch, |watch| work(watch, run))
        })
    }

    /// Returns the name of the lock that a run on this connection holds. You need this name to get a fencing token.
    ///
    /// By default, this is the job's name. With [`lock_per_key`](Self::lock_per_key) or
    /// [`per_database`](Self::per_database), it is a hash that also covers the key or the connection's database. I/O
    /// takes place only with `per_database`.
    ///
    /// # Errors
    ///
    /// Returns [`JobError::NoLedger`] if the connection has no current database, or
    /// [`Broken`](crate::NamedLockError::Broken) if the query fails. Reports an aborted transaction as
    /// [`status`](Self::status) does, as [`JobError::Lock`] with [`Database`](crate::NamedLockError::Database) inside.
    pub fn lock_name_on<C: AnyConnection>(&self, conn: &mut C) -> Result<LockName, JobError> {
        ready(self.resolve_database::<Blocking, C>(conn)).map(|job| job.lock_name())
    }

    fn run_on<P: BlockingAccess, T, E: From<JobError> + Display>(
        &self,
        mut conn: P,
        work: impl FnOnce(&mut P::Outer, JobRun) -> Result<T, E>,
    ) -> Result<JobOutcome<T>, E> {
        let (job, autocommits) = match ready(self.prepare::<Blocking, _>(conn.connection())) {
            Ok(prepared) => prepared,
            Err(skip) => return skip.outcome(),
        };
        let mut active = match acquire(&job, conn, job.run_lock()?) {
            Ok(active) => active,
            Err(skip) => return skip.outcome(),
        };
        // Have the release roll back any transaction that Diesel doesn't know about. Such a transaction can be left
        // open if recording the outcome fails.
        active.tracker().set_rolls_back_raw(job.has_ledger());
        let ran = job.run_locked(&mut active, autocommits, work);
        active.tracker().set_rolls_back_raw(job.has_ledger() && ran.is_err());
        active.note_result(&ran);
        job.final_outcome(active.finish(ran).1)
    }

    /// Performs the part of a run during which the lock is held: records the start, calls `work`, and records the end.
    fn run_locked<P: BlockingAccess, T, E: From<JobError> + Display>(
        &self,
        active: &mut ActiveSection<P>,
        autocommits: bool,
        work: impl FnOnce(&mut P::Outer, JobRun) -> Result<T, E>,
    ) -> Result<JobOutcome<T>, E> {
        if !self.has_ledger() {
            return active.call(|conn| work(conn, UNRECORDED)).map(JobOutcome::Ran);
        }
        let started = match start(self, active.conn(), autocommits) {
            Ok(started) => started,
            Err(skip) => return skip.outcome(),
        };
        let (conn, tracker) = active.conn_and_tracker();
        ready(self.begin_work::<Blocking, _>(conn, tracker, &started))?;
        let run = || active.inside().run(|conn| work(conn, started.run.clone()));
        let section = catch_unwind(AssertUnwindSafe(run));
        let (conn, tracker) = active.conn_and_tracker();
        match section {
            Ok(section) => ready(self.finish_run::<Blocking, _, T, E>(conn, tracker, &started, section)),
            Err(mut panic) => {
                ready(self.record_panic::<Blocking, _>(conn, tracker, &started, &mut *panic, None));
                resume_unwind(panic);
            }
        }
    }
}

fn acquire<P: BlockingAccess>(
    job: &SingletonJob,
    mut conn: P,
    (names, mut request): (Names, Request),
) -> Result<ActiveSection<P>, Skip> {
    let mut contention = None;
    loop {
        let error;
        (conn, error) = match section::begin(conn, names.clone(), request.clone()) {
            Ok(active) => return Ok(active),
            Err(failure) => failure,
        };
        let error = section::with_holder(error, conn.connection());
        request = ready(job.not_acquired::<Blocking, _>(conn.connection(), error, request, &mut contention))?;
    }
}

/// Records the start of a run. With `lock_per_key`, the caller holds only the key lock, so this function also holds the
/// job's lock while it records the start.
fn start<C: AnyConnection>(job: &SingletonJob, conn: &mut C, autocommits: bool) -> Result<Started, Skip> {
    if !job.has_key_lock {
        return ready(job.start::<Blocking, C>(conn, autocommits));
    }
    let mut active = acquire(job, conn, job.start_lock()?)?;
    let started = ready(job.start::<Blocking, C>(active.conn(), autocommits));
    job.start_result(active.finish(started).1)
}
