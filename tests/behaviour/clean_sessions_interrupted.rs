//! Tests `CleanSessions` when `KILL QUERY` interrupts the statements that clean a session.

use diesel::{
    connection::SimpleConnection,
    r2d2::{Pool, PooledConnection},
};
use diesel_named_lock::pool::CleanSessions;
use log::Level;
use testkit::interrupting::InterruptingProxy;

use testkit::{common::*, logged::logged, round_trips::session_status};

type CleanConnection = PooledConnection<CleanSessions<Manager>>;

/// Calls `use_connection`, and then returns the connection to its pool. During that check-in, a proxy interrupts the
/// next `times` statements that contain `sql`.
///
/// Returns the logged warnings, whether the pool kept the connection, and the number of rollbacks during the check-in.
fn interrupted_at_check_in(
    times: u32,
    sql: &str,
    use_connection: fn(&mut CleanConnection),
) -> (Vec<String>, bool, i64) {
    let proxy = InterruptingProxy::to(server().tcp_url());
    let manager = CleanSessions::new(Manager::new(proxy.url()));
    let pool =
        Pool::builder().max_size(1).test_on_check_out(false).connection_timeout(AMPLE_TIME).build(manager).unwrap();
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    use_connection(&mut conn);
    let before = rollbacks(&mut conn);
    proxy.interrupt(times, sql);
    let entries = logged(|| drop(conn));
    assert_eq!(proxy.interrupted(), times, "`{sql}`");
    let mut conn = pool.get().unwrap();
    let warnings = entries.into_iter().filter(|entry| entry.level == Level::Warn).map(|entry| entry.text).collect();
    (warnings, id(&mut conn) == own_id, rollbacks(&mut conn) - before)
}

fn rollbacks(conn: &mut CleanConnection) -> i64 {
    session_status(conn, "Com_rollback")
}

/// The SQL fragments that select which statements to interrupt. The empty fragment matches every statement. The other
/// fragment matches the statement with which the crate detects an open transaction on MySQL.
const STATEMENTS: [&str; 2] = ["", "SET SESSION session_track_gtids"];

fn for_each_interruption(test: impl Fn(u32, &str)) {
    for sql in &STATEMENTS[..if is_mysql() { 2 } else { 1 }] {
        [1, 2, 4, 5, 9].into_iter().for_each(|times| test(times, sql));
    }
}

#[test]
fn an_interrupted_check_in_keeps_a_clean_session_without_a_rollback_or_warning() {
    for_each_interruption(|times, sql| {
        let seen = interrupted_at_check_in(times, sql, |_| ());
        assert_eq!(seen, (vec![], true, 0), "`{sql}` interrupted {times} times");
    });
}

#[test]
fn an_interrupted_check_in_still_cleans_up_after_raw_sql_and_logs_a_warning() {
    for_each_interruption(|times, sql| {
        let (warnings, kept, rollbacks) = interrupted_at_check_in(times, sql, |conn| {
            get_lock(conn, &unique_name("left"), 0);
            conn.batch_execute("BEGIN").unwrap();
        });
        let [warning] = warnings.as_slice() else { panic!("`{sql}` interrupted {times} times: {warnings:?}") };
        assert!(warning.ends_with("1 named lock(s), 1 transaction(s)"), "`{sql}` interrupted {times} times: {warning}");
        assert_eq!((kept, rollbacks), (true, 1), "`{sql}` interrupted {times} times");
    });
}
