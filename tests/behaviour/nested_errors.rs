//! Tests which section a transient error describes if sections are nested.

use std::time::Duration;

use diesel_named_lock::{
    NamedLock, NamedLockError, NamedLockExt,
    job::{JobError, SingletonJob},
    pool::NamedLockPool,
};
use testkit::common::*;

/// An application's own error type, in which the crate can't find its error again.
#[derive(Debug, thiserror::Error)]
enum ShopError {
    #[error(transparent)]
    Lock(#[from] NamedLockError),
    #[error(transparent)]
    Database(#[from] diesel::result::Error),
    #[error(transparent)]
    Job(#[from] JobError),
}

fn describe(result: Result<(), ShopError>) -> (bool, bool) {
    let Err(ShopError::Lock(error)) = result else { panic!("{result:?}") };
    assert!(error.is_timeout(), "{error}");
    assert_eq!(error.to_string().contains("an outer closure has already run"), error.work_ran(), "{error}");
    (error.is_transient(), error.work_ran())
}

const MAY_RETRY: (bool, bool) = (true, false);
const HAS_RUN: (bool, bool) = (false, true);

fn time_out() -> Result<(), ShopError> {
    let name = unique_name("inner");
    let _holder = hold_elsewhere(&name);
    connect().with_named_lock(&name, Duration::ZERO, |_| Ok(()))
}

#[test]
fn a_nested_timeout_describes_the_outer_section_once_it_has_left_the_outer_closure() {
    let (lock, locks) = (NamedLock::new(unique_name("outer")).unwrap(), NamedLockPool::new(pool_of_one()));
    let job = SingletonJob::new(unique_name("outer")).unwrap();
    for result in [
        lock.run(&mut connect(), |_| time_out()),
        lock.try_run(&mut connect(), |_| time_out()).map(drop),
        lock.run_transaction(&mut connect(), |_| time_out()),
        lock.section(&mut connect(), |_| time_out()).unwrap().value,
        locks.run(&lock, |_| time_out()),
        locks.section(&lock, |_| time_out()).unwrap().value,
        job.run(&mut connect(), |_| time_out()).map(drop),
    ] {
        assert_eq!(describe(result), HAS_RUN);
    }
}

#[test]
fn a_timeout_describes_its_own_section_inside_the_outer_closure_and_outside_any_section() {
    let (outer, middle) =
        (NamedLock::new(unique_name("outer")).unwrap(), NamedLock::new(unique_name("middle")).unwrap());
    let before = time_out();
    let inside = outer.section(&mut connect(), |conn| {
        let own = time_out();
        let escaped = middle.run(conn, |_| time_out());
        [describe(own), describe(escaped), describe(time_out())]
    });
    assert_eq!(inside.unwrap().value, [MAY_RETRY, HAS_RUN, MAY_RETRY]);
    assert_eq!([describe(before), describe(time_out())], [MAY_RETRY; 2]);
}

#[test]
fn a_nested_jobs_transient_error_describes_the_outer_section() {
    let database = testkit::database::database();
    let mut conn = database.connect();
    let ledger = include_str!("../../migrations/00000000000002-namedlock_create_named_lock_ledger/up.sql");
    diesel::connection::SimpleConnection::batch_execute(&mut conn, ledger).unwrap();
    let job = SingletonJob::new(unique_name("inner")).unwrap().once_for(1);
    let result = job.run(&mut conn, |_| {
        let refused = job.mark_done(&mut database.connect());
        refused.inspect_err(|error| assert_eq!((error.is_transient(), error.work_ran()), MAY_RETRY))
    });
    let error = result.unwrap_err();
    assert_eq!((error.is_transient(), error.work_ran()), HAS_RUN);
}
