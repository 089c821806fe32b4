//! A proxy for one connection, which it cuts at a chosen request or response.

use std::{
    io::{Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use url::Url;

pub struct CuttingProxy {
    pub url: String,
    countdown: Arc<Mutex<Countdown>>,
}

/// Counts the changes of the data's direction. The number of reads would differ between runs, because the kernel may
/// join or split packets.
struct Countdown {
    left: i64,
    was_request: bool,
}

impl CuttingProxy {
    pub fn to(tcp_url: &str) -> Self {
        let mut url = Url::parse(tcp_url).unwrap();
        let server = (url.host_str().unwrap().to_owned(), url.port().unwrap());
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        url.set_port(Some(listener.local_addr().unwrap().port())).unwrap();
        let countdown = Arc::new(Mutex::new(Countdown { left: i64::MAX, was_request: false }));
        let shared = Arc::clone(&countdown);
        thread::spawn(move || {
            let (client, server) = (listener.accept().unwrap().0, TcpStream::connect(server).unwrap());
            thread::scope(|scope| {
                scope.spawn(|| forward(&client, &server, true, &shared));
                forward(&server, &client, false, &shared);
            });
        });
        Self { url: url.into(), countdown }
    }

    /// Lets this many requests and responses through, and closes the connection instead of delivering the next one.
    pub fn cut_after(&self, packets: i64) {
        *self.countdown.lock().unwrap() = Countdown { left: packets, was_request: false };
    }

    pub fn has_cut(&self) -> bool {
        self.countdown.lock().unwrap().left < 0
    }
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, is_request: bool, countdown: &Mutex<Countdown>) {
    to.set_nodelay(true).unwrap();
    let may_pass = || {
        let mut countdown = countdown.lock().unwrap();
        countdown.left -= i64::from(countdown.was_request != is_request);
        countdown.was_request = is_request;
        countdown.left >= 0
    };
    let mut bytes = [0; 1 << 16];
    while let Ok(length @ 1..) = from.read(&mut bytes) {
        if !may_pass() || to.write_all(&bytes[..length]).is_err() {
            break;
        }
    }
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
