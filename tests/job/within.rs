//! Tests `run_within`, whose closure receives a value that contains the connection.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
};

use diesel_named_lock::{
    NamedLockError,
    job::{JobError, JobOutcome, JobState, SingletonJob},
};
use testkit::{backend::DbConnection, common::*};

use crate::database::*;

struct Shop {
    conn: DbConnection,
    spare: DbConnection,
}

fn shop(database: &Database) -> Shop {
    Shop { conn: database.connect(), spare: database.connect() }
}

fn within(job: &SingletonJob, shop: &mut Shop, work: impl FnOnce(&mut Shop)) -> Result<JobOutcome<()>, JobError> {
    let work = |shop: &mut Shop| {
        work(shop);
        Ok(())
    };
    job.run_within(shop, |shop| &mut shop.conn, work)
}

#[test]
fn the_closure_gets_the_value_whose_connection_holds_the_lock() {
    let database = database_with_ledger();
    for (job, again) in [(job("plain"), Expected::Ran), (job("key").once_for(1).lock_per_key(), NEVER_AGAIN)] {
        let outcome = within(&job, &mut shop(&database), |own| {
            assert_eq!(holder(job.lock_name_on(&mut own.conn).unwrap().as_str()), Some(id(&mut own.conn)));
            assert_matches!(within(&job, &mut shop(&database), |_| {}), Ok(JobOutcome::Busy(Some(_))));
        });
        assert_eq!([outcome.unwrap(), within(&job, &mut shop(&database), |_| {}).unwrap()], [Expected::Ran, again]);
    }
}

#[test]
fn a_panic_an_open_transaction_or_a_swapped_connection_fails_the_run_and_frees_the_lock() {
    let (database, job) = (database_with_ledger(), job("within").once_for(1));
    let mut shop = shop(&database);
    catch_unwind(AssertUnwindSafe(|| within(&job, &mut shop, |_| panic_on_purpose()))).unwrap_err();
    assert_matches!(database.status(&job).state, JobState::Failed { error, .. } if error == "panicked: on purpose");
    let open = within(&job, &mut shop, |shop| begin(&mut shop.conn).unwrap());
    assert_matches!(open, Err(JobError::Lock(NamedLockError::TransactionLeftOpen { .. })));
    job.make_due(&mut shop.conn).unwrap();
    let swapped = within(&job, &mut shop, |shop| std::mem::swap(&mut shop.conn, &mut shop.spare));
    assert_matches!(swapped, Err(JobError::Lock(NamedLockError::ConnectionSwapped { .. })));
    assert_free_soon(job.name().as_str());
    assert_eq!(database.health(&job), (None, 3));
}
