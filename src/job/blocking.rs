//! Jobs on blocking connections.

use std::{
    fmt::Display,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    time::{Duration, SystemTime},
};

use diesel::result::QueryResult;

use super::{
    error::{JobError, LedgerError},
    ledger,
    outcome::{JobOutcome, JobRun, JobStatus, LedgerEntry},
    protocol::{Skip, UNRECORDED, panic_text},
    singleton::SingletonJob,
    start::Started,
    status,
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
    /// Runs `work` if the job is due and does not run elsewhere. Does not wait for the lock, unless [told
    /// to](Self::wait_for_lock).
    ///
    /// The start is committed to the ledger before `work` runs, and the end before the lock is released. The error of
    /// `work` is recorded as text (`{:#}`, which includes the causes with `anyhow`), hence `E: Display`, and is
    /// returned unchanged. A panic is recorded, and then resumed. A transaction that the closure leaves open is rolled
    /// back before the end is recorded. For raw SQL, see [transactions by raw
    /// SQL](Self#transactions-by-raw-sql-and-sessions-without-autocommit).
    ///
    /// [`with_named_lock`](crate::NamedLockExt::with_named_lock) says how to help the compiler with the types of `work`
    /// and of its error.
    ///
    /// A job with a ledger first checks without the lock whether it is due. It does not acquire the lock if that check
    /// is certain to say "no": the last run has ended, and the ledger is read as it is committed now. So frequent calls
    /// are cheap.
    ///
    /// With a ledger, costs thirteen round trips on a warm connection, or three if the job is not due. Without a
    /// ledger, two. A lock per key adds five to a run, and a lock per database two.
    ///
    /// A statement of the ledger that `KILL QUERY` interrupts is retried, up to 20 times. No statement does harm if it
    /// is executed twice.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::job::{JobError, JobOutcome, SingletonJob};
    /// # fn invoices(conn: &mut MysqlConnection, today: &str) -> Result<(), JobError> {
    /// let job = SingletonJob::new("shop:daily-invoices")?.once_for(today).lock_per_key();
    /// let outcome = job.run(conn, |conn| {
    ///     let rows = diesel::sql_query("INSERT INTO invoices SELECT * FROM orders").execute(conn)?;
    ///     Ok::<_, JobError>(rows)
    /// })?;
    /// match outcome {
    ///     JobOutcome::Ran(rows) => println!("{rows} invoices"),
    ///     JobOutcome::Busy(holder) => println!("being done: {holder:?}"),
    ///     JobOutcome::NotDue { .. } => println!("done already"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the error of `work`. It takes precedence over an error of this crate, which is then logged at `warn`.
    /// Otherwise returns a [`JobError`], converted by `E::from`. Its documentation says for which variants the closure
    /// has run.
    pub fn run<C, T, E, F>(&self, conn: &mut C, work: F) -> Result<JobOutcome<T>, E>
    where
        C: AnyConnection,
        E: From<JobError> + Display,
        F: FnOnce(&mut C) -> Result<T, E>,
    {
        self.run_with(conn, |conn, _| work(conn))
    }

    /// Runs the job like [`run`](Self::run), and tells `work` its period or key, and its attempt.
    ///
    /// [The guide](crate::docs::jobs#keys) has an example.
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

    /// Runs the job like [`run`](Self::run), on a connection inside a value of your own, such as a `MultiConnection`.
    /// `work` gets that value.
    ///
    /// [`NamedLock::run_within`](crate::NamedLock::run_within) says what `to_connection` must do.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, prelude::*};
    /// # use diesel_named_lock::job::{JobOutcome, SingletonJob};
    /// struct Shop {
    ///     conn: MysqlConnection,
    /// }
    ///
    /// fn clean_up(shop: &mut Shop) -> QueryResult<usize> {
    ///     diesel::sql_query("DELETE FROM old_carts").execute(&mut shop.conn)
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

    /// Runs the job like [`run_with`](Self::run_with), while a thread keeps the session alive, so that `work` may take
    /// any time.
    ///
    /// The thread pings `conn` at least once a second, so `work` needs another connection for its queries. Its
    /// [`Watch`] reports a loss once a ping has failed, or none got a response within the [idle
    /// limit](Self::idle_limit). Another host may then be running the job. Nothing stops `work`, so check the watch
    /// between steps. [The guide](crate::docs::jobs) opens with an example.
    ///
    /// **Let `work` open a new connection.** On a pooled one, a query that failed in one run
    /// [may hang in the next](crate::docs::transactions#after-a-failed-statement), while the pings keep the lock.
    ///
    /// In a network partition, the call returns only when the last ping does.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`run`](Self::run). After a loss, that is [`Lost`](crate::NamedLockError::Lost) even if
    /// `work` returns `Ok`.
    pub fn run_kept_alive<C, T, E, F>(&self, conn: &mut C, work: F) -> Result<JobOutcome<T>, E>
    where
        C: AnyConnection + Send,
        E: From<JobError> + Display,
        F: FnOnce(&Watch, JobRun) -> Result<T, E>,
    {
        Self { is_kept_alive: true, ..self.clone() }.run_with(conn, |conn, run| {
            let (watch, interval) = ready(self.create_watch::<Blocking, C>(conn))?;
            keep_alive_while(conn, interval, watch, |watch| work(watch, run))
        })
    }

    /// Returns the job's last run, from the ledger. `None` if it never ran.
    ///
    /// If the job has a [key](Self::once_for), that is the last run for this key. Otherwise it is the last run for a
    /// period, if this job has periods or its name has run with them, and else the last run for any key.
    ///
    /// Acquires no lock, waits for none, and changes nothing, so it suits a health page. Costs two round trips on a
    /// warm connection, three for a run that has not ended, and six for an abandoned run. Inside a transaction, it
    /// shows what that transaction sees, which may be outdated: a run that has ended may look abandoned. In a session
    /// without autocommit, any read begins a transaction, so commit first. Query the server that the job runs on. A
    /// replica has the rows but not the lock, so a run that has not ended looks abandoned there.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::job::{JobError, JobState, SingletonJob};
    /// fn health(conn: &mut MysqlConnection) -> Result<String, JobError> {
    ///     let Some(last) = SingletonJob::new("shop:nightly-report")?.status(conn)? else { return Ok("never ran".into()) };
    ///     let by = format!("process {} on {}", last.process_id, last.host);
    ///     Ok(match last.state {
    ///         JobState::Running => format!("running since {:?}, by {by}", last.started),
    ///         JobState::Failed { ended, error, .. } => format!("failed at {ended:?}, by {by}: {error}"),
    ///         state => format!("{state:?}, by {by}"),
    ///     })
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`JobError::NoLedger`] or [`JobError::Ledger`], or the errors of invalid options.
    pub fn status<C: AnyConnection>(&self, conn: &mut C) -> Result<Option<JobStatus>, JobError> {
        ready(self.last_run::<Blocking, C>(conn))
    }

    /// Returns the job's keys that are [given up](JobStatus::given_up), in the order of their bytes.
    ///
    /// The server reads all keys of the job for this. Otherwise it behaves like [`status`](Self::status).
    /// [The guide](crate::docs::jobs#monitoring) has an example.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`status`](Self::status).
    pub fn given_up_keys<C: AnyConnection>(&self, conn: &mut C) -> Result<Vec<String>, JobError> {
        ready(self.find_given_up_keys::<Blocking, C>(conn))
    }

    /// Returns the name of the lock that a run on this connection holds, which a fencing token needs. Without
    /// [`per_database`](Self::per_database), that is [`lock_name`](Self::lock_name), and no I/O takes place.
    ///
    /// # Errors
    ///
    /// Returns [`JobError::NoLedger`] if the connection has no database, or [`Broken`](crate::NamedLockError::Broken).
    pub fn lock_name_on<C: AnyConnection>(&self, conn: &mut C) -> Result<LockName, JobError> {
        ready(self.resolve_database::<Blocking, C>(conn)).map(|job| job.lock_name())
    }

    /// Makes the job, or its key, due for one more successful run, with a fresh count of attempts. It is no longer
    /// given up. The rest of its status stays as it is.
    ///
    /// Takes no lock. A run in progress continues, and the job is due when it has ended. Processes of 0.1 ignore the
    /// change. Needs the `UPDATE` privilege. Like a run, this commits what raw SQL has left uncommitted.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`status`](Self::status), [`JobError::OutdatedLedger`], or
    /// [`OpenTransaction`](crate::NamedLockError::OpenTransaction) inside a transaction.
    pub fn make_due<C: AnyConnection>(&self, conn: &mut C) -> Result<(), JobError> {
        ready(self.waive_last_run::<Blocking, C>(conn))
    }

    /// Removes all keys of the job whose last run ended more than `age` ago, and returns their number. **A removed key
    /// is due again.**
    ///
    /// An abandoned run counts from its start, and a running key stays. Keys are removed and committed 500 at a time,
    /// so that other runs are not held up. Needs the `DELETE` privilege. Like a run, this commits what raw SQL has left
    /// uncommitted.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`status`](Self::status), or [`OpenTransaction`](crate::NamedLockError::OpenTransaction)
    /// inside a transaction. Some keys may have been removed by then.
    pub fn remove_keys_older_than<C: AnyConnection>(&self, conn: &mut C, age: Duration) -> Result<u64, JobError> {
        ready(self.remove_keys::<Blocking, C>(conn, age))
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
        // Roll back raw transactions on release, in case recording the outcome fails and leaves one open.
        active.tracker().roll_back_raw(job.has_ledger());
        let ran = job.run_locked(&mut active, autocommits, work);
        active.tracker().roll_back_raw(job.has_ledger() && ran.is_err());
        active.note_result(&ran);
        job.final_outcome(active.finish(ran).1)
    }

    fn run_locked<P: BlockingAccess, T, E: From<JobError> + Display>(
        &self,
        active: &mut ActiveSection<P>,
        autocommits: bool,
        work: impl FnOnce(&mut P::Outer, JobRun) -> Result<T, E>,
    ) -> Result<JobOutcome<T>, E> {
        if !self.has_ledger() {
            return work(active.outer(), UNRECORDED).map(JobOutcome::Ran);
        }
        let started = match start(self, active.conn(), autocommits) {
            Ok(started) => started,
            Err(skip) => return skip.outcome(),
        };
        let run = || active.inside().run(|conn| work(conn, started.run.clone()));
        match catch_unwind(AssertUnwindSafe(run)) {
            Ok(section) => ready(self.finish_run::<Blocking, _, T, E>(active.conn(), &started, section)),
            Err(panic) => {
                ready(self.record_failure::<Blocking, _>(active.conn(), &started, panic_text(&*panic)));
                resume_unwind(panic);
            }
        }
    }
}

