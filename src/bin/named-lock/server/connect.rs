//! A connection to the server.

use std::{error::Error, fmt::Display, fs, io::ErrorKind, time::Duration};

use diesel_async::AsyncMysqlConnection;
use mysql_async::{Conn, DriverError, IoError, Opts};
use tokio::time::timeout;

use super::{Address, tls::without_name_check};
use crate::failure::Failure;

/// For each step: a host that does not answer is given up.
pub const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// The error numbers of a server that is full (1040, 1203, 1226), not ready (1047, 3032), or shutting down (1053, 1317, 1927).
const TRANSIENT_ERRORS: [u16; 8] = [1040, 1203, 1226, 1047, 3032, 1053, 1317, 1927];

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
        match timeout(ANSWER_LIMIT, self.try_connect()).await {
            Ok(connected) => connected,
            Err(_) => Err(self.error(format!("no answer within {ANSWER_LIMIT:?}"), true)),
        }
    }

    async fn try_connect(&self) -> Result<AsyncMysqlConnection, ConnectError> {
        let opts = Opts::from(self.opts.clone());
        let conn = self.log_in(&opts).await.map_err(|error| {
            // The driver's error does not name a file that it can't read.
            let mut files = self.tls.files().filter(|_| opts.ssl_opts().is_some());
            match files.find_map(|file| Some(format!("{file}: {}", fs::read(file).err()?))) {
                Some(unreadable) => self.error(unreadable, false),
                None => self.error(innermost(&error), is_transient(&error)),
            }
        })?;
        AsyncMysqlConnection::try_from(conn).await.map_err(|error| self.error(error, true))
    }

    async fn log_in(&self, opts: &Opts) -> mysql_async::Result<Conn> {
        let tls = match Conn::new(opts.clone()).await {
            Ok(conn) => return Ok(conn),
            Err(mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer)) if self.tls.is_optional() => None,
            Err(error) => {
                Some(opts.ssl_opts().and_then(|tls| without_name_check(tls, &innermost(&error))).ok_or(error)?)
            }
        };
        Conn::new(self.opts.clone().ssl_opts(tls)).await
    }

    fn error(&self, why: impl Display, is_transient: bool) -> ConnectError {
        ConnectError { text: format!("no connection to the server at {}: {why}", self.shown), is_transient }
    }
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
