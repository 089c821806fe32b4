//! A proxy that makes commands fail as if `KILL QUERY` had interrupted them. A test chooses the commands by a substring
//! of their SQL, and sets how many of them fail. The proxy can also delay a command, and it records all statements.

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

use crate::common::wait_until;

// The first byte of a command packet in the MySQL protocol.
const QUERY: u8 = 0x03;
const PREPARE: u8 = 0x16;
const EXECUTE: u8 = 0x17;
/// The first byte of an error response.
const ERROR: u8 = 0xFF;

/// The capability flag `CLIENT_QUERY_ATTRIBUTES`, which client and server negotiate in the handshake.
const QUERY_ATTRIBUTES: u32 = 1 << 27;

/// The statement that the proxy sends in place of a command, or right after a command. It makes the server itself raise
/// the error, so the session's diagnostics look like those of an interrupted statement.
const INTERRUPTED: &str =
    "SIGNAL SQLSTATE '70100' SET MYSQL_ERRNO = 1317, MESSAGE_TEXT = 'Query execution was interrupted'";

/// How many times diesel-named-lock tries an interrupted statement before it returns the error.
pub const ATTEMPTS: u32 = 20;

/// The statement with which diesel-named-lock kills its own session on MariaDB. The crate sends this text to MySQL too,
/// in a comment that MySQL ignores, so the text identifies the kill on both servers.
pub const KILL_BY_ROLLBACK: &str = "ROLLBACK AND NO CHAIN RELEASE";

/// A TCP proxy that interrupts commands as `KILL QUERY` would.
pub struct InterruptingProxy {
    url: String,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// The proxy affects only commands whose SQL contains this text.
    sql: Mutex<String>,
    effect: Mutex<Effect>,
    /// How many more matching commands the proxy will affect.
    remaining: Mutex<u32>,
    interrupted: AtomicU32,
    sent: Mutex<Vec<Sent>>,
}

/// The SQL of a statement, and how the client sent it.
#[derive(Debug, Clone)]
pub enum Sent {
    /// The client sent the statement as text, as `batch_execute` does.
    Text(String),
    /// The client asked the server to prepare the statement.
    Prepared(String),
}

impl Sent {
    #[must_use]
    pub fn contains(&self, part: &str) -> bool {
        let (Self::Text(sql) | Self::Prepared(sql)) = self;
        sql.contains(part)
    }
}

/// What the proxy does with a matching command.
#[derive(Clone, Copy, Default, PartialEq)]
enum Effect {
    #[default]
    Fails,
    /// The command fails with this error number.
    FailsWith(u16),
    /// The server executes the command, but the client receives an error.
    FailsAfterwards,
    /// The command is replaced with `DO 0`, which succeeds and affects no row.
    FindsNoRow,
    IsWithheld,
}

impl InterruptingProxy {
    /// Starts a proxy for the server at `tcp_url`. The proxy interrupts nothing until the test tells it to.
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
        // The proxy can't read encrypted commands, and libmysqlclient uses TLS by default if the server supports it.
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

    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Interrupts the next `times` commands whose SQL contains `sql`. An empty `sql` matches any statement.
    pub fn interrupt(&self, times: u32, sql: &str) {
        self.start(times, sql, Effect::Fails);
    }

    /// Makes the next command whose SQL contains `sql` fail with the error `number`.
    pub fn fail_with(&self, number: u16, sql: &str) {
        self.start(1, sql, Effect::FailsWith(number));
    }

    /// Lets the server execute the next command whose SQL contains `sql`, but tells the client that the command was
    /// interrupted.
    pub fn interrupt_after(&self, sql: &str) {
        self.start(1, sql, Effect::FailsAfterwards);
    }

    /// Makes the next `times` matching writes succeed without changing a row. A write matches if its SQL contains
    /// `sql`. This imitates MariaDB 11.8, which may report success with no changed rows for an interrupted write.
    pub fn interrupt_silently(&self, times: u32, sql: &str) {
        self.start(times, sql, Effect::FindsNoRow);
    }

    /// Waits for the next command whose SQL contains `sql`, and holds it back until [`resume`](Self::resume) is called.
    pub fn withhold(&self, sql: &str) {
        self.withhold_next(sql);
        wait_until("a command to be withheld", || self.interrupted() > 0);
    }

