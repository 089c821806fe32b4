//! A service that was written for the first release (commit 491ff8d), and uses every name that has changed since.
//! `tests/install/run` builds it with that release and with the current one.
//!
//! The service runs the migrations and a one-time job. It then runs 20 sections, and prints the fencing token of each.
#![allow(deprecated)]

use std::{env, error::Error, time::Duration};

use diesel::{
    prelude::*,
    r2d2::{ConnectionManager, Pool},
};
#[expect(unused_imports, reason = "they only have to exist")]
use diesel_named_lock::{
    Finding, HandedOffEvent, HandleLockEvent, HeldEvent, JobState, JobStatus, LockState, LostEvent,
    NamedLockPoolBuilder, OperatorError, Product, ServerReport, TimedOutEvent, WaitedEvent, break_lock,
};
use diesel_named_lock::{fence::*, *};

const TIMEOUT: Duration = Duration::from_secs(120);

fn main() -> Result<(), Box<dyn Error>> {
    let manager = CleanSessions::new(ConnectionManager::<MysqlConnection>::new(env::var("DATABASE_URL")?));
    let pool = Pool::builder().max_size(2).build(manager)?;
    let mut conn = pool.get()?;
    conn.run_pending_migrations_locked(MIGRATIONS, TIMEOUT)?;

    let job = SingletonJob::new("welcome")?.once_for("first").failed_keeps_slot().abandoned_due_after(TIMEOUT);
    if let JobOutcome::Ran(()) = job.run(&mut conn, |_| Ok::<_, JobError>(()))? {
        println!("the job ran");
    }
    for _ in 0..20 {
        println!("{}", checked_token(&mut conn)?);
    }

    let builder = NamedLockPool::builder(pool).hand_off_for(TIMEOUT).unconfirmed_hand_offs();
    let locks = builder.event_handler(Box::new(NopLockEventHandler)).build();
    let bound: Result<AbandonAfter, InvalidBound> = AbandonAfter::new(TIMEOUT);
    let lock = NamedLock::new("stock")?.timeout(TIMEOUT).abandon_after(bound?);
    let name = &lock.names()[0];
    let holder: Option<Holder> = lock.run_pooled(&locks, |conn| name.holder(conn))?;
    assert!(holder.is_some());
    assert!(!lock.run_transaction_pooled(&locks, |conn| name.is_free(conn))?);
    assert!(lock.section_pooled(&locks, |conn| conn.keep_alive_while(TIMEOUT, Watch::unheard_for))?.value < TIMEOUT);
    assert_eq!(locks.waiting_in_all(), 0);

    let report = server_report(&mut conn)?;
    assert_eq!(report.worst(), Severity::Info, "{report}");
    assert!(!report.findings.iter().any(|finding| matches!(finding.topic, Topic::Relative)));
    assert!(named_locks(&mut conn).iter().all(|all: &NamedLocks| all.unplaced.is_empty()));
    Ok(())
}

/// Acquires the lock, checks the section's fencing token and returns it. The check fails if another process was issued
/// a token during the section.
fn checked_token(conn: &mut impl MysqlSession) -> Result<FencingToken, FenceError> {
    let name = LockName::hashed("Größe des Berichts");
    conn.with_fenced_lock(&name, TIMEOUT, |conn, token| {
        conn.transaction(|conn| check(conn, &name, token)).map(|()| token)
    })
}
