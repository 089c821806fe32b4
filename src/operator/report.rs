//! The types that make up a server report, which lists the dangers to named locks that were found on a server.

use std::fmt;

use crate::escape::Escaped;

/// The findings of [`server_report`](super::server_report) about a server. Format it with `{}` to get a human-readable
/// report.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ServerReport {
    /// The server's product, such as MySQL or MariaDB.
    pub product: Product,
    /// The server's response to `VERSION()`.
    pub version: String,
    /// The findings, sorted from the most severe to the least severe.
    pub findings: Vec<Finding>,
}

/// A server that speaks the MySQL protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Product {
    /// MySQL, or a server that can't be distinguished from it.
    MySql,
    /// MariaDB.
    MariaDb,
    /// Amazon Aurora MySQL.
    Aurora,
    /// PingCAP's TiDB.
    TiDb,
    /// Vitess, including PlanetScale.
    Vitess,
}

/// A fact about a server that matters to sections.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The topic.
    pub topic: Topic,
    /// The severity.
    pub severity: Severity,
    /// A description of what was found and of what it means for named locks.
    pub meaning: String,
    /// The recommended action. The string is empty if no action is needed.
    pub advice: String,
}

/// The severity of a [`Finding`]. A more severe value compares as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(clippy::exhaustive_enums, reason = "sections work, fail needlessly, or may not be exclusive")]
pub enum Severity {
    /// The finding is only informational.
    Info,
    /// Sections are exclusive, but some of them will fail unnecessarily. This severity is also used for an unfinished
    /// migration, and if a check could not be completed.
    Warning,
    /// **Sections may not be exclusive on this server.**
    Danger,
}

/// The topic of a [`Finding`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Topic {
    /// Whether a session can hold several named locks at once.
    SeveralLocks,
    /// The server is older than this crate supports, or it is another product that speaks the protocol of MySQL and
    /// MariaDB (TiDB, Vitess, Aurora).
    Compatibility,
    /// A server that refuses writes.
    ReadOnly,
    /// A server that replicates from another one.
    Replica,
    /// A node of a Galera cluster.
    Galera,
    /// A member of a Group Replication group.
    GroupReplication,
    /// Whether a statement outside of a transaction commits what it writes.
    Autocommit,
    /// Whether sessions share the server's threads.
    ThreadPool,
    /// How long a session may be idle.
    IdleTimeout,
    /// How long a statement may run.
    StatementTimeLimit,
    /// A proxy or router between the client and the server.
    Proxy,
    /// A table of this crate in the current database needs an upgrade.
    TableFormat,
    /// A migration in the current database has stopped halfway, and may need a
    /// [repair](crate::docs::migrations#repairing-a-failed-migration). The check needs autocommit, and `SELECT` on
    /// Diesel's table. It takes a migration for stopped if this server's migration lock is free, so it also reports one
    /// that is still running under another lock.
    UnfinishedMigration,
}

impl ServerReport {
    /// Returns the severity of the worst finding.
    ///
    /// ```no_run
    /// # use diesel::{MysqlConnection, QueryResult};
    /// # use diesel_named_lock::operator::{Severity, server_report};
    /// # fn check(conn: &mut MysqlConnection) -> QueryResult<()> {
    /// if server_report(conn)?.max_severity() == Severity::Danger {
    ///     eprintln!("named locks do not protect what they seem to");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn max_severity(&self) -> Severity {
        self.findings.iter().map(|finding| finding.severity).max().unwrap_or(Severity::Info)
    }
}

impl fmt::Display for ServerReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.product, Escaped(&self.version))?;
        self.findings.iter().try_for_each(|finding| write!(f, "\n{finding}"))
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:9}{}", format!("{}:", self.severity), Escaped(&self.meaning))?;
        if !self.advice.is_empty() {
            write!(f, "\n         {}", Escaped(&self.advice))?;
        }
        Ok(())
    }
}

impl fmt::Display for Product {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::MySql => "MySQL",
            Self::MariaDb => "MariaDB",
            Self::Aurora => "Aurora MySQL",
            Self::TiDb => "TiDB",
            Self::Vitess => "Vitess",
        })
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Danger => "DANGER",
        })
    }
}
