//! Tests `run_transaction` on async connections.

use std::{assert_matches, time::Duration};

use diesel::{result::Error, sql_query};
use diesel_async::{AsyncConnection, RunQueryDsl, SimpleAsyncConnection};
use diesel_named_lock::nonblocking::job::{JobError, JobOutcome, JobState, SingletonJob};
use testkit::{
    backend::AsyncDbConnection,
    common::panic_on_purpose,
    deadlock::Deadlock,
    nonblocking::{
        id, number, panics,
        polling::{connect_for_polling, connect_to, poll_at_most},
    },
};

use super::{assert_retry_is_safe, database_with_invoices, in_shared_database, insert, invoices, wait_until_gone};
use crate::{
    cutting::CuttingProxy,
    database::{Ledger, RAN, job},
    nonblocking::round_trips,
};

async fn write_invoice(job: &SingletonJob, conn: &mut AsyncDbConnection) -> Result<(), JobError> {
    Ok(sql_query(insert(&job.clone().into())).execute(conn).await.map(drop)?)
}

async fn write_two_invoices(job: SingletonJob, conn: &mut AsyncDbConnection) -> Result<JobOutcome<()>, JobError> {
    job.run_transaction(conn, async |conn| {
        write_invoice(&job, conn).await?;
        write_invoice(&job, conn).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_work_is_stored_once_wherever_the_connection_is_cut() {
    let database = database_with_invoices();
    let mut observer = database.connect();
    for packets in 0.. {
        let (job, proxy) = (job("cut").once_for(1).lock_per_key(), CuttingProxy::to(&database.tcp_url()));
        let mut conn = connect_to(&proxy.url).await;
        let (session, own) = (id(&mut conn).await, job.clone().into());
        proxy.cut_after(packets);
        let run = tokio::spawn(async move { (write_two_invoices(own, &mut conn).await, proxy.has_cut()) });
        let (result, has_cut) = run.await.unwrap();
        wait_until_gone(session, &mut observer);
        assert!(assert_retry_is_safe(&job, &mut observer) || result.is_err(), "after {packets} packets: {result:?}");
        if !has_cut {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_work_is_stored_once_wherever_the_future_is_dropped() {
    let database = database_with_invoices();
    let mut observer = database.connect();
    for polls in 1.. {
        let (job, mut conn) = (job("dropped").once_for(1), connect_for_polling(&database.tcp_url()).await);
        let session = id(&mut conn).await;
        let has_finished = poll_at_most(polls, write_two_invoices(job.clone().into(), &mut conn)).await.is_some();
        drop(conn);
        wait_until_gone(session, &mut observer);
        assert!(assert_retry_is_safe(&job, &mut observer) || !has_finished);
        if has_finished {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_stored_if_the_closure_cancels_a_query() {
    let (database, blocking) = (database_with_invoices(), job("cancels").once_for(1));
    let (job, mut conn) = (SingletonJob::from(blocking.clone()), connect_for_polling(&database.tcp_url()).await);
    let session = id(&mut conn).await;
    let result = job.run_transaction(&mut conn, async |conn| {
        write_invoice(&job, conn).await?;
        assert_eq!(poll_at_most(1, number(conn, "SELECT 7 AS number")).await, None);
        Ok::<_, JobError>(())
    });
    result.await.unwrap_err();
    wait_until_gone(session, &mut database.connect());
    assert!(!assert_retry_is_safe(&blocking, &mut database.connect()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_a_panic_and_an_ignored_deadlock_are_rolled_back_and_recorded() {
    let database = database_with_invoices();
    let mut conn = connect_to(&database.tcp_url()).await;
    for fault in ["error", "panic", "deadlock"] {
        let (blocking, deadlock) = (job("fails").once_for(1), Deadlock::new());
        let job = SingletonJob::from(blocking.clone());
        let run = job.run_transaction_with(&mut conn, async |conn, run| {
            assert_eq!(run.key.as_deref(), Some("1"));
            conn.transaction(async |conn| write_invoice(&job, conn).await).await?;
            match fault {
                "error" => return Err(Error::NotFound.into()),
                "panic" => panic_on_purpose(),
                _ => conn.batch_execute(&in_shared_database(&deadlock.first_write())).await?,
            }
            deadlock.start_rival();
            conn.batch_execute(&in_shared_database(&deadlock.losing_write())).await.unwrap_err();
            write_invoice(&job, conn).await
        });
        assert!(if fault == "panic" { panics(run).await } else { run.await.is_err() });
        assert_matches!(database.status(&blocking).state, JobState::Failed { .. });
        assert_eq!(number(&mut conn, "SELECT @@autocommit + 0 AS number").await, 1);
        assert!(!assert_retry_is_safe(&blocking, &mut database.connect()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_without_a_ledger_rolls_back_after_an_error() {
    let (database, blocking) = (database_with_invoices(), job("plain"));
    let (job, mut conn) = (SingletonJob::from(blocking.clone()), connect_to(&database.tcp_url()).await);
    let fail = job.run_transaction(&mut conn, async |conn| {
        write_invoice(&job, conn).await.and(Err::<(), _>(Error::NotFound.into()))
    });
    fail.await.unwrap_err();
    assert_eq!(write_two_invoices(job, &mut conn).await.unwrap(), RAN);
    assert_eq!(invoices(&blocking, &mut database.connect()), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_takes_24_round_trips() {
    let database = database_with_invoices();
    let mut conn = connect_to(&database.tcp_url()).await;
    let job = SingletonJob::from(job("cost").at_most_every(Duration::from_micros(1)));
    let mut counts = Vec::new();
    for _ in 0..3 {
        assert_eq!(job.run_transaction(&mut conn, async |_| Ok::<_, Error>(())).await, Ok(RAN));
        counts.extend([round_trips(&mut conn).await, round_trips(&mut conn).await]);
    }
    // Reading the counters also increases them. Subtract that overhead, which is the last difference.
    assert_eq!(counts[4] - counts[3] - (counts[5] - counts[4]), 24);
}
