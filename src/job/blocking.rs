//! A run on a blocking connection, from the question whether it is due to the end in the ledger.

use std::{
    fmt::Display,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

use super::{
    error::JobError,
    outcome::JobOutcome,
    protocol::{Due, Look, not_run, text_of_panic},
    singleton::SingletonJob,
};
use crate::{
    driver::{
        blocking::{Blocking, ready},
        status::AnyConnection,
    },
    lock::blocking::section::{self, HeldLock},
};

impl SingletonJob {
    pub(super) fn run_if_due<C, T, E, F>(&self, conn: &mut C, work: F) -> Result<JobOutcome<T>, E>
    where
        C: AnyConnection,
        E: From<JobError> + Display,
        F: FnOnce(&mut C) -> Result<T, E>,
    {
        let autocommits = match ready(self.look::<Blocking, C>(conn))? {
            Look::NotDue(next) => return Ok(JobOutcome::NotDue { next }),
            Look::Unclear { autocommits } => autocommits,
        };
        let request = self.lock.request().map_err(JobError::from)?;
        let mut held_lock = match section::begin(conn, self.lock.locks().clone(), request) {
            Ok(held_lock) => held_lock,
            Err((conn, error)) => return Ok(not_run(section::with_holder(error, conn))?),
        };
        // Nothing else would, if the end can't be recorded.
        held_lock.roll_back_raw(self.has_ledger());
        let ran = self.run_begun(&mut held_lock, autocommits, work);
        held_lock.roll_back_raw(self.has_ledger() && ran.is_err());
        let section = held_lock.finish(ran).1;
        self.released(section.value, section.error)
    }

    /// Inside the section over the job's lock.
    fn run_begun<C, T, E, F>(
        &self,
        held_lock: &mut HeldLock<&mut C>,
        autocommits: bool,
        work: F,
    ) -> Result<JobOutcome<T>, E>
    where
        C: AnyConnection,
        E: From<JobError> + Display,
        F: FnOnce(&mut C) -> Result<T, E>,
    {
        if !self.has_ledger() {
            return work(held_lock.conn()).map(JobOutcome::Ran);
        }
        let past = match ready(self.due::<Blocking, C>(held_lock.conn(), autocommits))? {
            Due::Now(past) => past,
            Due::At(next) => return Ok(JobOutcome::NotDue { next }),
        };
        let start = |conn: &mut C| ready(self.start::<Blocking, C>(conn, &past));
        let run = || held_lock.inside().run(|conn| start(conn).map(|()| work(conn)));
        match catch_unwind(AssertUnwindSafe(run)) {
            Ok(section) => ready(self.end::<Blocking, C, T, E>(held_lock.conn(), section.value?, section.error)),
            Err(panic) => {
                ready(self.fail::<Blocking, C>(held_lock.conn(), text_of_panic(&*panic)));
                resume_unwind(panic);
            }
        }
    }
}
