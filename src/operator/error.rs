//! The error type of the `operator` module.

use crate::{escape::Escaped, name::LockName, value_types::ConnectionId};

type Diesel = diesel::result::Error;

/// The error returned by [`named_locks`](crate::operator::named_locks) and [`break_lock`](crate::operator::break_lock).
/// If a privilege or a server setting is missing, the error says what an administrator has to do.
///
/// ```no_run
/// # use diesel::MysqlConnection;
/// use diesel_named_lock::operator::{OperatorError, named_locks};
///
/// # fn show(conn: &mut MysqlConnection) -> Result<(), OperatorError> {
/// match named_locks(conn) {
///     Ok(seen) => println!("{} named locks are held", seen.locks.len()),
///     Err(OperatorError::ListUnavailable { remedy, .. }) => println!("first do this: {remedy}"),
///     Err(error) => return Err(error),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OperatorError {
    /// The server can't list its named locks, because a plugin is missing or a part of the Performance Schema is
    /// switched off.
    #[error("list of named locks is not available on this server, because {reason}: {remedy}")]
    #[non_exhaustive]
    ListUnavailable {
        /// What is missing or switched off.
        reason: &'static str,
        /// The statement or the line of server configuration that enables the missing feature.
        remedy: &'static str,
    },

    /// The connection's account lacks a privilege.
    #[error("account may not {what}; an administrator can allow it: {}", Escaped(.grant))]
    #[non_exhaustive]
    Denied {
        /// The action that the account is not allowed to perform.
        what: &'static str,
        /// A complete `GRANT` statement that gives the account the missing privilege.
        grant: String,
        /// The server's error.
        source: Diesel,
    },

    /// The lock can't be broken, because the caller's own connection holds it. No session was killed.
    #[error(
        "named lock `{}` is held by this connection ({connection_id}): end its section instead of breaking the lock",
        .name.escaped()
    )]
    #[non_exhaustive]
    HeldHere {
        /// The name of the lock.
        name: LockName,
        /// The id of the caller's own session, which holds the lock.
        connection_id: ConnectionId,
    },

    /// The lock can't be broken, because the caller's connection has an open transaction on a Galera node, where `KILL`
    /// would commit that transaction. No session was killed, and the transaction is still open.
    #[error(
        "named lock `{}` was not broken, because on Galera, `KILL` would commit this connection's open \
         transaction: end the transaction first, or use another connection",
        .name.escaped()
    )]
    #[non_exhaustive]
    InTransaction {
        /// The name of the lock.
        name: LockName,
    },

    /// Any other error of Diesel or the server.
    #[error(transparent)]
    Database(#[from] Diesel),
}
