//! A TCP proxy that simulates network faults. It can partition, close or reset connections, lose their packets, and
//! send new connections to another server.

use std::{
    io::{ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    ptr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use socket2::SockRef;
use test_server::Server;

use crate::common::wait_until;

/// How often a forwarding thread checks whether its connection's [`Mode`] has changed.
const POLL: Duration = Duration::from_millis(2);

pub struct Proxy {
    url: String,
    shared: Arc<Shared>,
}

struct Shared {
    upstream: Mutex<SocketAddr>,
    links: Mutex<Vec<Arc<Link>>>,
    is_dropped: AtomicBool,
    latency: Duration,
    breakpoint: Mutex<Option<Breakpoint>>,
}

/// The request at which a connection is partitioned: the first one that contains `text`, after `skip` such requests.
#[derive(Clone, Copy)]
struct Breakpoint {
    text: &'static str,
    skip: u32,
}

/// One connection through the proxy. Its sockets are closed when both of its forwarding threads have ended.
struct Link {
    client: TcpStream,
    server: TcpStream,
    mode: Mutex<Mode>,
    /// Whether a request or a response has been held back during the current partition.
    has_withheld: AtomicBool,
    latency: Duration,
    breakpoint: Mutex<Option<Breakpoint>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Forward,
    Silent,
    Ended,
}

impl Proxy {
    pub fn to(server: &Server) -> Self {
        Self::with_latency(server, Duration::ZERO)
    }

    /// Starts a proxy that delays each request and each response by `latency`.
    pub fn with_latency(server: &Server, latency: Duration) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
        let port = listener.local_addr().expect("an address").port();
        let upstream = Mutex::new(address(server));
        let (links, breakpoint) = Default::default();
        let shared = Arc::new(Shared { upstream, links, is_dropped: false.into(), latency, breakpoint });
        let url = server.tcp_url().replace(&address(server).to_string(), &format!("127.0.0.1:{port}"));
        let accepting = Arc::clone(&shared);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if accepting.is_dropped.load(Ordering::Relaxed) {
                    return;
                }
                accepting.connect(client);
            }
        });
        Self { url, shared }
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns how many connections the proxy has forwarded since it last closed or reset them all.
    pub fn connections(&self) -> usize {
        lock(&self.shared.links).len()
    }

    /// Sends new connections to `server`. Existing connections are not affected.
    pub fn redirect_to(&self, server: &Server) {
        *lock(&self.shared.upstream) = address(server);
    }

    /// Stops forwarding on all existing connections, without closing them. New connections still work.
    pub fn partition(&self) {
        self.each(|link| {
            // Reset the flag, so that `until_withheld` doesn't return because of an earlier partition.
            link.has_withheld.store(false, Ordering::Relaxed);
            link.set(Mode::Silent);
        });
    }

    /// Partitions each new connection just before the server would receive a request that contains `text`. The first
    /// `skip` such requests get through. The connection must not be encrypted.
    pub fn partition_at(&self, text: &'static str, skip: u32) {
        *lock(&self.shared.breakpoint) = Some(Breakpoint { text, skip });
    }

    /// Drops every packet that clients send on existing connections, for the duration `outage`. Unlike in a
    /// [partition](Self::partition), the kernel acknowledges nothing, so data arrives only when TCP resends it.
    #[cfg(target_os = "linux")]
    pub fn lose_packets_for(&self, outage: Duration) {
        // This filter is the single BPF instruction `ret #0`, which accepts no packet.
        let drop_all = [socket2::SockFilter::new(0x06, 0, 0, 0)];
        self.each(|link| SockRef::from(&link.client).attach_filter(&drop_all).expect("SO_ATTACH_FILTER"));
        thread::sleep(outage);
        self.each(|link| SockRef::from(&link.client).detach_filter().expect("SO_DETACH_FILTER"));
    }

    /// Ends a partition, and delivers the data that was held back.
    pub fn resume(&self) {
        self.each(|link| link.set(Mode::Forward));
    }

    /// Waits until the partition has held back some data. That is either a request, or the response to a request that
    /// was already in flight.
    pub fn until_withheld(&self) {
        wait_until("something to be withheld", || self.has_withheld());
    }

    pub fn has_withheld(&self) -> bool {
        lock(&self.shared.links).iter().any(|link| link.has_withheld.load(Ordering::Relaxed))
    }

    /// Closes all connections. Both the client and the server see an orderly close.
    pub fn close(&self) {
        self.end(Link::shut_down);
    }

    /// Aborts all connections. Both the client and the server see a TCP reset.
    pub fn reset(&self) {
        self.end(|link| {
            for end in [&link.client, &link.server] {
                SockRef::from(end).set_linger(Some(Duration::ZERO)).expect("SO_LINGER");
            }
        });
    }

    /// Closes all connections on the client's side only. The server is not notified, as if the client's host had lost
    /// power.
    pub fn close_the_clients_end_only(&self) {
        self.each(|link| {
            link.set(Mode::Silent);
            let _ = link.client.shutdown(Shutdown::Both);
        });
    }

    fn end(&self, how: impl Fn(&Link)) {
        self.each(|link| {
            how(link);
            link.set(Mode::Ended);
        });
        // The sockets close once the forwarding threads have also dropped their references.
        lock(&self.shared.links).clear();
    }

    fn each(&self, what: impl Fn(&Link)) {
        lock(&self.shared.links).iter().for_each(|link| what(link));
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.is_dropped.store(true, Ordering::Relaxed);
        self.close();
        // Connect once, so that the accepting thread wakes up and exits.
        let port = self.url.rsplit([':', '/']).nth(1).and_then(|port| port.parse().ok()).unwrap_or(0);
        let _ = TcpStream::connect(("127.0.0.1", port));
    }
}

