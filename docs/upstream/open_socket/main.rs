//! Shows whether a session keeps its lock after one of its futures was dropped and its next command has failed.

use std::{env, error::Error, time::Duration};

use mysql_async::{Conn, prelude::Queryable};
use tokio::time::{sleep, timeout};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = env::var("DATABASE_URL")?;
    let (mut conn, mut observer) = (Conn::from_url(&url).await?, Conn::from_url(&url).await?);
    let statement = conn.prep("DO ?").await?;
    conn.query_drop("DO GET_LOCK('open_socket', 0)").await?;
    timeout(Duration::from_millis(100), conn.query_drop("DO SLEEP(1)")).await.expect_err("the query is dropped");

    // The parameter is missing on purpose. In 0.37.1, that error closes the socket.
    let error = conn.exec_drop(&statement, ()).await.expect_err("the command fails");
    println!("the next command: {error}");
    println!("2 s later, the lock is {}", lock_state_later(&mut observer).await?);
    drop(conn);
    println!("2 s after `Conn` was dropped, the lock is {}", lock_state_later(&mut observer).await?);
    Ok(observer.disconnect().await?)
}

async fn lock_state_later(observer: &mut Conn) -> mysql_async::Result<&'static str> {
    sleep(Duration::from_secs(2)).await;
    let is_free = observer.query_first("SELECT IS_FREE_LOCK('open_socket')").await?;
    Ok(if is_free == Some(true) { "free" } else { "held" })
}
