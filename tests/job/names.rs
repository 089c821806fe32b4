//! Tests that job names and keys are compared byte by byte, and that a job's lock has the job's name.

use diesel_named_lock::{
    LockName,
    job::{JobError, SingletonJob},
};

use testkit::common::*;

use crate::database::*;

/// Names that are equal under some collations.
const ALIKE: [&str; 6] = ["report", "Report", "réport", "report ", "report\u{a0}", "re\u{301}port"];

#[test]
fn similar_names_are_separate_jobs() {
    let (database, prefix) = (database_with_ledger(), unique_name("name"));
    let mut conn = database.connect();
    for name in ALIKE {
        let job = SingletonJob::new(format!("{prefix}{name}")).unwrap().at_most_every(HOUR);
        assert_eq!(run(&job, &mut conn).unwrap(), RAN, "{name:?}");
        assert_ne!(run(&job, &mut conn).unwrap(), RAN, "{name:?}");
    }
}

#[test]
fn similar_keys_run_separately() {
    let (database, job) = (database_with_ledger(), job("alike"));
    let mut conn = database.connect();
    for key in ALIKE {
        let job = job.clone().once_for(key);
        assert_eq!(run(&job, &mut conn).unwrap(), RAN, "{key:?}");
        assert_eq!(run(&job, &mut conn).unwrap(), NEVER_AGAIN, "{key:?}");
    }
}

#[test]
fn the_longest_names_and_keys_fit() {
    let (database, prefix) = (database_with_ledger(), unique_name("long"));
    let name = format!("{prefix}{}", "\u{FFFF}".repeat(LockName::MAX_CHARS - prefix.len()));
    let key = "🔒".repeat(63) + "key";
    assert_eq!(key.len(), SingletonJob::MAX_KEY_BYTES);
    let job = SingletonJob::new(name).unwrap().once_for(key);
    let mut conn = database.connect();
    assert_eq!(run(&job, &mut conn).unwrap(), RAN);
    assert_eq!(run(&job, &mut conn).unwrap(), NEVER_AGAIN);
}

#[test]
fn a_job_can_not_run_while_another_program_holds_the_lock_of_the_same_name() {
    let (database, job) = (database_with_ledger(), job("lock").at_most_every(HOUR));
    let elsewhere = hold_elsewhere(job.name().as_str());
    let error = run(&job, &mut database.connect()).unwrap_err();
    let JobError::OtherWorkRunning { holder: Some(holder), .. } = error else { panic!("{error:?}") };
    assert_eq!(holder.connection_id, elsewhere.id);
}
