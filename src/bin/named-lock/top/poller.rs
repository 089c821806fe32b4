//! Polls the server's locks.

use std::time::Duration;

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::operator::GroupedLocks;
use tokio::{
    sync::mpsc::{self, Receiver},
    time::sleep,
};

use crate::{
    failure::Failure,
    list::read_locks,
    server::{Address, Cause, ConnectError},
};

const REFRESH: Duration = Duration::from_secs(1);

/// The server's locks, or the error message if the poll failed.
pub type PollResult = Result<GroupedLocks, String>;

pub async fn poll(mut conn: AsyncMysqlConnection) -> Result<(GroupedLocks, AsyncMysqlConnection), Failure> {
    Ok((read_locks(&mut conn).await?, conn))
}

/// Spawns a task that polls the server periodically, and returns the receiver for its results. The separate task keeps
/// the keyboard responsive during a query. After a failed poll, the task reconnects.
pub fn spawn(address: Address) -> Receiver<PollResult> {
    let (sender, results) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut open_conn = None;
        loop {
            let polled = async {
                let conn = match open_conn.take() {
                    Some(conn) => conn,
                    None => address.connect_periodically().await.map_err(explain)?,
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

/// Converts a connection error, and adds advice if that error ends the logins. The advice goes before the error,
/// because the screen truncates long lines.
fn explain(error: ConnectError) -> Failure {
    let advice = match error.cause {
        Cause::Denied => "restart with a valid password; ",
        Cause::Handshake => "restart to see why the handshake failed; ",
        _ => "",
    };
    Failure::unavailable(format!("{advice}{}", error.text))
}
