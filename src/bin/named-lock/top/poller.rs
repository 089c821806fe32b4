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
pub type View = Result<GroupedLocks, String>;

pub async fn poll(mut conn: AsyncMysqlConnection) -> Result<(GroupedLocks, AsyncMysqlConnection), Failure> {
    let seen = named_locks(&mut conn).await.map_err(Failure::unavailable)?;
    Ok((seen.grouped(), conn))
}

/// Polls in a task, so that the keyboard works during a query. After a failure, it reconnects.
pub fn watch(address: Address) -> Receiver<View> {
    let (sender, views) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut kept = None;
        loop {
            let polled = async {
                let conn = match kept.take() {
                    Some(conn) => conn,
                    None => address.connect_unless_denied().await.map_err(explain)?,
                };
                poll(conn).await
            };
            let view = match polled.await {
                Ok((seen, conn)) => {
                    kept = Some(conn);
                    Ok(seen)
                }
                Err(failure) => Err(failure.text),
            };
            if sender.send(view).await.is_err() {
                return;
            }
            sleep(REFRESH).await;
        }
    });
    views
}

/// The advice comes first, because the screen cuts the line.
fn explain(error: ConnectError) -> Failure {
    let advice = if error.is_denied { "restart with a valid password; " } else { "" };
    Failure::unavailable(format!("{advice}{}", error.text))
}
