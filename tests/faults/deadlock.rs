//! Scenarios in which two sessions deadlock.

use std::{sync::Barrier, thread};

use diesel::{connection::SimpleConnection, prelude::*, sql_query};
use diesel_named_lock::NamedLock;

use crate::{
    fixture::{Checkout, Fixture, joined},
    scenario::{Outcome::*, PoolConnection::*, Scenario, scenario},
    sql::{PATIENCE, get_lock, id},
};

pub fn scenarios() -> Vec<Scenario> {
    vec![
        // The server detects the deadlock and fails one session, so the other session gets both locks.
        scenario("deadlock_between_named_locks", deadlock_between_named_locks, &[Ok, Deadlock]).pool(&[Kept]),
        // The server can't detect a cycle between a named lock and a row lock, so only a timeout ends it. The
        // closure's `UPDATE` fails after `innodb_lock_wait_timeout`, and the other session then gets the named
        // lock.
        scenario("deadlock_between_a_named_lock_and_a_row", deadlock_with_a_row, &[WorkFailed])
            .since("the other's release")
            .pool(&[Kept]),
    ]
}

fn deadlock_between_named_locks(fixture: &Fixture) {
    let pools = [fixture.pool(), fixture.pool()];
    let [(mut one, id_of_one), (mut two, _)] = [fixture.checkout(&pools[0]), fixture.checkout(&pools[1])];
    let second = NamedLock::new(format!("{}_second", fixture.name)).expect("a valid name").timeout(PATIENCE);
    let first = fixture.lock();
    let both_hold = Barrier::new(2);
    let run_nested = |conn: &mut Checkout, outer: &NamedLock, inner: &NamedLock, until: &dyn Fn()| {
        fixture.section(outer, conn, |conn| {
            both_hold.wait();
            until();
            inner.run(conn, |_| Result::Ok(()))
        });
    };
    thread::scope(|scope| {
        let one = scope.spawn(|| run_nested(&mut one, &first, &second, &|| ()));
        // Let the first session start waiting first. If both start at the same moment, the server may fail both.
        run_nested(&mut two, &second, &first, &|| fixture.until_waiting(id_of_one));
        joined(one);
    });
    fixture.measure_free_from_now();
    for (conn, pool) in [one, two].into_iter().zip(&pools) {
        drop(conn);
        fixture.check_pool(pool);
    }
}

fn deadlock_with_a_row(fixture: &Fixture) {
    let pool = fixture.pool();
    let (mut conn, _) = fixture.checkout(&pool);
    conn.batch_execute("SET SESSION innodb_lock_wait_timeout = 1").expect("SET");
    let update = format!("UPDATE {} SET a = a + 1", fixture.table());
    let mut other = fixture.connect();
    let other_id = id(&mut other);
    other.batch_execute("BEGIN").expect("BEGIN");
    sql_query(&update).execute(&mut other).expect("an UPDATE");
    thread::scope(|scope| {
        let mut queue = None;
        fixture.section(&fixture.lock(), &mut conn, |conn| {
            queue = Some(scope.spawn(|| get_lock(&mut other, &fixture.name, PATIENCE)));
            fixture.until_waiting(other_id);
            sql_query(&update).execute(conn)?;
            Result::Ok(())
        });
        let got = queue.map(joined);
        fixture.check(matches!(got, Some(Result::Ok(true))), "the other session did not get the named lock");
    });
    fixture.check(fixture.holder() == Some(other_id), "the section holds the lock still");
    other.batch_execute("COMMIT").expect("COMMIT");
    drop(other);
    fixture.until_free();
    fixture.check_lock_and_pool(conn, &pool);
}
