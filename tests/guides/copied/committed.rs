use diesel::MysqlConnection;
use diesel_named_lock::{NamedLock, NamedLockError};

#[derive(Debug)]
pub enum Failure {
    /// A retry is safe for the database.
    NotCommitted(NamedLockError),
    /// A retry would write twice.
    Committed(NamedLockError),
    /// Read the data before you retry.
    Unknown(NamedLockError),
}

pub fn run_and_classify<T>(
    lock: &NamedLock,
    conn: &mut MysqlConnection,
    work: impl FnOnce(&mut MysqlConnection) -> Result<T, NamedLockError>,
) -> Result<T, Failure> {
    let mut returned_ok = false;
    let result = lock.run_transaction(conn, |conn| work(conn).inspect(|_| returned_ok = true));
    result.map_err(|error| match (returned_ok, &error) {
        (false, _) => Failure::NotCommitted(error),
        (true, NamedLockError::Lost { .. }) => Failure::Committed(error),
        (true, _) => Failure::Unknown(error),
    })
}
