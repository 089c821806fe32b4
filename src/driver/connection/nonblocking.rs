//! The public traits for async connections that support named locks.

use diesel::mysql::Mysql;
use diesel_async::AsyncConnection;

use crate::statement::backend::NamedLockBackend;

/// A `diesel-async` connection to MySQL or MariaDB, whether standalone, pooled by bb8 or deadpool, or from your own
/// connection manager.
///
/// This trait is implemented automatically for every such connection. Use it as the bound of a function that accepts
/// any of them:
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
/// By default, the bound implies the `Mysql` backend, so the function can also send its own queries. For
/// `AsyncMariadbConnection`, write `NamedLockConnection<Mariadb>`. To accept both backends, use [`AnyConnection`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a connection of `diesel-async` that supports named locks",
    note = "pass a connection from `pool.get().await?`, not the pool itself",
    note = "for a blocking connection, use `diesel_named_lock::NamedLockExt`",
    note = "for `AsyncMariadbConnection`, enable the feature `mariadb` of diesel-named-lock"
)]
pub trait NamedLockConnection<DB: NamedLockBackend = Mysql>: AsyncConnection<Backend = DB> {}

impl<C: AnyConnection> NamedLockConnection<C::Backend> for C {}

/// A [`NamedLockConnection`] with any supported backend. `Mysql` is always supported, and `Mariadb` needs the `mariadb`
/// feature.
///
/// The functions of this crate use this trait as their bound. It is implemented automatically.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a connection of `diesel-async` that supports named locks",
    note = "pass a connection from `pool.get().await?`, not the pool itself",
    note = "for a blocking connection, use `diesel_named_lock::NamedLockExt`",
    note = "for `AsyncMariadbConnection`, enable the feature `mariadb` of diesel-named-lock"
)]
pub trait AnyConnection: AsyncConnection<Backend: NamedLockBackend> {}

impl<C: AsyncConnection<Backend: NamedLockBackend>> AnyConnection for C {}
