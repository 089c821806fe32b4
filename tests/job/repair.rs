//! Follows the advice for a key without retries, a dropped ledger and a missing grant.

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::read_ledger;

use crate::database::*;

#[test]
fn a_key_that_failed_with_no_retry_after_failure_runs_again_without_that_option() {
    let (database, plain) = (database_with_ledger(), job("failed").once_for(1));
    let (mut conn, job) = (database.connect(), plain.clone().no_retry_after_failure());
    job.run(&mut conn, |_| Err::<(), _>(diesel::result::Error::NotFound)).unwrap_err();
    assert_eq!(run(&job, &mut conn).unwrap(), NEVER_AGAIN);
    assert_runs(&plain, &mut conn);
    assert!(!database.status(&job).given_up);
}

#[test]
fn the_sql_that_the_error_names_replaces_a_dropped_ledger() {
    let (database, job) = (database_with_ledger(), job("dropped").once_per(DAY));
    database.undo_migration();
    let mut conn = database.connect();
    for message in [run(&job, &mut conn).unwrap_err().to_string(), read_ledger(&mut conn).unwrap_err().to_string()] {
        assert!(message.contains("00000000000002-namedlock_create_named_lock_ledger/up.sql"), "{message}");
    }
    conn.batch_execute(UP).unwrap();
    assert_eq!(run(&job, &mut conn).unwrap(), RAN);
}

#[test]
fn the_grants_that_the_errors_name_are_sufficient() {
    let (database, job) = (database_with_ledger(), job("denied").once_per(DAY));
    let mut denied = database.connect_with_grants(&["CREATE ON other"]);
    let connect_as_advised = |message: String| {
        let (_, rest) = message.split_once("grant `").expect(&message);
        database.connect_with_grants(&[rest.split_once('`').unwrap().0])
    };
    let mut writer = connect_as_advised(run(&job, &mut denied).unwrap_err().to_string());
    assert_eq!(run(&job, &mut writer).unwrap(), RAN);
    let mut reader = connect_as_advised(read_ledger(&mut denied).unwrap_err().to_string());
    assert_eq!(read_ledger(&mut reader).unwrap().len(), 1);
}
