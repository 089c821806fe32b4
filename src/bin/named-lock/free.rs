//! Builds the message that `holder` and `break` print for a lock that is free.

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    LockName, SessionInfo,
    nonblocking::{
        operator,
        permits::{Permits, SharedLock},
    },
};

use crate::failure::Failure;

/// Returns a message which says that the lock `name` is free.
///
/// Permits and shared locks use derived names on the server, such as `mail:permit#2`, so they can be held while `name`
/// itself is free. The message also lists the holders of those permits and shared locks.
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
    Ok(text)
}
