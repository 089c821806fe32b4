//! Scenarios for pools that make recovery harder. Each pool has only one connection. In addition, some pools don't
//! test connections at checkout, and one doesn't close the connections that it removes.

use std::{
    sync::{Arc, Mutex},
    thread,
};

use diesel::{
    RunQueryDsl,
    r2d2::{self, CustomizeConnection, Pool},
    sql_query,
};

use testkit::{backend::DbConnection, interrupting::InterruptingProxy};

use crate::{
    fixture::{Connections, Fixture, Manager, joined},
    scenario::{AMPLE_TIME, Outcome::*, PoolConnection::*, Scenario, scenario},
    sql::PATIENCE,
};

pub fn scenarios() -> Vec<Scenario> {
    vec![
        // A second caller is waiting for the pool's only connection when that connection dies. The caller must get a
        // new connection.
        scenario("pool_of_one_with_a_caller_waiting", pool_of_one_with_a_caller_waiting, &[Lost])
            .free_within(AMPLE_TIME)
            .pool(&[Replaced]),
        // This pool does not test its connections, so it replaces a dead connection only if the crate marks it as
        // broken.
        scenario("pool_without_a_test_killed_during_the_work", untested_killed_during_the_work, &[Lost])
            .free_within(AMPLE_TIME)
            .pool(&[Replaced]),
        scenario("pool_without_a_test_killed_while_waiting", untested_killed_while_waiting, &[Broken])
            .free_within(AMPLE_TIME)
            .since("the holder's release")
            .pool(&[Replaced]),
        scenario("pool_without_a_test_killed_in_failing_work", untested_killed_in_failing_work, &[WorkFailed])
            .free_within(AMPLE_TIME)
            .pool(&[Replaced]),
        // This pool never closes the connection, so the crate itself must end the session to free the lock.
        scenario("pool_that_keeps_removed_connections", pool_that_keeps_removed_connections, &[Lost])
            .free_within(AMPLE_TIME)
            .pool(&[Replaced]),
    ]
}

fn pool_of_one_with_a_caller_waiting(fixture: &Fixture) {
    let pool = fixture.pool();
    let (mut conn, session_id) = fixture.checkout(&pool);
    thread::scope(|scope| {
        let next = scope.spawn(|| fixture.check_pool(&pool));
        fixture.section(&fixture.lock(), &mut conn, |_| {
            fixture.kill(session_id);
            fixture.until_gone(session_id);
            Result::Ok(())
        });
        fixture.measure_free_from_now();
        drop(conn);
        joined(next);
    });
}

fn pool_without_checkout_test(fixture: &Fixture) -> Connections {
    let manager = Manager::new(fixture.server.url());
    let pool = Pool::builder().max_size(1).connection_timeout(PATIENCE).test_on_check_out(false).build(manager);
    pool.expect("a pool")
}

fn untested_killed_during_the_work(fixture: &Fixture) {
    let pool = pool_without_checkout_test(fixture);
    let (mut conn, session_id) = fixture.checkout(&pool);
    fixture.section(&fixture.lock(), &mut conn, |_| {
        fixture.kill(session_id);
        fixture.until_gone(session_id);
        Result::Ok(())
    });
    fixture.check_lock_and_pool(conn, &pool);
}

fn untested_killed_while_waiting(fixture: &Fixture) {
    let (pool, rival) = (pool_without_checkout_test(fixture), fixture.rival());
    let (mut conn, _) = fixture.checkout(&pool);
    fixture.waiting_section(&mut conn, |session_id| fixture.kill(session_id));
    drop(conn);
    fixture.release_and_measure(rival);
    fixture.check_pool(&pool);
}

fn untested_killed_in_failing_work(fixture: &Fixture) {
    let pool = pool_without_checkout_test(fixture);
    let (mut conn, session_id) = fixture.checkout(&pool);
    fixture.section(&fixture.lock(), &mut conn, |conn| {
        fixture.kill(session_id);
        fixture.until_gone(session_id);
        sql_query("SELECT 1").execute(conn)?;
        Result::Ok(())
    });
    fixture.check_lock_and_pool(conn, &pool);
}

/// A customizer that keeps each connection open after the pool has removed it.
#[derive(Clone, Default)]
struct KeepRemoved(Arc<Mutex<Vec<DbConnection>>>);

impl CustomizeConnection<DbConnection, r2d2::Error> for KeepRemoved {
    fn on_release(&self, conn: DbConnection) {
        self.0.lock().unwrap().push(conn);
    }
}

impl std::fmt::Debug for KeepRemoved {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeepRemoved")
    }
}

fn pool_that_keeps_removed_connections(fixture: &Fixture) {
    let (removed, proxy) = (KeepRemoved::default(), InterruptingProxy::to(fixture.server.tcp_url()));
    let pool = Pool::builder().max_size(1).connection_customizer(Box::new(removed.clone()));
    let pool = pool.build(Manager::new(proxy.url())).expect("a pool");
    let (mut conn, session_id) = fixture.checkout(&pool);
    fixture.section(&fixture.lock(), &mut conn, |_| {
        // Make every attempt to release the lock fail.
        proxy.interrupt(u32::MAX, "RELEASE_LOCK(");
        Result::Ok(())
    });
    proxy.interrupt(0, "");
    fixture.check_lock_and_pool(conn, &pool);
    fixture.check(removed.0.lock().unwrap().len() == 1, "the connection was not kept");
    fixture.until_gone(session_id);
}
