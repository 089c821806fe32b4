//! The methods that change the ledger without running the job, on blocking connections.

use std::time::Duration;

use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
    },
    job::{JobError, MadeDue, MarkedDone, SingletonJob, make_due::Purpose},
    lock::blocking::section,
};

impl SingletonJob {
    /// Makes the job or its key due again after a run that has failed or was abandoned. The count of attempts starts
    /// again, so the job or key is no longer [given up](crate::job::JobStatus::given_up). The rest of the status does
    /// not change. The result shows which work is due, and whether the call has changed anything. A job or key that
    /// has never run is not affected.
    ///
    /// **This method never leads to a second success** of the same key, period or interval. It refuses work that has
    /// succeeded, is marked as done or is running, so several callers may repair the same failure. Only the
    /// last run counts, so a [repeat](Self::allow_repeat) that has failed can be retried like any other run.
    ///
    /// **A run that has not succeeded may still have done its work**, unless `run_transaction` has rolled it back. So
    /// [check the data](crate::docs::jobs#repairing-a-run) first. Call this method automatically only for InnoDB SQL in
    /// `run_transaction`, and not if its status shows [`committed_early`](crate::job::JobStatus::committed_early).
    ///
    /// If the job has periods, the current period becomes due, even if it is not the one that you had in mind. To
    /// retry a particular period, name it with [`for_period`](Self::for_period). The period runs only if the job is
    /// called [before that period ends](MadeDue::call_before).
    ///
    /// If the job has a key, only that key becomes due. The key raises an [alarm](Self::alarms) until it succeeds.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::job::{JobError, SingletonJob};
    /// fn retry(conn: &mut MysqlConnection, order: u64) -> Result<(), JobError> {
    ///     let job = SingletonJob::new("shop:refunds")?.once_for(order); // runs with `run_transaction`
    ///     if job.status(conn)?.is_some_and(|status| status.committed_early) {
    ///         println!("order {order} needs a check of its data");
    ///         return Ok(());
    ///     }
    ///     match job.make_due(conn) {
    ///         Ok(made_due) => println!("order {order} is {made_due}"),
    ///         Err(JobError::AlreadySucceeded { .. }) => println!("order {order} is already refunded"),
    ///         Err(error) => return Err(error),
    ///     }
    ///     Ok(())
    /// }
    /// ```
    ///
    /// This method does not acquire the lock. It waits only if a `run_transaction` starts during the call, and locks
    /// the ledger's row first. The account needs the `UPDATE` privilege on the ledger. Like a run, this method commits
    /// the open transaction of a session without autocommit.
    ///
    /// # Errors
    ///
    /// Returns [`JobError::AlreadySucceeded`] if the work is done. The ledger does not know the length of an interval,
    /// so without `at_most_every`, any success counts as one in the current interval. Returns
    /// [`JobError::RunInProgress`] during a run, and [`JobError::NoKey`] if you give no key for a job without periods
    /// whose last run was for a key.
    ///
    /// Returns [`JobError::OutdatedLedger`] or any error of [`status`](Self::status), and [`JobError::Ledger`] if the
    /// write did not happen. Inside a transaction, returns
    /// [`OpenTransaction`](crate::NamedLockError::OpenTransaction).
    ///
    /// With `for_period`, returns [`JobError::PeriodOver`] or [`JobError::UnknownPeriod`] unless that period is the
    /// current one, and [`JobError::NoSchedule`] if neither the job's options nor the ledger show its periods.
    /// `PeriodOver` is also returned if the failed run counts for a later period, after a change of the server's clock
    /// or of the offset.
    pub fn make_due<C: AnyConnection>(&self, conn: &mut C) -> Result<MadeDue, JobError> {
        ready(self.waive_last_run::<Blocking, C>(conn, Purpose::Retry))
    }

