//! Opens connections to the server, and classifies and explains the errors of failed logins.

use std::{
    error::Error,
    fmt::Display,
    fs,
    future::poll_fn,
    hash::{BuildHasher, RandomState},
    io::ErrorKind,
    panic::{self, AssertUnwindSafe},
    task::Poll,
    time::Duration,
};

use diesel_async::AsyncMysqlConnection;
use mysql_async::{Conn, DriverError, IoError, Opts, OptsBuilder};
use tokio::time::{sleep, timeout};

use super::{
    Address,
    challenge::{Plugin, retry_after_panic},
    password::describe_refused,
    tls,
};
use crate::failure::Failure;

/// The default time limit for each step, such as a login or a query, in case the server does not respond.
pub const RESPONSE_LIMIT: Duration = Duration::from_secs(10);

/// The upper limit of the random delay before a login with a new password.
///
/// Without the delay, all processes that share a password file would try a new password at the same moment. If the
/// server does not have that password yet, their failed logins would add up, and the server could block the account
/// before any process has fallen back to the old password.
const MAX_JITTER: Duration = Duration::from_secs(2);

/// The error numbers of a server that is full (1040, 1203, 1226), not ready (1047), in offline mode (3032, 6400, 6401),
/// or shutting down (1053, 1317, 1927). If a proxy can't reach its server, MySQL Router sends 2003, and ProxySQL sends
/// 2002, 9001 or 9002.
const TRANSIENT_ERRORS: [u16; 14] =
    [1040, 1203, 1226, 1047, 3032, 6400, 6401, 1053, 1317, 1927, 2003, 2002, 9001, 9002];

/// The error numbers for "access denied". The server sends them for a wrong password, and also for an unencrypted login
/// to an account that requires encryption.
const DENIED: [u16; 2] = [1045, 1698];
const SERVER_REQUIRES_ENCRYPTION: u16 = 3159;
const PLUGIN_IS_NOT_LOADED: u16 = 1524;

/// The first byte of the packet with which the server asks the client to switch to another authentication plugin.
const AUTH_SWITCH: u8 = 0xfe;

const DRIVER_PANICKED: &str =
    "the driver can't log in with the account's authentication plugin; PARSEC needs a password that is not empty";

#[derive(Clone)]
pub struct ConnectError {
    pub text: String,
    /// Whether a later attempt may succeed. This is false for a wrong password or an invalid certificate, for example.
    pub is_transient: bool,
    /// Whether the server has refused the password.
    pub is_denied: bool,
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        Self::unavailable(error.text)
    }
}

impl Address {
    pub async fn connect(&self) -> Result<AsyncMysqlConnection, ConnectError> {
        self.connect_with_time_left(None).await
    }

    /// Connects, even if the server has refused the password before. `left` caps the random delay that precedes a login
    /// with a new password. `left` does not limit the login itself.
    pub async fn connect_with_time_left(&self, left: Option<Duration>) -> Result<AsyncMysqlConnection, ConnectError> {
        self.passwords().forget_refusals();
        self.try_passwords(left).await
    }

    /// Connects, unless the available passwords are already known to be wrong. In that case, returns the earlier error
    /// without contacting the server. Use this for connections that are opened periodically, because repeated failed
    /// logins may block the account.
    pub async fn connect_unless_denied(&self) -> Result<AsyncMysqlConnection, ConnectError> {
        self.try_passwords(None).await
    }

    async fn try_passwords(&self, left: Option<Duration>) -> Result<AsyncMysqlConnection, ConnectError> {
        if self.passwords().is_next_new() {
            sleep(jitter(left)).await;
        }
        loop {
            let password = self.passwords().next(self.opts().pass())?;
            let opts = self.opts.clone().pass(password.clone()).into();
            match timeout(self.connect_timeout, self.try_connect(&opts)).await {
                Ok(Err(error)) if error.is_denied => self.passwords().refuse(password, error),
                Ok(connected) => return connected.inspect(|_| self.passwords().accept(password)),
                Err(_) => return Err(self.error(format!("no response within {:?}", self.connect_timeout), true)),
            }
        }
    }

    async fn try_connect(&self, opts: &Opts) -> Result<AsyncMysqlConnection, ConnectError> {
        let conn = retry_after_panic(opts, || self.log_in(opts)).await.map_err(|error| {
            // If a certificate or key file is unreadable, report that file, because the driver's error does not name
            // it.
            let mut files = self.tls.files().filter(|_| opts.ssl_opts().is_some());
            match files.find_map(|file| Some(format!("{file}: {}", fs::read(file).err()?))) {
                Some(unreadable) => self.error(unreadable, false),
                None => ConnectError {
                    is_denied: is_denied(&error),
                    ..self.error(explain(&error, opts, self.password_source.as_deref()), is_transient(&error))
                },
            }
        })?;
        self.passwords().plugin = Plugin::of(&conn);
        AsyncMysqlConnection::try_from(conn).await.map_err(|error| self.error(error, true))
    }

    /// Logs in. With `ssl_mode=preferred`, retries without encryption if the server does not support TLS.
    async fn log_in(&self, opts: &Opts) -> mysql_async::Result<Conn> {
        match connect_catching_panic(opts.clone()).await {
            Err(mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer)) if self.tls.is_optional() => {
                connect_catching_panic(OptsBuilder::from_opts(opts.clone()).ssl_opts(None).into()).await
            }
            connected => connected,
        }
    }

    fn error(&self, why: impl Display, is_transient: bool) -> ConnectError {
        let text = format!("no connection to the server at {}: {why}", self.display_name);
        ConnectError { text, is_transient, is_denied: false }
    }
}

