//! The public traits that say which blocking connections support named locks.

#[cfg(feature = "async")]
pub(crate) mod nonblocking;

use diesel::{connection::LoadConnection, mysql::Mysql};

use crate::statement::backend::NamedLockBackend;

/// A Diesel connection to MySQL or MariaDB: plain, pooled by r2d2, or of a manager of your own.
///
/// Implemented for every such connection. There is nothing to implement by hand. Use it as the bound of functions that
/// accept any of them:
///
/// ```
/// use std::time::Duration;
///
/// use diesel_named_lock::{NamedLockConnection, NamedLockError, NamedLockExt};
///
/// fn restock(conn: &mut impl NamedLockConnection) -> Result<(), NamedLockError> {
///     conn.with_named_lock("shop:stock", Duration::from_secs(5), |conn| Ok(()))
/// }
/// ```
///
/// It implies the backend `Mysql`, so such a function can send its own queries. For `MariadbConnection`, write
/// `NamedLockConnection<Mariadb>`, and for both, [`AnyConnection`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a blocking Diesel connection that supports named locks",
    note = "pass a connection from `pool.get()?`, not the pool itself",
    note = "for a `MultiConnection`, or a struct around a connection, use `NamedLock::run_within`",
    note = "in generic code, write the bound `C: NamedLockConnection`, or `C: MigrationExt` for migrations",
    note = "`acquire` takes the connection by value; for a borrowed one, use `run`",
    note = "for `diesel-async`, use the module `nonblocking` (feature `async`), and for migrations its `AsyncConnectionWrapper`",
    note = "for `MariadbConnection`, enable the feature `mariadb` of diesel-named-lock"
)]
pub trait NamedLockConnection<DB: NamedLockBackend = Mysql>: LoadConnection<Backend = DB> {}

impl<C: AnyConnection> NamedLockConnection<C::Backend> for C {}

/// A [`NamedLockConnection`] of any supported backend: `Mysql`, or with the feature `mariadb` also `Mariadb`.
///
/// The functions of this crate take it. There is nothing to implement.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a blocking Diesel connection that supports named locks",
    note = "pass a connection from `pool.get()?`, not the pool itself",
    note = "for a `MultiConnection`, or a struct around a connection, use `NamedLock::run_within`",
    note = "in generic code, write the bound `C: NamedLockConnection`, or `C: MigrationExt` for migrations",
    note = "`acquire` takes the connection by value; for a borrowed one, use `run`",
    note = "for `diesel-async`, use the module `nonblocking` (feature `async`), and for migrations its `AsyncConnectionWrapper`",
    note = "for `MariadbConnection`, enable the feature `mariadb` of diesel-named-lock"
)]
pub trait AnyConnection: LoadConnection<Backend: NamedLockBackend> {}

impl<C: LoadConnection<Backend: NamedLockBackend>> AnyConnection for C {}