    /// Like [`make_due`](Self::make_due), but also for work that has succeeded, so that **the work is done twice**. Use
    /// this method if a successful run has produced a wrong result. Don't use it after a failure, because somebody else
    /// may have retried the work in the meantime.
    ///
    /// The status shows [`repeat_pending`](crate::job::JobStatus::repeat_pending) until the next run starts. To cancel
    /// the repeat, call [`mark_done`](Self::mark_done). With [`at_most_every`](Self::at_most_every), the call ends the
    /// interval early, and makes none of the job's keys due.
    ///
    /// A run in progress continues, and the job is due when that run has ended. But the method is refused during a
    /// `run_transaction` for the key or interval, because that transaction has locked the ledger's row.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::job::{JobError, SingletonJob};
    /// # fn rebuild(conn: &mut MysqlConnection) -> Result<(), JobError> {
    /// SingletonJob::new("shop:report")?.once_for("2026-11-24").allow_repeat(conn)?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the errors of [`make_due`](Self::make_due), except for [`JobError::AlreadySucceeded`]. With
    /// `at_most_every`, it returns [`JobError::NoKey`] only if the job also has periods.
    pub fn allow_repeat<C: AnyConnection>(&self, conn: &mut C) -> Result<MadeDue, JobError> {
        ready(self.waive_last_run::<Blocking, C>(conn, Purpose::Repeat))
    }

    /// Records a success without running anything, whatever the job's attempts and backoff. This also ends the alarm
    /// of a job or key that is [given up](crate::job::JobStatus::given_up). The success counts as one more run. The
    /// result shows which work is done, and whether the call has changed anything.
    ///
    /// If the job has a key, only that key is marked, even if it has never run. Its success counts for the status of
    /// the whole job only if it settles the job's last run.
    ///
    /// With [`for_period`](Self::for_period), only that period is marked, which must be the current period or that of
    /// the last run. Without a key or a period, the job's last run decides:
    ///
    /// | the last run | the success counts for |
    /// |---|---|
    /// | has failed, or was abandoned | the period or interval of that run, so that a later one is still due |
    /// | has succeeded, and has ended in the current period or interval | nothing, so it is safe to repeat the call |
    /// | has succeeded earlier, [may be repeated](Self::allow_repeat), or there is none | the current period or interval |
    ///
    /// The ledger knows the periods of the last run, so the job needs [`once_per`](Self::once_per) only if it has never
    /// run for a period. The ledger does not know the length of an interval, so without
    /// [`at_most_every`](Self::at_most_every), any success counts as one in the current interval.
    ///
    /// If the job has `once_per`, but its last success was recorded without periods, for example under `at_most_every`,
    /// the call records that success again, with this host and the current time as its end. Otherwise the next run for
    /// a key would make the period due.
    ///
    /// The method briefly holds the job's lock, for which it waits for 2 seconds, or longer with
    /// [`wait_for_lock`](Self::wait_for_lock). The account needs the same privileges as for a run.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::job::{JobError, SingletonJob};
    /// # fn settle(conn: &mut MysqlConnection) -> Result<(), JobError> {
    /// let marked = SingletonJob::new("shop:invoices")?.once_for("2026-11-24").mark_done(conn)?;
    /// println!("{marked}");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`JobError::RunInProgress`] during a run of the job or key, and
    /// [`Timeout`](crate::NamedLockError::Timeout) if other work holds the job's lock. Both are transient. Returns
    /// [`JobError::NoSchedule`] if the job has no key, and neither its options nor the ledger show its schedule.
    /// Returns [`JobError::OtherSchedule`] if its `once_per` or `offset` differs from that of its last period, unless
    /// `for_period` names that period. The other errors are those of [`allow_repeat`](Self::allow_repeat) and of a
    /// section.
    pub fn mark_done<C: AnyConnection>(&self, conn: &mut C) -> Result<MarkedDone, JobError> {
        let lock = ready(self.prepare_mark::<Blocking, C>(conn))?;
        let mut active = section::enter(conn, &lock)?;
        let recorded = ready(self.record_done::<Blocking, C>(active.conn(), &lock));
        active.finish(recorded).1.into_result()
    }

    /// Removes each of the job's keys whose last run ended more than `age` ago, and returns the number of removed keys.
    /// **A removed key is due again.**
    ///
    /// The age of an abandoned run counts from its start. A key that is running is not removed. Keys are deleted and
    /// committed in batches of 500, so that other runs are not held up.
    ///
    /// The account needs the `DELETE` privilege on the ledger. Like a run, this method commits the open transaction of
    /// a session without autocommit.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`status`](Self::status), or [`OpenTransaction`](crate::NamedLockError::OpenTransaction)
    /// inside a transaction. Some keys may already have been removed when an error occurs.
    pub fn remove_keys_older_than<C: AnyConnection>(&self, conn: &mut C, age: Duration) -> Result<u64, JobError> {
        ready(self.remove_keys::<Blocking, C>(conn, age))
    }
}
