//! A session on the server: its id, its idle limit and its description.

use std::{fmt, time::Duration};

/// The number of a session on its server, as `CONNECTION_ID()` returns it and `KILL` accepts it.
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

    /// Reads a result of `CONNECTION_ID()` or `IS_USED_LOCK`. MariaDB sends an unsigned 32-bit number, which Diesel
    /// before 2.3.13 takes for a signed one. So an id from 2³¹ on arrives with all its upper bits set.
    pub(crate) fn from_column(id: u64) -> Self {
        Self(if id >> 32 == u64::from(u32::MAX) { id & u64::from(u32::MAX) } else { id })
    }

    /// Returns the number.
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

impl PartialEq<ConnectionId> for u64 {
    fn eq(&self, id: &ConnectionId) -> bool {
        *self == id.0
    }
}

impl fmt::Display for ConnectionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A limit for the time that the server waits for a silent client before it kills the session and frees its locks.
///
/// A host that loses its power or its network does not close its connections. For the server, such a connection is
/// idle, and keeps its locks for `wait_timeout`: 8 hours by default. An idle limit shortens those timeouts of the
/// session that are longer: `wait_timeout` between two statements, `net_read_timeout` and `net_write_timeout` in the
/// middle of one (server manual, "Server System Variables").
///
/// [`NamedLock::idle_limit`](crate::NamedLock::idle_limit) sets it for one section. As an r2d2 customizer, it applies
/// to every connection of a pool:
///
/// ```no_run
/// use std::time::Duration;
///
/// use diesel::{MysqlConnection, r2d2::{ConnectionManager, Pool}};
/// use diesel_named_lock::IdleLimit;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let limit = Duration::from_secs(180);
/// let pool = Pool::builder()
///     .connection_customizer(Box::new(IdleLimit::new(limit)?))
///     .idle_timeout(Some(limit / 3))
///     .build(ConnectionManager::<MysqlConnection>::new("mysql://app@127.0.0.1/shop"))?;
/// # Ok(())
/// # }
/// ```
///
/// Costs four round trips for each new connection. The server also kills the pool's own idle connections after the
/// limit. With an `idle_timeout` well below it, the pool replaces them first (it checks every 30 seconds). Otherwise
/// its test at check-out finds them.
///
/// # What it does to long closures
///
/// **A closure that does not touch its connection for as long as the limit loses its lock.** The section then returns
/// [`Lost`](crate::NamedLockError::Lost). Compute in [`keep_alive_while`](crate::NamedLockExt::keep_alive_while), with
/// an interval of a third of the limit or less.
///
/// # What it does not promise
///
/// * The time counts from the end of the statement that the server runs. A host that vanishes during a statement of an
///   hour keeps its locks for this hour plus the limit.
/// * The server does not notice that a host has vanished while its session waits for a lock. The session is granted the
///   lock, and keeps it for the limit.
/// * A proxy that has its own connection to the server decides itself when to close that connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct IdleLimit {
    seconds: u64,
}

/// The error of a duration that can't be an [`IdleLimit`].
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
    /// Creates a limit of 1 second to 365 days. Servers count whole seconds. A fraction is cut off, so that the session
    /// does not live longer than the limit.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidIdleLimit`] if `limit` is shorter or longer.
    pub fn new(limit: Duration) -> Result<Self, InvalidIdleLimit> {
        const LONGEST: Duration = Duration::from_secs(365 * 24 * 60 * 60);
        let valid = Duration::from_secs(1) <= limit && limit <= LONGEST;
        if valid { Ok(Self { seconds: limit.as_secs() }) } else { Err(InvalidIdleLimit(limit)) }
    }

    pub(crate) fn seconds(self) -> u64 {
        self.seconds
    }
}

/// A session that holds a lock or waits for it, as the server described it at one moment.
///
/// The connection id is always there. The rest comes from the server's process list, which shows the sessions of other
/// users only to accounts with the `PROCESS` privilege (MySQL manual, "Accessing the Process List"). Without that
/// privilege, it is `None`. While other clients read that list, MariaDB occasionally omits a session's database and
/// statement, so that it looks idle.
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
    /// The user that it logged in as.
    pub user: Option<String>,
    /// The host (and port) that it connected from.
    pub host: Option<String>,
    /// Its default database.
    pub database: Option<String>,
    /// The first 1,024 characters of the statement that it runs. `None` also if it is idle, between two statements.
    pub statement: Option<String>,
    /// For how long it has run this statement or been idle, in whole seconds.
    pub state_for: Option<Duration>,
}

impl SessionInfo {
    /// A session of which nothing else is known.
    pub(crate) fn new(connection_id: ConnectionId) -> Self {
        Self { connection_id, user: None, host: None, database: None, statement: None, state_for: None }
    }
}

/// How much of a statement an error message shows.
const SHOWN_CHARS: usize = 80;

impl fmt::Display for SessionInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "connection {}", self.connection_id)?;
        let Some(user) = &self.user else { return Ok(()) };
        write!(f, " ({user}@{}", self.host.as_deref().unwrap_or("?"))?;
        if let Some(database) = &self.database {
            write!(f, ", database {database}")?;
        }
        match &self.statement {
            None => write!(f, ", idle")?,
            Some(statement) => {
                let shown: String = statement.chars().take(SHOWN_CHARS).collect();
                let more = if shown.len() < statement.len() { "…" } else { "" };
                write!(f, ", running `{shown}{more}`")?;
            }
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
    fn a_holder_without_details_is_shown_as_its_id() {
        assert_eq!(SessionInfo::new(42.into()).to_string(), "connection 42");
    }
}
