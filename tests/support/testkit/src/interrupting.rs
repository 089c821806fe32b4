//! A proxy that lets commands fail as if `KILL QUERY` had interrupted them: as many as a test says, of those whose SQL
//! contains a text. It can also withhold such a command.

use std::{
    collections::HashMap,
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    thread,
    time::Duration,
};

use url::Url;

use crate::world::wait_until;

const QUERY: u8 = 0x03;
const PREPARE: u8 = 0x16;
const EXECUTE: u8 = 0x17;
/// Of a response.
const ERROR: u8 = 0xFF;

/// What a client may agree with the server upon.
const QUERY_ATTRIBUTES: u32 = 1 << 27;

/// In place of the command, or after it, so that the server's own diagnostics are those of a statement that was
/// interrupted.
const INTERRUPTED: &str =
    "SIGNAL SQLSTATE '70100' SET MYSQL_ERRNO = 1317, MESSAGE_TEXT = 'Query execution was interrupted'";

/// How often the crate tries a statement before it gives up.
pub const ATTEMPTS: u32 = 20;

/// A proxy in front of a server, over TCP, that interrupts commands as `KILL QUERY` would.
pub struct InterruptingProxy {
    url: String,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// Only commands whose SQL contains this.
    sql: Mutex<String>,
    effect: Mutex<Effect>,
    remaining: Mutex<u32>,
    interrupted: AtomicU32,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Effect {
    #[default]
    Fails,
    FailsAfterwards,
    FindsNoRow,
    IsWithheld,
}

impl InterruptingProxy {
    /// A proxy in front of the server of this URL. It interrupts nothing yet.
    ///
    /// # Panics
    ///
    /// Panics if the URL has no host and port.
    #[must_use]
    pub fn to(tcp_url: &str) -> Self {
        let mut url = Url::parse(tcp_url).expect("a URL");
        let server = (url.host_str().expect("a host").to_owned(), url.port().expect("a port"));
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
        url.set_port(Some(listener.local_addr().expect("an address").port())).expect("a port");
        // Of an encrypted connection, nothing could be interrupted; libmysqlclient encrypts if the server can.
        url.query_pairs_mut().append_pair("ssl_mode", "disabled");
        let shared = Arc::new(Shared::default());
        let accepting = Arc::clone(&shared);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if let Ok(server) = TcpStream::connect((server.0.as_str(), server.1)) {
                    let _ = (client.set_nodelay(true), server.set_nodelay(true));
                    accepting.forward(client, server);
                }
            }
        });
        Self { url: url.into(), shared }
    }

    /// The URL of the server by way of the proxy.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Interrupts the next `times` commands whose SQL contains `sql`; of an empty text, whatever is sent next.
    pub fn interrupt(&self, times: u32, sql: &str) {
        self.start(times, sql, Effect::Fails);
    }

    /// Interrupts the next command whose SQL contains `sql` after it has taken effect, and before its response.
    pub fn interrupt_after(&self, sql: &str) {
        self.start(1, sql, Effect::FailsAfterwards);
    }

    /// Lets the next `times` writes whose SQL contains `sql` change no row and report no error, as MariaDB 11.8 may.
    pub fn interrupt_silently(&self, times: u32, sql: &str) {
        self.start(times, sql, Effect::FindsNoRow);
    }

    /// Withholds the next command whose SQL contains `sql` until [`resume`](Self::resume), and waits for it to come.
    pub fn withhold(&self, sql: &str) {
        self.start(1, sql, Effect::IsWithheld);
        wait_until("a command to be withheld", || self.interrupted() > 0);
    }

    /// Lets the withheld command reach the server.
    pub fn resume(&self) {
        self.interrupt(0, "");
    }

    /// Interrupts no more commands, and keeps the count.
    pub(crate) fn stop(&self) {
        *lock(&self.shared.remaining) = 0;
    }

    fn start(&self, times: u32, sql: &str, effect: Effect) {
        // It is held throughout, so that no command meets a mix of old and new settings.
        let mut remaining = lock(&self.shared.remaining);
        sql.clone_into(&mut lock(&self.shared.sql));
        *lock(&self.shared.effect) = effect;
        self.shared.interrupted.store(0, Ordering::SeqCst);
        *remaining = times;
    }

    /// How many of them were interrupted.
    #[must_use]
    pub fn interrupted(&self) -> u32 {
        self.shared.interrupted.load(Ordering::SeqCst)
    }
}

impl Shared {
    fn forward(self: &Arc<Self>, client: TcpStream, server: TcpStream) {
        let (statements, shared) = (Arc::new(Statements::default()), Arc::clone(self));
        let (from_server, to_client) = (server.try_clone().expect("a socket"), client.try_clone().expect("a socket"));
        let for_responses = Arc::clone(&statements);
        thread::spawn(move || {
            let Ok(capabilities) = forward_greeting(&mut &server, &mut &client) else { return };
            thread::spawn(move || pump_responses(from_server, to_client, &for_responses));
            let _ = shared.pump_commands(client, server, capabilities, &statements);
        });
    }

