//! A proxy for MariaDB logins with the ed25519 or PARSEC plugin. It controls whether the server's random challenge ends
//! in a zero byte.
//!
//! mysql_async drops a final zero byte from the challenge, so one login in 256 fails. The proxy lets a test avoid or
//! provoke that failure.

use std::{
    io::{self, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    thread,
};

use test_server::Server;

use crate::{interrupting::read_packet, proxy::address};

/// A proxy that controls the server's login challenges. By default, no forwarded challenge ends in a zero byte. A test
/// can change that with [`end_in_zero`](Self::end_in_zero).
pub struct ChallengeRelay {
    url: String,
    logins: Arc<Logins>,
}

#[derive(Default)]
struct Logins {
    count: AtomicU32,
    /// Challenges end in a zero byte until `count` reaches this value.
    zero_until: AtomicU32,
}

/// How the proxy gets a challenge that ends in a zero byte.
#[derive(Clone, Copy, PartialEq)]
enum Zeros {
    Forged,
    Genuine,
}

impl ChallengeRelay {
    /// Starts a proxy that makes a zero challenge by overwriting the challenge's last byte. The driver drops that byte,
    /// so the login fails just as it would with a genuine zero challenge.
    pub fn to(server: &Server) -> Self {
        Self::start(server, Zeros::Forged)
    }

    /// Starts a proxy that reconnects until the server itself sends a zero challenge. That takes 256 connections on
    /// average, so on a busy machine it can exceed a client's time limit for a login.
    pub fn with_genuine_zeros(server: &Server) -> Self {
        Self::start(server, Zeros::Genuine)
    }

    fn start(server: &Server, zeros: Zeros) -> Self {
        let (listener, upstream) = (TcpListener::bind(("127.0.0.1", 0)).expect("a free port"), address(server));
        let own = listener.local_addr().expect("an address");
        let url = server.tcp_url().replace(&upstream.to_string(), &own.to_string());
        let logins = Arc::new(Logins::default());
        let relay = Self { url, logins: logins.clone() };
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let zero = (logins.zero_until.load(SeqCst) > logins.count.fetch_add(1, SeqCst)).then_some(zeros);
                thread::spawn(move || {
                    let Ok(server) = connect_until_challenge_matches(&client, upstream, zero) else { return };
                    thread::scope(|scope| {
                        scope.spawn(|| pump(&server, &client));
                        pump(&client, &server);
                    });
                });
            }
        });
        relay
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns how many logins have begun.
    pub fn logins(&self) -> u32 {
        self.logins.count.load(SeqCst)
    }

    /// Makes the next `times` challenges end in a zero byte.
    pub fn end_in_zero(&self, times: u32) {
        self.logins.zero_until.store(self.logins() + times, SeqCst);
    }
}

/// Opens connections to the server, and replays the client's first packet on each, until the server sends a suitable
/// challenge. If `zero` is `None`, the challenge must not end in a zero byte. Returns the last connection.
fn connect_until_challenge_matches(
    mut client: &TcpStream,
    upstream: SocketAddr,
    zero: Option<Zeros>,
) -> io::Result<TcpStream> {
    let mut server = TcpStream::connect(upstream)?;
    client.write_all(&read_packet(&mut server)?)?;
    let first = read_packet(&mut client)?;
    loop {
        server.write_all(&first)?;
        let mut response = read_packet(&mut server)?;
        let is_challenge = response[4] == 0xfe;
        if is_challenge && zero == Some(Zeros::Forged) {
            *response.last_mut().expect("a challenge") = 0;
        }
        if !is_challenge || response.ends_with(&[0]) == zero.is_some() {
            return client.write_all(&response).map(|()| server);
        }
        // Wait for the server to close this connection. Otherwise the discarded connections could pile up and reach the
        // server's connection limit.
        server.shutdown(Shutdown::Write)?;
        io::copy(&mut server, &mut io::sink())?;
        server = TcpStream::connect(upstream)?;
        read_packet(&mut server)?;
    }
}

/// Copies everything from `from` to `to`, and then closes `to`.
fn pump(mut from: &TcpStream, mut to: &TcpStream) {
    let _ = (to.set_nodelay(true), io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both));
}