impl Shared {
    fn connect(&self, client: TcpStream) {
        let upstream = *lock(&self.upstream);
        // If the server is unreachable, returning drops `client`, which closes its connection.
        let Ok(server) = TcpStream::connect(upstream) else { return };
        for end in [&client, &server] {
            end.set_nodelay(true).expect("TCP_NODELAY");
            end.set_read_timeout(Some(POLL)).expect("SO_RCVTIMEO");
        }
        let (mode, has_withheld) = (Mutex::new(Mode::Forward), AtomicBool::new(false));
        let breakpoint = Mutex::new(*lock(&self.breakpoint));
        let link = Arc::new(Link { client, server, mode, has_withheld, latency: self.latency, breakpoint });
        lock(&self.links).push(Arc::clone(&link));
        let back = Arc::clone(&link);
        thread::spawn(move || link.pump(&link.client, &link.server));
        thread::spawn(move || back.pump(&back.server, &back.client));
    }
}

impl Link {
    fn set(&self, mode: Mode) {
        *lock(&self.mode) = mode;
    }

    fn shut_down(&self) {
        for end in [&self.client, &self.server] {
            let _ = end.shutdown(Shutdown::Both);
        }
    }

    fn check_breakpoint(&self, request: &[u8]) {
        let mut breakpoint = lock(&self.breakpoint);
        let Some(Breakpoint { text, skip }) = *breakpoint else { return };
        if String::from_utf8_lossy(request).contains(text) {
            *breakpoint = skip.checked_sub(1).map(|skip| Breakpoint { text, skip });
            if skip == 0 {
                self.set(Mode::Silent);
            }
        }
    }

    /// Forwards data in one direction, according to the current [`Mode`], until the connection ends.
    fn pump(&self, mut from: &TcpStream, mut to: &TcpStream) {
        let mut buffer = [0; 16 * 1024];
        // The number of bytes that have been read but not yet written. `Some(0)` means that the stream has ended.
        let mut read = None;
        loop {
            if read.is_none() {
                read = match from.read(&mut buffer) {
                    Ok(size) => Some(size),
                    Err(error) if is_timeout(error.kind()) => None,
                    Err(_) => Some(0),
                };
                if let Some(size) = read {
                    thread::sleep(self.latency);
                    if ptr::eq(from, &self.client) {
                        self.check_breakpoint(&buffer[..size]);
                    }
                }
            }
            // Hold the mutex during the write, so that no data gets through after a partition has begun.
            let mut mode = lock(&self.mode);
            match (*mode, read) {
                (Mode::Ended, _) => return,
                (_, None) => {}
                (Mode::Silent, Some(_)) => {
                    self.has_withheld.store(true, Ordering::Relaxed);
                    drop(mode);
                    thread::sleep(POLL);
                }
                (Mode::Forward, Some(size)) => {
                    if size == 0 || to.write_all(&buffer[..size]).is_err() {
                        self.shut_down();
                        *mode = Mode::Ended;
                        return;
                    }
                    read = None;
                }
            }
        }
    }
}

fn is_timeout(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}

pub(crate) fn address(server: &Server) -> SocketAddr {
    let authority = server.tcp_url().split(['@', '/']).nth(3);
    authority.and_then(|authority| authority.parse().ok()).expect("an IP address and a port in the server's URL")
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
