//! The public value types that describe a server session: [`ConnectionId`], [`IdleLimit`] and [`SessionInfo`].

use std::{
    fmt::{self, Write},
    time::Duration,
};

use crate::{escape::Escaped, excerpt::excerpt};

/// The id of a session on its server, as returned by `CONNECTION_ID()` and accepted by `KILL`.
///
/// ```
/// use diesel_named_lock::ConnectionId;
///
/// assert_eq!(ConnectionId::from(42), 42);
/// assert_eq!(format!("KILL {}", ConnectionId::from(42)), "KILL 42");
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(u64);

impl ConnectionId {
    #[cfg(test)]
    pub(crate) const fn new(id: u64) -> Self {
        Self(id)
    }

    /// Returns the id as an integer.
    #[must_use]
    pub fn get(self) -> u64 {
        self.0
    }
}

impl From<u64> for ConnectionId {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

impl PartialEq<u64> for ConnectionId {
    fn eq(&self, id: &u64) -> bool {
        self.0 == *id
    }
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A limit on how long the server waits for a silent client before it kills the session and frees the session's locks.
///
/// A host that loses power or its network does not close its connections. The server considers such a connection idle,
/// and keeps its locks until `wait_timeout` expires, which takes 8 hours by default.
///
/// An idle limit lowers three timeouts of the session, where they are longer than the limit. `wait_timeout` applies
/// between two statements, while `net_read_timeout` and `net_write_timeout` apply during a statement (server manual,
/// "Server System Variables").
///
/// To set an idle limit for one section, use [`NamedLock::idle_limit`](crate::NamedLock::idle_limit). To set it for
/// every connection of an r2d2 pool, pass an `IdleLimit` as the pool's connection customizer:
///
/// ```no_run
/// use std::time::Duration;
///
/// use diesel::{MysqlConnection, r2d2::{ConnectionManager, Pool}};
/// use diesel_named_lock::IdleLimit;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let limit = Duration::from_mins(3);
/// let pool = Pool::builder()
///     .connection_customizer(Box::new(IdleLimit::new(limit)?))
///     .idle_timeout(Some(limit / 3))
///     .build(ConnectionManager::<MysqlConnection>::new("mysql://app@127.0.0.1/shop"))?;
/// # Ok(())
/// # }
/// ```
///
/// The customizer costs seven round trips for each new connection.
///
/// The server also kills connections that sit idle in the pool for longer than the limit. Set the pool's `idle_timeout`
/// well below the limit, so that the pool replaces idle connections first (r2d2 checks for them every 30 seconds).
/// Otherwise, the pool detects a killed connection when it tests the connection at checkout.
///
/// # What it does to long closures
///
/// **A closure that leaves its connection unused for as long as the limit loses its lock.** The section then fails. Run
/// long computations inside [`keep_alive_while`](crate::NamedLockExt::keep_alive_while), with an interval of at most a
/// third of the limit.
///
/// # What it does not promise
///
/// * The idle time starts only when the server has finished the current statement. If a host vanishes during a
///   statement that runs for an hour, the host keeps its locks for that hour plus the limit.
/// * The server does not notice that a host has vanished while the host's session is waiting for a lock. The session is
///   still granted the lock, and keeps the lock until the idle limit expires.
/// * If a proxy keeps its own connection to the server, the proxy decides when to close that connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct IdleLimit {
    seconds: u64,
}

/// The error returned when a duration is too short or too long for an [`IdleLimit`].
///
/// ```
/// # use std::time::Duration;
/// # use diesel_named_lock::IdleLimit;
/// let error = IdleLimit::new(Duration::from_millis(900)).unwrap_err();
/// assert_eq!(error.to_string(), "invalid idle limit 900ms: must be from 1 second to 365 days");
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid idle limit {0:?}: must be from 1 second to 365 days")]
pub struct InvalidIdleLimit(Duration);

impl IdleLimit {
    /// Creates a limit of 1 second to 365 days. Servers count in whole seconds, so `limit` is rounded down. Rounding up
    /// would let the session outlive the limit.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidIdleLimit`] if `limit` is shorter than 1 second or longer than 365 days.
    pub fn new(limit: Duration) -> Result<Self, InvalidIdleLimit> {
        const LONGEST: Duration = Duration::from_hours(365 * 24);
        let valid = Duration::from_secs(1) <= limit && limit <= LONGEST;
        if valid { Ok(Self { seconds: limit.as_secs() }) } else { Err(InvalidIdleLimit(limit)) }
    }

    pub(crate) fn seconds(self) -> u64 {
        self.seconds
    }
}

/// A session that holds a lock or waits for it, as the server described it at one moment.
///
/// The connection id is always present. The other fields come from the server's process list, which shows the sessions
/// of other users only to accounts with the `PROCESS` privilege (MySQL manual, "Accessing the Process List"). If your
/// account may not see the session, those fields are `None`.
///
/// While other clients are reading the process list, MariaDB occasionally omits a session's database and statement, so
/// that a busy session looks idle.
///
/// ```
/// use diesel_named_lock::NamedLockError;
///
/// fn log_holder(error: &NamedLockError) {
///     if let NamedLockError::Timeout { holder: Some(holder), .. } = error {
///         println!("held by {holder}: to kill it, `KILL {}`", holder.connection_id);
///     }
/// }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionInfo {
    /// The connection id, which `KILL` accepts.
    pub connection_id: ConnectionId,
    /// The user that the session logged in as.
    pub user: Option<String>,
    /// The host (and port) that the session connected from.
    pub host: Option<String>,
    /// The session's default database.
    pub database: Option<String>,
    /// The first 1,024 characters of the statement that the session is running. This field is also `None` if the
    /// session is idle. In an error, the statement is [cut before its first value](Self::without_values).
    pub statement: Option<String>,
    /// How long the session has been running its current statement, or has been idle, in whole seconds.
    pub state_for: Option<Duration>,
}

