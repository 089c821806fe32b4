//! Abstracts over Diesel's `Mysql` and `Mariadb` backends, so that each statement is written only once.
//!
//! Rust can't express the bound "for every backend". Statements and rows therefore have bounds for both backends, and
//! the methods of [`NamedLockBackend`] select the implementation for one of them.

#[cfg(feature = "async")]
use std::sync::OnceLock;

#[cfg(feature = "mariadb")]
pub(crate) use diesel::mariadb::Mariadb;
#[cfg(not(feature = "mariadb"))]
pub(crate) use diesel::mysql::Mysql as Mariadb;
use diesel::{
    backend::Backend,
    connection::LoadConnection,
    deserialize::FromSqlRow,
    expression::QueryMetadata,
    mysql::{Mysql, MysqlType},
    query_builder::{AstPass, Query, QueryFragment, QueryId, bind_collector::RawBytesBindCollector},
    result::{Error, QueryResult},
    row::Row,
    serialize::ToSql,
    sql_types::{HasSqlType, TypeMetadata},
};
#[cfg(feature = "async")]
use diesel_async::AsyncConnection;

/// A statement that both backends can send.
pub trait Sql: QueryFragment<Mysql> + QueryFragment<Mariadb> + QueryId {}

impl<S: QueryFragment<Mysql> + QueryFragment<Mariadb> + QueryId> Sql for S {}

/// A query that both backends can send, and whose columns they can describe.
///
/// A `where` clause on a trait would have to be repeated by every function that uses the trait. Bounds on the
/// associated types of a supertrait are implied instead, so this trait names the backends through [`Backends`].
pub trait SqlQuery:
    Query
    + Sql
    + Backends<Mysql = Mysql, Mariadb = Mariadb>
    + Backends<Mysql: QueryMetadata<<Self as Query>::SqlType>, Mariadb: QueryMetadata<<Self as Query>::SqlType>>
{
}

impl<Q: Query + Sql> SqlQuery for Q
where
    Mysql: QueryMetadata<Q::SqlType>,
    Mariadb: QueryMetadata<Q::SqlType>,
{
}

/// Names the two backends as associated types of every type, so that [`SqlQuery`] can put bounds on them.
pub trait Backends {
    type Mysql;
    type Mariadb;
}

impl<T> Backends for T {
    type Mysql = Mysql;
    type Mariadb = Mariadb;
}

/// A row that both backends can read.
pub trait FromRow<ST>: FromSqlRow<ST, Mysql> + FromSqlRow<ST, Mariadb> {}

impl<ST, R: FromSqlRow<ST, Mysql> + FromSqlRow<ST, Mariadb>> FromRow<ST> for R {}

pub trait Sealed {}

/// A Diesel backend that supports named locks. `Mysql` is always supported, and `Mariadb` needs the `mariadb` feature.
///
/// This trait can't be implemented outside this crate. You only need to name it in code that is generic over both
/// backends:
///
/// ```
/// use diesel_named_lock::{NamedLockBackend, NamedLockConnection};
///
/// fn restock<DB: NamedLockBackend>(conn: &mut impl NamedLockConnection<DB>) {}
/// ```
#[diagnostic::on_unimplemented(
    message = "named locks are not available on Diesel's backend `{Self}`",
    note = "for a `MultiConnection`, use `NamedLock::run_within`, and run migrations on its MySQL variant",
    note = "for `MariadbConnection` or `AsyncMariadbConnection`, enable the feature `mariadb` of diesel-named-lock"
)]
pub trait NamedLockBackend:
    for<'a> Backend<BindCollector<'a> = RawBytesBindCollector<Self>>
    + TypeMetadata<TypeMetadata = MysqlType>
    + Sealed
    + Send
    + Sync
    + 'static
{
    #[doc(hidden)]
    fn statement<S: Sql>(statement: S) -> impl QueryFragment<Self> + QueryId;

    #[doc(hidden)]
    fn bind<'b, T, V>(out: &mut AstPass<'_, 'b, Self>, value: &'b V) -> QueryResult<()>
    where
        V: ToSql<T, Mysql> + ToSql<T, Mariadb> + ?Sized,
        Mysql: HasSqlType<T>,
        Mariadb: HasSqlType<T>;

    #[doc(hidden)]
    fn load<'c, 'q, C, Q>(conn: &'c mut C, query: Q) -> QueryResult<C::Cursor<'c, 'q>>
    where
        C: LoadConnection<Backend = Self>,
        Q: Query + Sql + 'q,
        Mysql: QueryMetadata<Q::SqlType>,
        Mariadb: QueryMetadata<Q::SqlType>;

    #[cfg(feature = "async")]
    #[doc(hidden)]
    fn load_async<'c, 'q, C, Q>(conn: &'c mut C, query: Q) -> C::LoadFuture<'c, 'q>
    where
        C: AsyncConnection<Backend = Self>,
        Q: Query + Sql + 'q;

    /// Returns the NULL parameters with which async queries are padded. They are built once, because binding them one
    /// by one is slow.
    #[cfg(feature = "async")]
    #[doc(hidden)]
    fn padding() -> &'static RawBytesBindCollector<Self>;

    #[doc(hidden)]
    fn read<'a, ST, R: FromRow<ST>>(row: &impl Row<'a, Self>) -> QueryResult<R>;
}

macro_rules! backend {
    ($backend:ty) => {
        impl Sealed for $backend {}

        impl NamedLockBackend for $backend {
            fn statement<S: Sql>(statement: S) -> impl QueryFragment<Self> + QueryId {
                statement
            }

            fn bind<'b, T, V>(out: &mut AstPass<'_, 'b, Self>, value: &'b V) -> QueryResult<()>
            where
                V: ToSql<T, Self> + ?Sized,
                Self: HasSqlType<T>,
            {
                out.push_bind_param(value)
            }

            fn load<'c, 'q, C, Q>(conn: &'c mut C, query: Q) -> QueryResult<C::Cursor<'c, 'q>>
            where
                C: LoadConnection<Backend = Self>,
                Q: Query + Sql + 'q,
                Self: QueryMetadata<Q::SqlType>,
            {
                conn.load(query)
            }

            #[cfg(feature = "async")]
            fn load_async<'c, 'q, C, Q>(conn: &'c mut C, query: Q) -> C::LoadFuture<'c, 'q>
            where
                C: AsyncConnection<Backend = Self>,
                Q: Query + Sql + 'q,
            {
                conn.load(query)
            }

            #[cfg(feature = "async")]
            fn padding() -> &'static RawBytesBindCollector<Self> {
                static NULLS: OnceLock<RawBytesBindCollector<$backend>> = OnceLock::new();
                NULLS.get_or_init(super::nonce::padding)
            }

            fn read<'a, ST, R: FromSqlRow<ST, Self>>(row: &impl Row<'a, Self>) -> QueryResult<R> {
                R::build_from_row(row).map_err(Error::DeserializationError)
            }
        }
    };
}

backend!(Mysql);
#[cfg(feature = "mariadb")]
backend!(Mariadb);
