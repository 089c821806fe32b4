//! Works around a bug of the driver, which fails one login in 256 with MariaDB's ed25519 and PARSEC.
//!
//! Their challenge is 32 random bytes, of which mysql_common 0.37 drops the last if it is zero. With ed25519, the
//! server then refuses the right password. With PARSEC, the driver panics. This module can go once diesel-async and
//! mysql_async use mysql_common 0.38.2 or newer.

use mysql_async::{Conn, Error, Opts};

/// A waiting run logs in 8,640 times a day, so it draws two such challenges in a row about once a week.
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
    /// Asking the server would cost a round trip, and the driver names the plugin only in its debug output. That output
    /// contains the password, so it must reach no message.
    pub fn of(conn: &Conn) -> Self {
        if format!("{conn:?}").contains("auth_plugin: Ed25519") { Self::Ed25519 } else { Self::Other }
    }

    /// Returns after how many refusals the password counts as wrong.
    pub fn max_refusals(self, password: Option<&str>) -> usize {
        match self {
            Self::Unknown if is_given(password) => 2,
            Self::Ed25519 => ATTEMPTS,
            _ => 1,
        }
    }
}

/// `log_in` must report a panic of the driver as [`Error::Other`].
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

/// Without a password, both plugins fail with any challenge.
fn is_given(password: Option<&str>) -> bool {
    password.is_some_and(|password| !password.is_empty())
}
