//! Tests jobs on the ledger table of older releases, before and after that table is upgraded. `tests/install` also runs
//! an old release against the upgraded table.

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, SingletonJob, read_ledger};
use testkit::{common::*, formats::*};

use crate::database::*;

#[test]
fn jobs_without_new_options_work_on_the_table_of_each_release() {
    for database in RELEASES.map(database_of) {
        let (mut conn, job) = (database.connect(), job("old").at_most_every(HOUR).once_for(1));
        run_and_fail(&job, &mut conn);
        abandon(&job, &database);
        let now = set_clock(&mut conn, HOUR);
        assert_eq!(assert_runs(&job.clone().idle_limit(HOUR).wait_for_lock(AMPLE_TIME), &mut conn).attempt, 3);
        assert_eq!(run(&job, &mut conn).unwrap(), NEVER_AGAIN);
        assert_eq!(database.health(&job), (Some(now), 0));
        assert_eq!(read_ledger(&mut conn).unwrap().len(), 5);
        set_clock(&mut conn, DAY);
        assert_eq!(job.remove_keys_older_than(&mut conn, HOUR).unwrap(), 1);
    }
}

#[test]
fn on_the_old_table_a_new_option_fails_with_an_error_that_names_the_migration() {
    let database = database_of("915f84b");
    let (mut conn, known) = (database.connect(), job("known"));
    assert_runs(&known.clone().once_for(1), &mut conn);
    let mut errors = vec![known.clone().once_for(1).make_due(&mut conn).unwrap_err()];
    for job in [known, job("new")] {
        let key = || job.clone().once_for(1);
        let jobs = [
            key().per_database(),
            key().lock_per_key(),
            key().max_attempts(2),
            key().retry_backoff(HOUR, HOUR),
            job.once_per(DAY),
        ];
        errors.extend(jobs.map(|job| run(&job, &mut conn).unwrap_err()));
    }
    for error in errors {
        assert!(matches!(error, JobError::OutdatedLedger { .. }), "{error:?}");
        assert!(error.to_string().contains("00000000000004-namedlock_upgrade_named_lock_ledger"), "{error}");
    }
}

#[test]
fn after_the_upgrade_new_options_respect_the_runs_of_each_old_release() {
    for database in RELEASES.map(database_of) {
        let (mut conn, job) = (database.connect(), SingletonJob::new("invoices").unwrap().lock_per_key());
        conn.batch_execute(UPGRADE).unwrap();
        assert_eq!(database.health(&job), (None, 1));
        assert_eq!(run(&job.clone().once_for("monday"), &mut conn).unwrap(), NEVER_AGAIN);
        assert_eq!(assert_runs(&job.once_for("tuesday"), &mut conn).attempt, 2);
    }
}

#[test]
fn a_run_during_which_the_table_is_upgraded_counts_for_its_period_and_as_the_last_success() {
    let database = database_of("915f84b");
    let (mut conn, job) = (database.connect(), job("upgraded"));
    let success = set_clock(&mut conn, HOUR);
    let outcome = job.clone().at_most_every(20 * HOUR).run(&mut conn, |_| database.connect().batch_execute(UPGRADE));
    assert_eq!(outcome, Ok(RAN));
    let job = job.once_per(DAY);
    assert_eq!(run(&job, &mut conn).unwrap(), not_before(time(DAY)));
    set_clock(&mut conn, DAY);
    run_and_fail(&job, &mut conn);
    assert_eq!(database.health(&job), (Some(success), 1));
}

/// A `CHECK` constraint refuses the old release's `UPDATE`. MySQL before 8.0.16 ignores such constraints, as
/// `docs/upgrading.md` warns.
#[test]
fn an_old_release_cannot_start_a_key_while_it_runs_under_its_own_lock() {
    let (database, job) = (database_with_ledger(), job("constraint").once_for(1).lock_per_key());
    let start = || database.connect().batch_execute("UPDATE named_lock_ledger SET runs = runs + 1, ended_at = NULL");
    during_run(&job, &database, || assert_eq!(start().is_ok(), is_mysql_5_7()));
    start().unwrap();
}
