//! Helpers for opening an async connection by URL, and for dropping a future after a given number of polls.

use std::{
    future::poll_fn,
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    pin::pin,
    sync::RwLock,
    task::Poll,
    thread,
};

use diesel_async::{AsyncConnection, SimpleAsyncConnection, TransactionManager};
use url::Url;

use crate::backend::AsyncDbConnection;

pub async fn connect_to(url: &str) -> AsyncDbConnection {
    AsyncDbConnection::establish(&async_driver_url(url)).await.expect("an async connection")
}

/// Adapts a URL for mysql_async. Removes the URL's parameters, because they are meant for the C client libraries. Also
/// stops the driver from switching to the server's Unix socket, because that would bypass a proxy.
pub fn async_driver_url(url: &str) -> String {
    format!("{}?prefer_socket=false", url.split('?').next().expect("a part before it"))
}

/// Returns whether the connection is marked as broken. A pool makes the same check before it reuses a connection.
pub fn is_marked_broken(conn: &mut AsyncDbConnection) -> bool {
    <AsyncDbConnection as AsyncConnection>::TransactionManager::is_broken_transaction_manager(conn)
}

/// [`poll_at_most`] holds a read lock during each poll, so that [`forward_slowly`] can wait for the poll to end.
static POLL: RwLock<()> = RwLock::new(());

/// Polls `future` at most `times` times, once per wake-up. If it is still pending after that, drops it and returns
/// `None`.
pub async fn poll_at_most<F: Future>(times: u32, future: F) -> Option<F::Output> {
    let (mut future, mut left) = (pin!(future), times);
    poll_fn(|cx| {
        let polling = POLL.read();
        let poll = future.as_mut().poll(cx);
        drop(polling);
        match poll {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => {
                left -= 1;
                if left == 0 { Poll::Ready(None) } else { Poll::Pending }
            }
        }
    })
    .await
}

/// Connects through a proxy that forwards nothing while [`poll_at_most`] is polling a future. Each query therefore
/// returns `Pending` at least once. Without the proxy, the response could arrive within the same poll if the thread
/// were preempted right after sending the query.
pub async fn connect_for_polling(url: &str) -> AsyncDbConnection {
    let mut url = Url::parse(url).expect("a URL");
    let server = (url.host_str().expect("a host").to_owned(), url.port().expect("a port"));
    let proxy = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    url.set_port(Some(proxy.local_addr().expect("an address").port())).expect("a port");
    thread::spawn(move || {
        let client = proxy.accept().expect("the client").0;
        let server = TcpStream::connect((server.0.as_str(), server.1)).expect("the server");
        let (to_client, to_server) = (client.try_clone().expect("a socket"), server.try_clone().expect("a socket"));
        thread::spawn(move || forward_slowly(server, to_client));
        forward_slowly(client, to_server);
    });
    connect_to(url.as_str()).await
}

fn forward_slowly(mut from: TcpStream, mut to: TcpStream) {
    let _ = to.set_nodelay(true);
    let mut bytes = [0; 1 << 16];
    while let Ok(length @ 1..) = from.read(&mut bytes) {
        // Acquiring the write lock waits until no poll is in progress.
        drop(POLL.write());
        if to.write_all(&bytes[..length]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

/// Waits for the response to the statement with which a dropped section has tried to kill the session of `conn`, and
/// asserts that the session still executes statements.
pub async fn assert_kill_was_refused(conn: &mut AsyncDbConnection) {
    // The crate polls its statement once, and that poll may already read the refusal. If it does not, this statement
    // returns the refusal as its own error.
    let _ = conn.batch_execute("DO 0").await;
    conn.batch_execute("DO 0").await.expect("the session is still alive");
}
