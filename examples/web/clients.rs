//! The clients of the service. In every third request, a client disconnects unless the response comes quickly.

use std::{error::Error, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinSet,
    time::timeout,
};

const CLIENTS: u32 = 20;
const REQUESTS_EACH: u32 = 15;

/// The number of requests with each outcome, as the clients saw it.
#[derive(Debug, Default, Clone, Copy)]
pub struct Told {
    pub sold: usize,
    pub hung_up: usize,
    pub failed: usize,
}

enum Response {
    Sold,
    HungUp,
    Failed(String),
}

/// Sends all requests. The clients are spread evenly over `ports`.
pub async fn send(ports: &[u16]) -> Result<Told, Box<dyn Error>> {
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let port = ports[client as usize % ports.len()];
        clients.spawn(async move {
            let mut responses = Vec::new();
            for request in 0..REQUESTS_EACH {
                // Disconnect after a random time, between zero and roughly the time that a response takes.
                let patience = (request % 3 == 2).then(|| Duration::from_micros(fastrand::u64(..100_000)));
                responses.push(ask(port, patience).await);
            }
            responses
        });
    }
    let mut told = Told::default();
    for response in clients.join_all().await.into_iter().flatten() {
        match response? {
            Response::Sold => told.sold += 1,
            Response::HungUp => told.hung_up += 1,
            Response::Failed(text) => {
                told.failed += 1;
                eprintln!("{text}");
            }
        }
    }
    Ok(told)
}

async fn ask(port: u16, patience: Option<Duration>) -> std::io::Result<Response> {
    let response = async {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream
            .write_all(b"POST /sell HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            .await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        Ok(if text.starts_with("HTTP/1.1 200") { Response::Sold } else { Response::Failed(text) })
    };
    match patience {
        None => response.await,
        // Dropping the future closes the connection.
        Some(patience) => timeout(patience, response).await.unwrap_or(Ok(Response::HungUp)),
    }
}
