//! A time that is read from the ledger.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use diesel::{
    deserialize::{self, FromSql, FromSqlRow},
    sql_types::BigInt,
};

use crate::statement::backend::NamedLockBackend;

/// The SQL type in which queries return times, as microseconds since 1970.
pub(super) type Micros = BigInt;

/// A point in time according to the server's clock. The ledger stores such times in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, FromSqlRow)]
pub(crate) struct ServerTime(pub(crate) SystemTime);

impl<DB: NamedLockBackend> FromSql<Micros, DB> for ServerTime
where
    i64: FromSql<Micros, DB>,
{
    fn from_sql(value: DB::RawValue<'_>) -> deserialize::Result<Self> {
        let micros = i64::from_sql(value)?;
        let distance = Duration::from_micros(micros.unsigned_abs());
        let instant = if micros < 0 { UNIX_EPOCH.checked_sub(distance) } else { UNIX_EPOCH.checked_add(distance) };
        Ok(Self(instant.ok_or("a time outside the range of this operating system")?))
    }
}
