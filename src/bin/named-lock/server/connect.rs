//! Opens connections to the server, and classifies and explains the errors of failed logins.

use std::{
    error::Error,
    fmt::Display,
    future::poll_fn,
    hash::{BuildHasher, RandomState},
    io::ErrorKind,
    panic::{self, AssertUnwindSafe},
    sync::{MutexGuard, PoisonError, atomic::Ordering::Relaxed},
    task::Poll,
    time::Duration,
};

use diesel_async::AsyncMysqlConnection;
use mysql_async::{Conn, DriverError, IoError, Opts, OptsBuilder};
use tokio::{
    sync::{Semaphore, oneshot},
    time::{sleep, timeout},
};

use super::{
    Address,
    challenge::{Plugin, retry_after_panic},
    password::describe_refused,
    tls,
};
use crate::{failure::Failure, sql::disconnect};

/// The default time limit for each step, such as a login or a query, in case the server does not respond.
pub const RESPONSE_LIMIT: Duration = Duration::from_secs(10);

/// The upper limit of the random delay before a login with a new password.
///
/// Without the delay, all processes that share a password file would try a new password at the same moment. If the
/// server does not have that password yet, their failed logins would add up, and the server could block the account
/// before any process has fallen back to the old password.
const MAX_JITTER: Duration = Duration::from_secs(2);

/// How many logins may continue in the background after their time limit (see [`Address::connect_in_time`]).
const MAX_LATE_LOGINS: usize = 16;

/// The error numbers with which a server refuses a login because of its own connection limit (1040), because it can't
/// create another thread (1135), or because of an account's limit (1203, 1226).
const FULL: [u16; 4] = [1040, 1135, 1203, 1226];

/// The error numbers of a server that is not ready (1047), in offline mode (3032, 6400, 6401), or shutting down (1053,
/// 1317, 1927). If a proxy can't reach its server, MySQL Router sends 2003, and ProxySQL sends 2002, 9001 or 9002.
const DOWN: [u16; 11] = [1047, 3032, 6400, 6401, 1053, 1317, 1927, 2003, 2002, 9001, 9002];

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
    pub cause: Cause,
}