    fn pump_commands(
        &self,
        mut client: TcpStream,
        mut server: TcpStream,
        capabilities: u32,
        statements: &Statements,
    ) -> io::Result<()> {
        // What libmysqlclient puts before the SQL, if the server can take it: no attributes (MySQL manual, "Query
        // Attributes").
        let mut attributes: &[u8] = &[];
        loop {
            let packet = read_packet(&mut client)?;
            let (sequence, payload) = (packet[3], &packet[4..]);
            if sequence == 1 && payload.len() > 4 && read_u32(payload) & QUERY_ATTRIBUTES & capabilities != 0 {
                attributes = &[0, 1];
            }
            // A command begins at sequence 0; before that, the handshake.
            let sql = match payload.first() {
                Some(&(QUERY | PREPARE)) if sequence == 0 => Some(String::from_utf8_lossy(&payload[1..]).into_owned()),
                Some(&EXECUTE) if sequence == 0 => lock(&statements.prepared).get(&read_u32(&payload[1..])).cloned(),
                _ => None,
            };
            let is_prepare = payload.first() == Some(&PREPARE) && sequence == 0;
            if let Some(effect) = sql.as_ref().and_then(|sql| self.effect_on(sql, is_prepare)) {
                if effect == Effect::IsWithheld {
                    while *lock(&self.effect) == effect {
                        thread::sleep(Duration::from_millis(10));
                    }
                    server.write_all(&packet)?;
                    continue;
                }
                if effect == Effect::FailsAfterwards {
                    statements.discards_responses.store(true, Ordering::SeqCst);
                    server.write_all(&packet)?;
                }
                let replacement = if effect == Effect::FindsNoRow { "DO 0" } else { INTERRUPTED };
                let length = u8::try_from(1 + attributes.len() + replacement.len()).expect("a short packet");
                server.write_all(&[&[length, 0, 0, 0, QUERY], attributes, replacement.as_bytes()].concat())?;
                continue;
            }
            if is_prepare {
                *lock(&statements.preparing) = sql;
            }
            server.write_all(&packet)?;
        }
    }

    fn effect_on(&self, sql: &str, is_prepare: bool) -> Option<Effect> {
        let mut remaining = lock(&self.remaining);
        let interrupts = (!is_prepare || *lock(&self.effect) == Effect::Fails)
            && sql.contains(lock(&self.sql).as_str())
            && *remaining > 0;
        if interrupts {
            *remaining -= 1;
            self.interrupted.fetch_add(1, Ordering::SeqCst);
        }
        interrupts.then(|| *lock(&self.effect))
    }
}

/// Those of one connection.
#[derive(Default)]
struct Statements {
    /// The SQL of what is being prepared, and of what has been.
    preparing: Mutex<Option<String>>,
    prepared: Mutex<HashMap<u32, String>>,
    /// The response to the command that was interrupted after it took effect, up to that to the interruption.
    discards_responses: AtomicBool,
}

fn pump_responses(mut server: TcpStream, mut client: TcpStream, statements: &Statements) {
    while let Ok(packet) = read_packet(&mut server) {
        if statements.discards_responses.load(Ordering::SeqCst) {
            if packet.get(4) != Some(&ERROR) {
                continue;
            }
            statements.discards_responses.store(false, Ordering::SeqCst);
        }
        if let (Some(sql), Some(0)) = (lock(&statements.preparing).take(), packet.get(4)) {
            lock(&statements.prepared).insert(read_u32(&packet[5..]), sql);
        }
        if client.write_all(&packet).is_err() {
            break;
        }
    }
    let _ = client.shutdown(std::net::Shutdown::Both);
}

/// Forwards the server's greeting, and returns what it is capable of (MySQL source documentation,
/// "Protocol::HandshakeV10").
fn forward_greeting(server: &mut impl Read, client: &mut impl Write) -> io::Result<u32> {
    let packet = read_packet(server)?;
    client.write_all(&packet)?;
    // Behind the version's NUL: id, data, filler, the lower half; character set, status, the upper half.
    let version = packet.iter().skip(5).position(|byte| *byte == 0).unwrap_or(0);
    let at = |offset: usize| packet.get(5 + version + 1 + offset).copied().unwrap_or(0);
    Ok(u32::from_le_bytes([at(13), at(14), at(18), at(19)]))
}

/// With its head.
pub(crate) fn read_packet(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut packet = vec![0; 4];
    stream.read_exact(&mut packet)?;
    let length = u32::from_le_bytes([packet[0], packet[1], packet[2], 0]) as usize;
    packet.resize(4 + length, 0);
    stream.read_exact(&mut packet[4..])?;
    Ok(packet)
}

fn read_u32(bytes: &[u8]) -> u32 {
    u32::from_le_bytes(bytes[..4].try_into().expect("four bytes"))
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
