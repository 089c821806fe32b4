//! Builds the message that `holder` and `break` print for a lock that is free.

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    LockName, SessionInfo,
    nonblocking::{
        job::{JobError, SingletonJob},
        operator,
        permits::{Permits, SharedLock},
    },
};

use crate::failure::Failure;

/// Returns a message which says that the lock `name` is free.
///
/// Permits, shared locks and jobs with `per_database` use derived names on the server, such as `mail:permit#2`, so
/// they can be held while `name` itself is free. The message also lists their holders.
pub async fn describe_free_lock(conn: &mut AsyncMysqlConnection, name: &LockName) -> Result<String, Failure> {
    let base_name =
        [":permit", ":shared"].iter().find_map(|kind| name.as_str().strip_suffix(kind)).unwrap_or(name.as_str());
    let permits = Permits::new(base_name, Permits::MAX_COUNT).map(|permits| permits.permit());
    let shared = SharedLock::new(base_name).map(|lock| lock.shared());
    let mut text = format!("`{name}` is free");
    for (what, lock) in
        [(format!("permits of `{base_name}` are"), permits), (format!("the shared lock `{base_name}` is"), shared)]
    {
        // The name may be too long for permits or for a shared lock, which both append a suffix.
        let Ok(lock) = lock else { continue };
        let holders = operator::holders(conn, &lock).await.map_err(Failure::unavailable)?;
        if !holders.is_empty() {
            let holders: Vec<_> = holders.iter().map(SessionInfo::to_string).collect();
            text += &format!("; {what} held by {}", holders.join(", "));
        }
    }
    let job_lock = match SingletonJob::new(name)?.per_database().lock_name_on(conn).await {
        // Here, this error means that no database is selected. The ledger is not read.
        Err(JobError::NoLedger { .. }) => return Ok(text),
        job_lock => job_lock.map_err(Failure::unavailable)?,
    };
    if let Some(holder) = operator::holder(conn, &job_lock).await.map_err(Failure::unavailable)? {
        text += &format!("; the job's lock in this database, `{job_lock}`, is held by {holder}");
    }
    Ok(text)
}