/// Why a login has failed.
#[derive(Clone, Copy, PartialEq)]
pub enum Cause {
    /// The server or the account has no free connection.
    Full,
    /// The server is unreachable, or accepts no logins at the moment.
    Down,
    /// The server has not responded in time.
    Silent,
    /// The server has refused the password.
    Denied,
    /// Client and server can't agree on TLS or on an authentication plugin, for example because of an invalid
    /// certificate. The server blocks a host after too many of these unfinished handshakes.
    Handshake,
    /// Any other failure that a later attempt would repeat, such as an unknown database.
    Other,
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
        self.connect_unless_denied(left).await
    }

    /// Connects, unless the available passwords are already known to be wrong. In that case, returns the earlier error
    /// without contacting the server. Use this for repeated logins, because their failures may block the account.
    /// `left` has the same meaning as for [`Self::connect_with_time_left`].
    pub async fn connect_unless_denied(&self, left: Option<Duration>) -> Result<AsyncMysqlConnection, ConnectError> {
        if self.passwords().is_next_new() {
            sleep(jitter(left)).await;
        }
        loop {
            let password = self.passwords().next(self.opts().pass())?;
            match self.connect_in_time(self.opts.clone().pass(password.clone()).into()).await {
                Some(Err(error)) if error.cause == Cause::Denied => self.passwords().refuse(password, error),
                Some(Err(error)) => return Err(error),
                Some(Ok(conn)) => {
                    self.passwords().accept(password);
                    *self.failed_handshake() = None;
                    return Ok(conn);
                }
                None => return Err(self.error(format!("no response within {:?}", self.connect_timeout), Cause::Silent)),
            }
        }
    }

    /// Like [`Self::connect_unless_denied`], for a loop that continues after any error. After a [failed
    /// handshake](Cause::Handshake), returns that error without contacting the server, until another method has logged
    /// in.
    pub async fn connect_periodically(&self) -> Result<AsyncMysqlConnection, ConnectError> {
        if let Some(error) = self.failed_handshake().clone() {
            return Err(error);
        }
        self.connect_unless_denied(None).await.inspect_err(|error| {
            if error.cause == Cause::Handshake {
                *self.failed_handshake() = Some(error.clone());
            }
        })
    }

    fn failed_handshake(&self) -> MutexGuard<'_, Option<ConnectError>> {
        self.failed_handshake.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes one login, and returns `None` if it does not end within the connect timeout.
    ///
    /// A late login continues in the background, and then disconnects. If we abandoned it, a frozen server would find
    /// many unfinished handshakes when it resumes. It would then block this host, and with it the application.
    async fn connect_in_time(&self, opts: Opts) -> Option<Result<AsyncMysqlConnection, ConnectError>> {
        static BACKGROUND: Semaphore = Semaphore::const_new(MAX_LATE_LOGINS);
        let Ok(permit) = BACKGROUND.try_acquire() else {
            return timeout(self.connect_timeout, self.try_connect(&opts)).await.ok();
        };
        let (address, (sender, result)) = (self.clone(), oneshot::channel());
        tokio::spawn(async move {
            if let Err(Ok(unwanted)) = sender.send(address.try_connect(&opts).await) {
                disconnect(unwanted).await;
            }
            drop(permit);
        });
        timeout(self.connect_timeout, result).await.ok()?.ok()
    }

    async fn try_connect(&self, opts: &Opts) -> Result<AsyncMysqlConnection, ConnectError> {
        let conn = retry_after_panic(opts, || self.log_in(opts))
            .await
            .map_err(|error| self.error(explain(&error, opts, self.password_source.as_deref()), cause(&error)))?;
        self.passwords().plugin = Plugin::of(&conn);
        AsyncMysqlConnection::try_from(conn).await.map_err(|error| self.error(error, Cause::Down))
    }

    /// Logs in. With `ssl_mode=preferred`, retries without encryption if the server does not support TLS.
    ///
    /// The driver abandons its handshake with such a server, which counts towards blocking this host until a login
    /// succeeds. Runs that poll a full server would soon reach that limit. So later logins begin without encryption,
    /// and try TLS again only after a failure that may mean that the server has changed.
    async fn log_in(&self, opts: &Opts) -> mysql_async::Result<Conn> {
        let unencrypted = || connect_catching_panic(OptsBuilder::from_opts(opts.clone()).ssl_opts(None).into());
        let mut refusal = None;
        if self.lacks_tls.load(Relaxed) {
            match unencrypted().await {
                Err(error) if may_need_tls(&error) => refusal = Some(error),
                connected => return connected,
            }
        }
        let connected = connect_catching_panic(opts.clone()).await;
        let lacks_tls = self.tls.is_optional()
            && matches!(connected, Err(mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer)));
        self.lacks_tls.store(lacks_tls, Relaxed);
        match refusal {
            _ if !lacks_tls => connected,
            Some(error) => Err(error),
            None => unencrypted().await,
        }
    }

    fn error(&self, why: impl Display, cause: Cause) -> ConnectError {
        ConnectError { text: format!("no connection to the server at {}: {why}", self.display_name), cause }
    }
}

fn jitter(left: Option<Duration>) -> Duration {
    random_up_to(left.map_or(MAX_JITTER, |left| left.min(MAX_JITTER)))
}

pub fn random_up_to(longest: Duration) -> Duration {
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
        mysql_async::Error::Server(error) if may_refuse_for_lack_of_tls(error.code) => {
            let hint =
                "the login was not encrypted: if it must be, set ssl_mode=required in the URL or the option file";
            (opts.ssl_opts().is_none() && opts.socket().is_none()).then_some(hint)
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

fn may_refuse_for_lack_of_tls(code: u16) -> bool {
    DENIED.contains(&code) || code == SERVER_REQUIRES_ENCRYPTION
}

/// Returns whether a failed login without encryption may mean that the server has gained TLS, for example in a restart.
fn may_need_tls(error: &mysql_async::Error) -> bool {
    match error {
        mysql_async::Error::Server(error) => may_refuse_for_lack_of_tls(error.code),
        _ => cause(error) != Cause::Full,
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

fn cause(error: &mysql_async::Error) -> Cause {
    match error {
        _ if is_denied(error) => Cause::Denied,
        mysql_async::Error::Server(error) if FULL.contains(&error.code) => Cause::Full,
        mysql_async::Error::Server(error) if DOWN.contains(&error.code) => Cause::Down,
        mysql_async::Error::Io(IoError::Io(error)) => match error.kind() {
            // The queue of a Unix socket is full of connections that the server has yet to accept.
            ErrorKind::WouldBlock => Cause::Full,
            // The driver reports a failed TLS handshake as `InvalidData`.
            ErrorKind::InvalidData => Cause::Handshake,
            ErrorKind::PermissionDenied => Cause::Other,
            _ => Cause::Down,
        },
        mysql_async::Error::Driver(DriverError::ConnectionClosed) => Cause::Down,
        mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer) => Cause::Handshake,
        _ if is_unsupported_plugin(error) => Cause::Handshake,
        _ => Cause::Other,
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
