//! A TCP proxy that simulates network latency between a client and its server.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use test_server::Server;

const ROUND_TRIP: Duration = Duration::from_millis(1);

/// How much longer than requested a sleep takes: the kernel's timer slack (`PR_SET_TIMERSLACK` in `prctl(2)`), plus the
/// time until the thread runs again.
const WAKE_UP_DELAY: Duration = Duration::from_micros(60);

/// Starts a proxy in front of `server`, and returns the URL that connects through it. The proxy runs until this process
/// exits.
pub fn start_proxy(server: &Server) -> String {
    let upstream = server.tcp_url().split(['@', '/']).nth(3).expect("an address in the server's URL");
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    let url = server.tcp_url().replace(upstream, &listener.local_addr().expect("an address").to_string());
    let upstream: SocketAddr = upstream.parse().expect("an IP address and a port");
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(upstream).expect("the server");
            for end in [&client, &server] {
                end.set_nodelay(true).expect("TCP_NODELAY");
            }
            let clone = |stream: &TcpStream| stream.try_clone().expect("a second handle");
            for (from, to) in [(clone(&client), clone(&server)), (server, client)] {
                thread::spawn(move || forward(from, to, ROUND_TRIP / 2 - WAKE_UP_DELAY));
            }
        }
    });
    url
}

/// Copies data from `from` to `to`, and delays each chunk. A plain sleep is enough, because a client and its server
/// take turns, so no other message arrives in the meantime.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let mut buffer = [0; 16 * 1024];
    while let Ok(size @ 1..) = from.read(&mut buffer) {
        thread::sleep(delay);
        if to.write_all(&buffer[..size]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(std::net::Shutdown::Both);
}