    /// Like [`withhold`](Self::withhold), but returns without waiting for the command.
    pub fn withhold_next(&self, sql: &str) {
        self.start(1, sql, Effect::IsWithheld);
    }

    /// Lets the withheld command reach the server.
    pub fn resume(&self) {
        self.interrupt(0, "");
    }

    /// Stops interrupting commands, without resetting the count of [`interrupted`](Self::interrupted).
    pub(crate) fn stop(&self) {
        *lock(&self.shared.remaining) = 0;
    }

    fn start(&self, times: u32, sql: &str, effect: Effect) {
        // Hold this mutex until all settings are updated, so that no command sees a mix of old and new ones.
        let mut remaining = lock(&self.shared.remaining);
        sql.clone_into(&mut lock(&self.shared.sql));
        *lock(&self.shared.effect) = effect;
        self.shared.interrupted.store(0, Ordering::SeqCst);
        *remaining = times;
    }

    /// Returns how many commands the proxy has affected since it was last told what to interrupt.
    #[must_use]
    pub fn interrupted(&self) -> u32 {
        self.shared.interrupted.load(Ordering::SeqCst)
    }

    /// Returns the statements that clients have prepared or sent as text, in the order of their arrival.
    #[must_use]
    pub fn sent(&self) -> Vec<Sent> {
        lock(&self.shared.sent).clone()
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
        // If the client has negotiated query attributes, as libmysqlclient does, each query must begin with a list of
        // attributes. The proxy then adds an empty list to its own queries (MySQL manual, "Query Attributes").
        let mut attributes: &[u8] = &[];
        loop {
            let packet = read_packet(&mut client)?;
            let (sequence, payload) = (packet[3], &packet[4..]);
            if sequence == 1 && payload.len() > 4 && read_u32(payload) & QUERY_ATTRIBUTES & capabilities != 0 {
                attributes = &[0, 1];
            }
            // A command's first packet has sequence number 0. The client's handshake packets have higher numbers.
            let sql = match payload.first() {
                Some(&(QUERY | PREPARE)) if sequence == 0 => Some(String::from_utf8_lossy(&payload[1..]).into_owned()),
                Some(&EXECUTE) if sequence == 0 => lock(&statements.prepared).get(&read_u32(&payload[1..])).cloned(),
                _ => None,
            };
            let is_prepare = payload.first() == Some(&PREPARE) && sequence == 0;
            if payload.first() != Some(&EXECUTE) {
                lock(&self.sent).extend(sql.clone().map(if is_prepare { Sent::Prepared } else { Sent::Text }));
            }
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
                let replacement = match effect {
                    Effect::FindsNoRow => "DO 0".to_owned(),
                    Effect::FailsWith(number) => format!("SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {number}"),
                    _ => INTERRUPTED.to_owned(),
                };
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

    /// Returns the effect to apply to a command, or `None` if the command is to be forwarded unchanged. Counts each
    /// affected command.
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

/// The state of one connection's statements, shared by the threads that forward its commands and its responses.
#[derive(Default)]
struct Statements {
    /// The SQL of the statement that is being prepared. It is kept here until the server responds with the statement's
    /// id.
    preparing: Mutex<Option<String>>,
    /// The SQL of each prepared statement, by its id.
    prepared: Mutex<HashMap<u32, String>>,
    /// Whether the proxy discards the server's packets up to the next error. [`Effect::FailsAfterwards`] sets this
    /// flag, so that the client never sees the command's real response.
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

/// Forwards the server's greeting, and returns the capability flags in it (MySQL source documentation,
/// "Protocol::HandshakeV10").
fn forward_greeting(server: &mut impl Read, client: &mut impl Write) -> io::Result<u32> {
    let packet = read_packet(server)?;
    client.write_all(&packet)?;
    // The version string ends with NUL. It is followed by the connection id, authentication data, a filler, the lower
    // half of the flags, the character set, the status, and the upper half of the flags.
    let version = packet.iter().skip(5).position(|byte| *byte == 0).unwrap_or(0);
    let at = |offset: usize| packet.get(5 + version + 1 + offset).copied().unwrap_or(0);
    Ok(u32::from_le_bytes([at(13), at(14), at(18), at(19)]))
}

/// Reads one packet of the MySQL protocol, and returns it including its four-byte header.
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
