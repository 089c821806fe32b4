//! The outcome of a section that ran.

use std::time::Duration;

use crate::error::NamedLockError;

/// The outcome of a section that ran: the value of the closure, and whether the section was exclusive to the end.
///
/// Returned by [`NamedLock::section`](crate::NamedLock::section), whose example shows its use.
#[derive(Debug)]
#[non_exhaustive]
#[must_use = "a section whose `error` is `Some` may not have been exclusive, or was rolled back"]
pub struct Section<T> {
    /// The value that the closure returned, even if the lock was lost.
    pub value: T,
    /// The time from the call until the lock was granted. With several locks, this is until the last grant.
    pub waited: Duration,
    /// The time from the grant of the lock until the server confirmed its release.
    pub held: Duration,
    /// The error that was found at the end of the section. `None` if the server confirmed that the session held the
    /// lock to the end and then released the lock.
    ///
    /// [`Lost`](NamedLockError::Lost) and [`ConnectionSwapped`](NamedLockError::ConnectionSwapped) mean that the lock
    /// was lost. [`TransactionLeftOpen`](NamedLockError::TransactionLeftOpen) means that the lock was held to the end,
    /// but the closure left a transaction open. That transaction was rolled back.
    ///
    /// [`Database`](NamedLockError::Database) means that the section ran inside a transaction that Galera has
    /// [aborted](crate::docs::servers_and_proxies#aborted-transactions). Return that error from the transaction.
    pub error: Option<NamedLockError>,
}

impl<T, E> Section<Result<T, E>> {
    /// Converts the section to the result that [`NamedLock::run`](crate::NamedLock::run) would return.
    ///
    /// The closure's error takes precedence over the lock's error. If there are both errors, the lock's error has
    /// already been logged. If there is neither, this returns the closure's value.
    ///
    /// The exception is an aborted transaction, which is returned even if the closure has failed. In that case, `run`
    /// would return the closure's error and kill the session.
    ///
    /// ```no_run
    /// # use diesel::MysqlConnection;
    /// # use diesel_named_lock::{NamedLock, NamedLockError};
    /// # fn send_invoices(_: &mut MysqlConnection) -> Result<u32, NamedLockError> { Ok(0) }
    /// # fn run(conn: &mut MysqlConnection) -> Result<(), NamedLockError> {
    /// let section = NamedLock::new("invoices")?.section(conn, send_invoices)?;
    /// println!("held for {:?}", section.held);
    /// let sent = section.into_result()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns the closure's error or the lock's [`error`](Self::error), as described above.
    pub fn into_result(self) -> Result<T, E>
    where
        E: From<NamedLockError>,
    {
        match (self.value, self.error) {
            (Ok(_), Some(error)) | (_, Some(error @ NamedLockError::Database(_))) => Err(error.into()),
            (value, _) => value,
        }
    }
}

/// Converts the result of a section that does not wait for its lock. Returns `None` if the lock was not free, and the
/// closure's result if the section ran.
pub(crate) fn if_free<T, E>(section: Result<Section<Result<T, E>>, NamedLockError>) -> Result<Option<T>, E>
where
    E: From<NamedLockError>,
{
    match section {
        Ok(section) => section.into_result().map(Some),
        Err(NamedLockError::Timeout { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