impl SessionInfo {
    /// Creates the description of a session for which only the connection id is known.
    pub(crate) fn new(connection_id: ConnectionId) -> Self {
        Self { connection_id, user: None, host: None, database: None, statement: None, state_for: None }
    }

    /// Cuts the [`statement`](Self::statement) before its first value or comment, and appends `…`. A statement may
    /// contain another request's data, so call this before you log a holder that you have queried. The crate's errors
    /// already have this form.
    ///
    /// ```no_run
    /// # fn log(holder: diesel_named_lock::SessionInfo) {
    /// // connection 42 (app@10.0.0.5:50112, database shop, running `UPDATE users SET email = …` for 3s)
    /// println!("{}", holder.without_values());
    /// # }
    /// ```
    #[must_use]
    pub fn without_values(mut self) -> Self {
        if let Some(statement) = &mut self.statement
            && let Some(start) = first_value(statement)
        {
            statement.replace_range(start.., "…");
        }
        self
    }

    /// Returns the holder as an error reports it.
    pub(crate) fn for_error(self) -> Box<Self> {
        Box::new(self.without_values())
    }
}

/// Returns where the first string, number or comment of `sql` may begin. A digit inside a name does not count.
fn first_value(sql: &str) -> Option<usize> {
    let is_in_name =
        |index: usize| sql[..index].ends_with(|before: char| before.is_ascii_alphanumeric() || before == '_');
    let begins_value = |&(index, character): &(usize, char)| {
        ["'", "\"", "$", "#", "--", "/*"].iter().any(|start| sql[index..].starts_with(start))
            || character.is_ascii_digit() && !is_in_name(index)
    };
    sql.char_indices().find(begins_value).map(|(index, _)| index)
}

/// The maximum number of characters of a statement that an error message shows.
const SHOWN_CHARS: usize = 80;

/// Writes one line that is safe to log, although the statement may contain another user's input. Each run of whitespace
/// becomes one space, and the remaining control characters are escaped. The fields keep the original text.
impl fmt::Display for SessionInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        self.describe(&mut text)?;
        Escaped(&text.split_whitespace().collect::<Vec<_>>().join(" ")).fmt(f)
    }
}

impl SessionInfo {
    /// Writes the description with the server's text unchanged.
    fn describe(&self, f: &mut impl Write) -> fmt::Result {
        write!(f, "connection {}", self.connection_id)?;
        let Some(user) = &self.user else { return Ok(()) };
        write!(f, " ({user}@{}", self.host.as_deref().unwrap_or("?"))?;
        if let Some(database) = &self.database {
            write!(f, ", database {database}")?;
        }
        match &self.statement {
            None => write!(f, ", idle")?,
            Some(statement) => write!(f, ", running `{}`", excerpt(statement, SHOWN_CHARS))?,
        }
        if let Some(time) = self.state_for {
            write!(f, " for {}s", time.as_secs())?;
        }
        write!(f, ")")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder() -> SessionInfo {
        SessionInfo {
            connection_id: 42.into(),
            user: Some("app".into()),
            host: Some("10.0.0.5:50112".into()),
            database: Some("shop".into()),
            statement: None,
            state_for: Some(Duration::from_secs(12)),
        }
    }

    #[test]
    fn an_idle_holder_is_shown_with_the_time_it_has_been_idle() {
        assert_eq!(holder().to_string(), "connection 42 (app@10.0.0.5:50112, database shop, idle for 12s)");
    }

    #[test]
    fn a_long_statement_is_cut_between_characters() {
        let busy = SessionInfo { statement: Some("é".repeat(200)), ..holder() };
        assert!(busy.to_string().contains(&format!("running `{}…` for 12s", "é".repeat(80))), "{busy}");
    }

    #[test]
    fn every_field_is_shown_on_one_line_and_without_control_characters() {
        let text = Some("a \n\t\u{2028}b\u{1b}\u{9b}".to_owned());
        let odd =
            SessionInfo { user: text.clone(), host: text.clone(), database: text.clone(), statement: text, ..holder() };
        let shown = r"a b\u{1b}\u{9b}";
        assert_eq!(
            odd.to_string(),
            format!("connection 42 ({shown}@{shown}, database {shown}, running `{shown}` for 12s)")
        );
    }

    #[test]
    fn a_statement_is_cut_before_its_first_value_but_not_at_a_digit_in_a_name() {
        let cut = |sql: &str| SessionInfo { statement: Some(sql.into()), ..holder() }.without_values().statement;
        for (sql, kept) in [("DO `t1`.a_2 = -1.5", "DO `t1`.a_2 = -…"), ("DO x'ab'", "DO x…"), ("DO ?", "DO ?")] {
            assert_eq!(cut(sql).as_deref(), Some(kept));
        }
    }

    #[test]
    fn a_holder_without_details_is_shown_as_its_id() {
        assert_eq!(SessionInfo::new(42.into()).to_string(), "connection 42");
    }
}