fn acquire<P: BlockingAccess>(
    job: &SingletonJob,
    conn: P,
    (names, request): (Names, Request),
) -> Result<ActiveSection<P>, Skip> {
    section::begin(conn, names, request).map_err(|(mut conn, error)| {
        let error = section::with_holder(error, conn.connection());
        ready(job.not_acquired::<Blocking, _>(conn.connection(), error))
    })
}

fn start<C: AnyConnection>(job: &SingletonJob, conn: &mut C, autocommits: bool) -> Result<Started, Skip> {
    let start = |conn: &mut C| ready(job.start::<Blocking, C>(conn, autocommits));
    if job.has_key_lock { job.start_result(acquire(job, conn, job.start_lock()?)?.run(start)) } else { start(conn) }
}

/// Returns the last run of every job, and of every key, in the ledger of the connection's database. They are ordered by
/// job, and that of the job comes before those of its keys. For one job, use [`SingletonJob::status`].
///
/// Two round trips, and up to six for each run that has not ended. This is no snapshot: a run may end while the next
/// one is looked up. Inside a transaction, which any read begins in a session without autocommit, a run that has ended
/// may look abandoned: commit first.
///
/// ```no_run
/// # use diesel::MysqlConnection;
/// use diesel_named_lock::job::{JobState, LedgerError, read_ledger};
///
/// # fn show(conn: &mut MysqlConnection) -> Result<(), LedgerError> {
/// for entry in read_ledger(conn)? {
///     if let JobState::Failed { error, .. } = &entry.status.state {
///         println!("{} failed: {error}", entry.job);
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Returns [`LedgerError::NoTable`], or [`LedgerError::Database`] if the server does not respond.
pub fn read_ledger<C: AnyConnection>(conn: &mut C) -> Result<Vec<LedgerEntry>, LedgerError> {
    ready(status::read_all::<Blocking, C>(conn))
}

/// Returns the time by the server's clock, to compare with the times of a [`JobStatus`].
///
/// # Errors
///
/// Returns an error if the server does not respond.
pub fn server_time<C: AnyConnection>(conn: &mut C) -> QueryResult<SystemTime> {
    ready(ledger::server_time::<Blocking, C>(conn))
}
