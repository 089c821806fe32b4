//! The public traits that say which async connections support named locks.

use diesel::mysql::Mysql;
use diesel_async::AsyncConnection;

use crate::statement::backend::NamedLockBackend;

/// A connection of `diesel-async` to MySQL or MariaDB: plain, pooled by bb8 or deadpool, or of a manager of your own.
///
/// Implemented for every such connection. There is nothing to implement by hand. Use it as the bound of functions that
/// accept any of them:
///
/// ```
/// use std::time::Duration;
///
/// use diesel_named_lock::{NamedLockError, nonblocking::{NamedLockConnection, NamedLockExt}};
///
/// async fn restock(conn: &mut impl NamedLockConnection) -> Result<(), NamedLockError> {
///     conn.with_named_lock("shop:stock", Duration::from_secs(5), async |conn| Ok(())).await
/// }
/// ```
///
/// It implies the backend `Mysql`, so such a function can send its own queries. For `AsyncMariadbConnection`, write
/// `NamedLockConnection<Mariadb>`, and for both, [`AnyConnection`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a connection of `diesel-async` that supports named locks",
    note = "pass a connection from `pool.get().await?`, not the pool itself",
    note = "for a blocking connection, use `diesel_named_lock::NamedLockExt`",
    note = "for `AsyncMariadbConnection`, enable the feature `mariadb` of diesel-named-lock"
)]
pub trait NamedLockConnection<DB: NamedLockBackend = Mysql>: AsyncConnection<Backend = DB> {}

impl<C: AnyConnection> NamedLockConnection<C::Backend> for C {}

/// A [`NamedLockConnection`] of any supported backend: `Mysql`, or with the feature `mariadb` also `Mariadb`.
///
/// The functions of this crate take it. There is nothing to implement.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a connection of `diesel-async` that supports named locks",
    note = "pass a connection from `pool.get().await?`, not the pool itself",
    note = "for a blocking connection, use `diesel_named_lock::NamedLockExt`",
    note = "for `AsyncMariadbConnection`, enable the feature `mariadb` of diesel-named-lock"
)]
pub trait AnyConnection: AsyncConnection<Backend: NamedLockBackend> {}

impl<C: AsyncConnection<Backend: NamedLockBackend>> AnyConnection for C {}
