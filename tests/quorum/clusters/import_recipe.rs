use diesel::{prelude::*, r2d2::ConnectionManager, result::{DatabaseErrorKind, Error::DatabaseError}};
use diesel_named_lock::{NamedLock, NamedLockError, quorum::{Quorum, QuorumError}};

diesel::table! { imports { id -> Integer, next_batch -> BigInt } }

pub fn import_next_batch(quorum: &Quorum<ConnectionManager<MysqlConnection>>) -> Result<(), QuorumError> {
    quorum.run(&NamedLock::from_static("shop:import"), |conn| {
        conn.transaction(|conn| {
            let import = imports::table.find(1);
            let batch: i64 = import.select(imports::next_batch).first(conn)?;
            import_batch(conn, batch)?;
            diesel::update(import).set(imports::next_batch.eq(batch + 1)).execute(conn)?;
            Ok(())
        })
    })
}

/// Diesel does not expose error numbers, so this looks at the message. Error 1290 names the server's option
/// `--read-only` or `--super-read-only` in every language. Error 1836 says "Running in read-only mode".
pub fn home_was_read_only(error: &QuorumError) -> bool {
    matches!(error, QuorumError::Lock(NamedLockError::Database(DatabaseError(DatabaseErrorKind::Unknown, info)))
        if info.message().contains("read-only"))
}
