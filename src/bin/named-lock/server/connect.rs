//! A connection to the server.

use std::{error::Error, fmt::Display, fs, io::ErrorKind, time::Duration};

use diesel_async::AsyncMysqlConnection;
use mysql_async::{Conn, DriverError, IoError, Opts};
use tokio::time::timeout;

use super::{Address, tls};
use crate::failure::Failure;

/// The time limit of each step, for a host that does not respond.
pub const RESPONSE_LIMIT: Duration = Duration::from_secs(10);

/// The error numbers of a server that is full (1040, 1203, 1226), not ready (1047, 3032), or shutting down (1053, 1317,
/// 1927).
const TRANSIENT_ERRORS: [u16; 8] = [1040, 1203, 1226, 1047, 3032, 1053, 1317, 1927];

/// The error numbers of a login without the encryption that the account (1045, 1698) or the server (3159) requires. A
/// wrong password has the same.
const DENIED: [u16; 3] = [1045, 1698, 3159];

pub struct ConnectError {
    pub text: String,
    /// Whether waiting may help. It does not with a wrong password or certificate.
    pub is_transient: bool,
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        Self::unavailable(error.text)
    }
}

impl Address {
    pub async fn connect(&self) -> Result<AsyncMysqlConnection, ConnectError> {
        match timeout(self.connect_timeout, self.try_connect()).await {
            Ok(connected) => connected,
            Err(_) => Err(self.error(format!("no response within {:?}", self.connect_timeout), true)),
        }
    }

    async fn try_connect(&self) -> Result<AsyncMysqlConnection, ConnectError> {
        let opts = Opts::from(self.opts.clone());
        let conn = self.log_in(&opts).await.map_err(|error| {
            // The driver's error does not name a file that it can't read.
            let mut files = self.tls.files().filter(|_| opts.ssl_opts().is_some());
            match files.find_map(|file| Some(format!("{file}: {}", fs::read(file).err()?))) {
                Some(unreadable) => self.error(unreadable, false),
                None => self.error(explain(&error, &opts), is_transient(&error)),
            }
        })?;
        AsyncMysqlConnection::try_from(conn).await.map_err(|error| self.error(error, true))
    }

    async fn log_in(&self, opts: &Opts) -> mysql_async::Result<Conn> {
        match Conn::new(opts.clone()).await {
            Err(mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer)) if self.tls.is_optional() => {
                Conn::new(self.opts.clone().ssl_opts(None)).await
            }
            connected => connected,
        }
    }

    fn error(&self, why: impl Display, is_transient: bool) -> ConnectError {
        ConnectError { text: format!("no connection to the server at {}: {why}", self.shown), is_transient }
    }
}

/// Bounds queries that would wait without end for an unresponsive server or a locked table.
pub async fn in_time<T>(queries: impl Future<Output = T>) -> Result<T, Failure> {
    timeout(RESPONSE_LIMIT, queries).await.map_err(|_| Failure::no_response())
}

fn explain(error: &mysql_async::Error, opts: &Opts) -> String {
    let text = innermost(error);
    let remedy = match error {
        mysql_async::Error::Server(error) if DENIED.contains(&error.code) => (opts.ssl_opts().is_none()
            && opts.socket().is_none())
        .then_some("the login was not encrypted: if it must be, set ssl_mode=required in the URL or the option file"),
        _ => tls::remedy(&text),
    };
    remedy.map(|remedy| format!("{text}; {remedy}")).unwrap_or(text)
}

fn is_transient(error: &mysql_async::Error) -> bool {
    match error {
        mysql_async::Error::Server(error) => TRANSIENT_ERRORS.contains(&error.code),
        // A failed TLS handshake is `InvalidData`.
        mysql_async::Error::Io(IoError::Io(error)) => {
            !matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::PermissionDenied)
        }
        error => matches!(error, mysql_async::Error::Driver(DriverError::ConnectionClosed)),
    }
}

/// The others only name its kind.
fn innermost(error: &dyn Error) -> String {
    let mut innermost = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}