fn jitter(left: Option<Duration>) -> Duration {
    let longest = left.map_or(MAX_JITTER, |left| left.min(MAX_JITTER));
    longest / 1000 * (RandomState::new().hash_one(()) % 1000) as u32
}

/// Opens a connection. If the driver panics, suppresses the panic message and returns an error instead.
///
/// The driver panics during some logins with certain authentication plugins. We can't reject those logins in advance,
/// because only the server knows which plugin the account uses.
async fn connect_catching_panic(opts: Opts) -> mysql_async::Result<Conn> {
    let mut login = Conn::new(opts);
    poll_fn(|context| {
        let hook = panic::take_hook();
        panic::set_hook(Box::new(|_| {}));
        let polled = panic::catch_unwind(AssertUnwindSafe(|| login.as_mut().poll(context)));
        panic::set_hook(hook);
        polled.unwrap_or_else(|_| Poll::Ready(Err(mysql_async::Error::Other(DRIVER_PANICKED.into()))))
    })
    .await
}

/// Runs `queries`, and fails if they take longer than [`RESPONSE_LIMIT`]. Without the limit, an unresponsive server or
/// a locked table could block the queries forever.
pub async fn with_response_limit<T>(queries: impl Future<Output = T>) -> Result<T, Failure> {
    timeout(RESPONSE_LIMIT, queries).await.map_err(|_| Failure::no_response())
}

/// Returns the message for a failed login, followed by a hint if the likely cause is known.
fn explain(error: &mysql_async::Error, opts: &Opts, password_source: Option<&str>) -> String {
    let mut text = root_cause(error);
    if let Some(source) = password_source.filter(|_| is_denied(error)) {
        text += &format!("; {}", describe_refused(opts.pass().unwrap_or_default(), source));
    }
    let unsupported_plugin;
    let remedy = match error {
        // The server may also pick such a plugin if the account does not exist.
        _ if is_unsupported_plugin(error) => {
            unsupported_plugin = format!(
                "the account `{}` either does not exist or uses that plugin: check the user name, or use an account \
                 with another plugin",
                opts.user().unwrap_or_default()
            );
            Some(&*unsupported_plugin)
        }
        mysql_async::Error::Server(error)
            if DENIED.contains(&error.code) || error.code == SERVER_REQUIRES_ENCRYPTION =>
        {
            (opts.ssl_opts().is_none() && opts.socket().is_none()).then_some(
                "the login was not encrypted: if it must be, set ssl_mode=required in the URL or the option file",
            )
        }
        _ if wants_next_plugin(error) => Some("the account's first authentication plugin has refused the password"),
        _ => tls::remedy(&text),
    };
    remedy.map(|remedy| format!("{}; {remedy}", text.trim_end_matches('.'))).unwrap_or(text)
}

/// Returns whether the login needs an authentication plugin that the driver can't use, or that the server has not
/// loaded.
fn is_unsupported_plugin(error: &mysql_async::Error) -> bool {
    match error {
        mysql_async::Error::Driver(
            DriverError::UnknownAuthPlugin { .. }
            | DriverError::MysqlOldPasswordDisabled
            | DriverError::CleartextPluginDisabled,
        ) => true,
        mysql_async::Error::Server(error) => error.code == PLUGIN_IS_NOT_LOADED,
        _ => false,
    }
}

fn is_denied(error: &mysql_async::Error) -> bool {
    matches!(error, mysql_async::Error::Server(error) if DENIED.contains(&error.code)) || wants_next_plugin(error)
}

/// Returns whether the login failed because the server asked for another authentication plugin. MariaDB does that if an
/// account has several plugins and the first one refuses the password. The driver can't follow that request.
fn wants_next_plugin(error: &mysql_async::Error) -> bool {
    let mysql_async::Error::Driver(DriverError::UnexpectedPacket { payload }) = error else { return false };
    payload.starts_with(&[AUTH_SWITCH])
}

fn is_transient(error: &mysql_async::Error) -> bool {
    match error {
        mysql_async::Error::Server(error) => TRANSIENT_ERRORS.contains(&error.code),
        // The driver reports a failed TLS handshake as `InvalidData`, and a retry would not fix that failure.
        mysql_async::Error::Io(IoError::Io(error)) => {
            !matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::PermissionDenied)
        }
        error => matches!(error, mysql_async::Error::Driver(DriverError::ConnectionClosed)),
    }
}

/// Returns the message of the root cause. The outer errors only say what kind of failure it was.
fn root_cause(error: &dyn Error) -> String {
    let mut root_cause = error;
    while let Some(source) = root_cause.source() {
        root_cause = source;
    }
    root_cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_stays_within_the_remaining_time() {
        for (left, limit) in [(Some(0), 0), (Some(300), 300), (Some(u64::MAX), 2000), (None, 2000)] {
            let longest = (0..100).map(|_| jitter(left.map(Duration::from_millis)).as_millis()).max().unwrap();
            assert!((limit / 2..=limit).contains(&longest), "{longest} ms of {left:?}");
        }
    }
}
