//! A copy of the monitoring function in `docs/jobs.md`, for other tests to use.

use std::time::Duration;

use diesel_named_lock::job::{JobError, SingletonJob, server_time};
use testkit::backend::DbConnection as MysqlConnection;

pub fn alarms(conn: &mut MysqlConnection, job: &SingletonJob, limit: Duration) -> Result<Vec<String>, JobError> {
    let overdue = server_time(conn)? - limit;
    let alarm = match job.status(conn)? {
        None => Some("it never ran"),
        Some(status) if status.given_up => Some("its last period was given up"),
        Some(status) if status.last_success < Some(overdue) => Some("it has no recent success"),
        Some(_) => None,
    };
    let keys = job.given_up_keys(conn)?.into_iter().map(|key| format!("key {key} was given up"));
    Ok(keys.chain(alarm.map(String::from)).collect())
}

#[test]
fn the_monitor_function_matches_the_guide() {
    let function = include_str!("monitor.rs").split("\n\n").find(|part| part.starts_with("pub fn")).unwrap();
    assert!(include_str!("../../docs/jobs.md").contains(function));
}
