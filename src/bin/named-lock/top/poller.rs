//! Polls the server's locks.

use std::time::Duration;

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{nonblocking::operator::named_locks, operator::GroupedLocks};
use tokio::{
    sync::mpsc::{self, Receiver},
    time::sleep,
};

use crate::{
    failure::Failure,
    server::{Address, ConnectError},
};

const REFRESH: Duration = Duration::from_secs(1);

/// The locks, or why they can't be seen at the moment.
pub type PollResult = Result<GroupedLocks, String>;

pub async fn poll(mut conn: AsyncMysqlConnection) -> Result<(GroupedLocks, AsyncMysqlConnection), Failure> {
    let listing = named_locks(&mut conn).await.map_err(Failure::unavailable)?;
    Ok((listing.grouped(), conn))
}

/// Polls in a task, so that the keyboard works during a query. After a failure, it reconnects.
pub fn spawn(address: Address) -> Receiver<PollResult> {
    let (sender, results) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut open_conn = None;
        loop {
            let polled = async {
                let conn = match open_conn.take() {
                    Some(conn) => conn,
                    None => address.connect_unless_denied().await.map_err(explain)?,
                };
                poll(conn).await
            };
            let result = match polled.await {
                Ok((listing, conn)) => {
                    open_conn = Some(conn);
                    Ok(listing)
                }
                Err(failure) => Err(failure.text),
            };
            if sender.send(result).await.is_err() {
                return;
            }
            sleep(REFRESH).await;
        }
    });
    results
}

/// The advice comes first, because the screen cuts the line.
fn explain(error: ConnectError) -> Failure {
    let advice = if error.is_denied { "restart with a valid password; " } else { "" };
    Failure::unavailable(format!("{advice}{}", error.text))
}
