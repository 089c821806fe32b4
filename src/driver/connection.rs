//! The public traits for blocking connections that support named locks.

#[cfg(feature = "async")]
pub(crate) mod nonblocking;

use diesel::{connection::LoadConnection, mysql::Mysql};

use crate::statement::backend::NamedLockBackend;

/// A Diesel connection to MySQL or MariaDB, whether standalone, pooled by r2d2, or from your own connection manager.
///
/// This trait is implemented automatically for every such connection. Use it as the bound of a function that accepts
/// any of them:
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
/// By default, the bound implies the `Mysql` backend, so the function can also send its own queries. For
/// `MariadbConnection`, write `NamedLockConnection<Mariadb>`. To accept both backends, use [`AnyConnection`].
///
/// A generic connection can't be passed to a function that takes `&mut MysqlConnection`. If your closure calls such
/// functions, take the pool or its `PooledConnection` instead, as in [the example of a job](crate#a-job).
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

/// A [`NamedLockConnection`] with any supported backend. `Mysql` is always supported, and `Mariadb` needs the `mariadb`
/// feature.
///
/// The functions of this crate use this trait as their bound. It is implemented automatically.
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
