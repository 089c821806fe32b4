//! Works around a driver bug that makes one login in 256 fail with MariaDB's authentication plugins ed25519 and PARSEC.
//!
//! With these plugins, the server sends a challenge of 32 random bytes. mysql_common 0.37 drops the last byte if it is
//! zero. With ed25519, the server then refuses the correct password. With PARSEC, the driver panics. This module can be
//! removed once diesel-async and mysql_async use mysql_common 0.38.2 or newer.

use mysql_async::{Conn, Error, Opts};

/// The maximum number of login attempts when a failure may be due to the driver bug. Two attempts would be too few: a
/// waiting run logs in 8,640 times a day, so it would hit the bug twice in a row about once a week.
const ATTEMPTS: usize = 3;

/// The authentication plugin of the last successful login.
#[derive(Clone, Copy, Default)]
pub enum Plugin {
    #[default]
    Unknown,
    Ed25519,
    Other,
}

impl Plugin {
    /// Detects the plugin from the connection's `Debug` output, which is the only place where the driver reveals it.
    /// Querying the server would cost a round trip. The `Debug` output contains the password, so it must never be
    /// included in a message.
    pub fn of(conn: &Conn) -> Self {
        if format!("{conn:?}").contains("auth_plugin: Ed25519") { Self::Ed25519 } else { Self::Other }
    }

    /// Returns how many times the server must refuse `password` before we treat it as wrong instead of blaming the
    /// driver bug.
    pub fn max_refusals(self, password: Option<&str>) -> usize {
        match self {
            Self::Unknown if is_given(password) => 2,
            Self::Ed25519 => ATTEMPTS,
            _ => 1,
        }
    }
}

/// Calls `log_in`, and retries if the driver panicked, for up to [`ATTEMPTS`] attempts in all. `log_in` must report a
/// panic of the driver as [`Error::Other`].
pub async fn retry_after_panic<F>(opts: &Opts, log_in: impl Fn() -> F) -> F::Output
where
    F: Future<Output = mysql_async::Result<Conn>>,
{
    for _ in 1..ATTEMPTS {
        match log_in().await {
            Err(Error::Other(_)) if is_given(opts.pass()) => {}
            result => return result,
        }
    }
    log_in().await
}

/// Returns whether there is a non-empty password. Without a password, ed25519 and PARSEC fail with every challenge, so
/// a retry can't help.
fn is_given(password: Option<&str>) -> bool {
    password.is_some_and(|password| !password.is_empty())
}
