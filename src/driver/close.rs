//! Closes a borrowed async connection, in any state and without waiting.
//!
//! diesel-async has no function for this purpose. However, mysql_async closes its socket, before any I/O, if a prepared
//! statement is executed without its parameters. Diesel does not reveal which statements a connection has prepared. So
//! the crate remembers the queries that this process has sent, and tries each of them when it needs to close a
//! connection.

use std::{
    any::TypeId,
    cell::Cell,
    pin::pin,
    sync::{LazyLock, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
};

use diesel::{
    IntoSql,
    mysql::Mysql,
    query_builder::{AstPass, QueryFragment, QueryId, bind_collector::RawBytesBindCollector},
    result::QueryResult,
    sql_types::Integer,
};
use diesel_async::SimpleAsyncConnection;
use tokio::task::{consume_budget, unconstrained};

use super::{
    access::{Access, Reborrowed},
    connection::nonblocking::AnyConnection,
};
use crate::statement::{
    backend::{NamedLockBackend, Sql},
    kill::KillOwn,
};

/// The connection argument of the async driver's methods. It is either a bare connection or a [`Closable`] around one.
pub(crate) trait Handle {
    type Conn: AnyConnection;

    fn conn(&mut self) -> &mut Self::Conn;

    /// Remembers a query that is about to be sent, so that `close_socket` can use it later.
    fn remember<Q: Sql>(&mut self, query: &Q) {
        KnownQuery::remember(query);
    }

    /// Returns the query that is most likely to be in the connection's statement cache.
    fn likely_cached(&self) -> Option<KnownQuery> {
        None
    }

    /// Closes the socket. Has no effect unless a remembered query is in the statement cache.
    fn close_socket(&mut self) {
        let (likely, others) = (self.likely_cached(), known_queries().clone());
        let mut queries = likely.into_iter().chain(others).peekable();
        block_socket_io();
        // Try the first query twice, because the first call might stop after it has freed an earlier, uncached
        // statement.
        let _ = queries.peek().copied().into_iter().chain(queries).any(|query| query.close(self.conn()));
    }

    /// Closes the socket if possible, and otherwise asks the server to kill the session.
    ///
    /// The kill is a weaker fallback, which is needed if no statement is prepared. Its statement can't be sent while
    /// rows are arriving. The server does not read the statement while the session waits for a lock. MariaDB refuses
    /// the statement inside an XA transaction, and so does Galera if it has an abort to report.
    fn close_or_kill(&mut self) {
        self.close_socket();
        let _ = poll_once(unconstrained(self.conn().batch_execute(&KillOwn::WithoutCommit.async_sql())));
    }
}

impl<C: AnyConnection> Handle for C {
    type Conn = C;

    fn conn(&mut self) -> &mut C {
        self
    }
}

/// The connection of a section, together with the first query that the section has sent.
pub(crate) struct Closable<P: Access> {
    pub(crate) conn: P,
    first_query: Option<KnownQuery>,
}

impl<P: Access> Closable<P> {
    pub(crate) fn new(conn: P) -> Self {
        Self { conn, first_query: None }
    }

    pub(crate) fn reborrow(&mut self) -> Closable<Reborrowed<'_, P>> {
        Closable { conn: Reborrowed(&mut self.conn), first_query: self.first_query }
    }
}

impl<P: Access<Target: AnyConnection>> Handle for Closable<P> {
    type Conn = P::Target;

    fn conn(&mut self) -> &mut P::Target {
        self.conn.connection()
    }

    fn remember<Q: Sql>(&mut self, query: &Q) {
        if self.first_query.is_none() {
            self.first_query = KnownQuery::remember(query);
        }
    }

    fn likely_cached(&self) -> Option<KnownQuery> {
        self.first_query
    }
}

/// A query that may be in a connection's statement cache.
#[derive(Clone, Copy)]
pub(crate) struct KnownQuery {
    cache_key: TypeId,
    bind_count: usize,
}

/// Returns the queries that this process has sent. The list begins with the ping of diesel-async's pools, which is
/// prepared on most pooled connections before any of our queries.
fn known_queries() -> MutexGuard<'static, Vec<KnownQuery>> {
    static KNOWN: LazyLock<Mutex<Vec<KnownQuery>>> =
        LazyLock::new(|| Mutex::new(KnownQuery::of(&diesel::select(1.into_sql::<Integer>())).into_iter().collect()));
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

impl KnownQuery {
    /// Returns `None` if Diesel does not cache the query by its type.
    fn of<Q: QueryId + QueryFragment<Mysql>>(query: &Q) -> Option<Self> {
        let (cache_key, mut parameters) = (Q::query_id()?, RawBytesBindCollector::new());
        query.collect_binds(&mut parameters, &mut (), &Mysql).ok()?;
        Some(Self { cache_key, bind_count: parameters.binds.len() })
    }

    /// Adds the query to [`known_queries`] unless it is there already.
    fn remember<Q: Sql>(query: &Q) -> Option<Self> {
        let (cache_key, mut known) = (Q::query_id()?, known_queries());
        let found = known.iter().copied().find(|known| known.cache_key == cache_key);
        found.or_else(|| Self::of(query).inspect(|new| known.push(*new)))
    }

    /// Executes the query without its parameters, which closes the socket if the query is in the statement cache.
    ///
    /// Returns `true` if the driver has reported the missing parameters. The driver's errors have no numbers. If their
    /// text changes, the caller merely tries more queries than necessary.
    fn close<C: AnyConnection>(self, conn: &mut C) -> bool {
        CACHE_KEY.set(Some(self.cache_key));
        let executed = poll_once(conn.execute_returning_count(WithoutValues(self.bind_count)));
        matches!(executed, Poll::Ready(Err(error)) if error.to_string().contains("Statement takes"))
    }
}

thread_local! {
    /// The cache key of [`WithoutValues`]. It can't be a field, because `QueryId::query_id` does not take `self`.
    static CACHE_KEY: Cell<Option<TypeId>> = const { Cell::new(None) };
}

/// A statement with the cache key [`CACHE_KEY`] and the given number of parameters. The parameters have no types, so
/// diesel-async passes none of them to mysql_async.
struct WithoutValues(usize);

impl<DB: NamedLockBackend> QueryFragment<DB> for WithoutValues {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        // This text is used only if the key is not in the cache, and must never reach the server. mysql_async refuses
        // the text because it mixes positional and named placeholders.
        out.push_sql("DO ?, :close_connection");
        let mut parameters = RawBytesBindCollector::<DB>::new();
        parameters.binds.resize(self.0, None);
        out.push_bind_collector_data(&parameters)
    }
}

impl QueryId for WithoutValues {
    type QueryId = Self;

    fn query_id() -> Option<TypeId> {
        CACHE_KEY.get()
    }
}

/// Uses up the task's cooperative budget, so that tokio writes nothing to any socket until the task has yielded. Has no
/// effect outside a runtime.
///
/// A session that is waiting for a lock notices a closed socket only if no unread bytes precede the end of the stream.
/// Even the alert that TLS sends on closing would keep the session from noticing the closed socket.
fn block_socket_io() {
    const MORE_THAN_THE_BUDGET: usize = 1024;
    (0..MORE_THAN_THE_BUDGET).find(|_| poll_once(consume_budget()).is_pending());
}

fn poll_once<F: Future>(future: F) -> Poll<F::Output> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}
