//! Closes a borrowed async connection, in any state and without waiting.
//!
//! diesel-async has no function for this purpose. However, mysql_async closes its socket, before any I/O, if a prepared
//! statement is executed without its parameters. So a section remembers the first statement that it prepares, and
//! executes that statement without parameters when it needs to close the connection.

use std::{
    any::TypeId,
    collections::BTreeMap,
    marker::PhantomData,
    pin::pin,
    sync::{Mutex, PoisonError},
    task::{Context, Poll, Waker},
};

use diesel::{
    mysql::Mysql,
    query_builder::{AstPass, QueryFragment, QueryId, bind_collector::RawBytesBindCollector},
    result::QueryResult,
};
use diesel_async::{AsyncConnectionCore, SimpleAsyncConnection};
use tokio::task::{consume_budget, unconstrained};

use super::{
    access::{Access, Reborrowed},
    connection::nonblocking::AnyConnection,
};
use crate::statement::{
    backend::{NamedLockBackend, Sql},
    session::KillOwn,
};

/// The connection argument of the async driver's methods. It is either a bare connection or a [`Closable`] around one.
pub(crate) trait Handle {
    type Conn: AnyConnection;

    fn conn(&mut self) -> &mut Self::Conn;

    /// Remembers a query that is about to be sent, so that `close_socket` can use it later.
    fn remember<Q: Sql>(&mut self, _query: &Q) {}

    /// Closes the socket. Has no effect unless the remembered query is in the statement cache.
    fn close_socket(&mut self) {}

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

/// The connection of a section, together with a remembered statement that can be used to close its socket.
pub(crate) struct Closable<P: Access> {
    pub(crate) conn: P,
    execute_without_values: Option<fn(&mut P::Target, usize)>,
    bind_count: usize,
}

impl<P: Access> Closable<P> {
    pub(crate) fn new(conn: P) -> Self {
        Self { conn, execute_without_values: None, bind_count: 0 }
    }

    pub(crate) fn reborrow(&mut self) -> Closable<Reborrowed<'_, P>> {
        let Self { execute_without_values, bind_count, .. } = *self;
        Closable { conn: Reborrowed(&mut self.conn), execute_without_values, bind_count }
    }
}

impl<P: Access<Target: AnyConnection>> Handle for Closable<P> {
    type Conn = P::Target;

    fn conn(&mut self) -> &mut P::Target {
        self.conn.connection()
    }

    fn remember<Q: Sql>(&mut self, query: &Q) {
        if self.execute_without_values.is_none()
            && let Some(id) = Q::query_id()
        {
            self.bind_count = bind_count(id, query);
            self.execute_without_values = Some(|conn, count| {
                let _ = poll_once(conn.execute_returning_count(WithoutValues::<Q>(count, PhantomData)));
            });
        }
    }

    fn close_socket(&mut self) {
        if let Some(execute) = self.execute_without_values {
            block_socket_io();
            // Execute twice, because the first call might stop after it has freed an earlier, uncached statement.
            execute(self.conn.connection(), self.bind_count);
            execute(self.conn.connection(), self.bind_count);
        }
    }
}

/// Returns the number of parameters of `query`. The result is cached per query type, because counting allocates.
fn bind_count(id: TypeId, query: &dyn QueryFragment<Mysql>) -> usize {
    static COUNTS: Mutex<BTreeMap<TypeId, usize>> = Mutex::new(BTreeMap::new());
    *COUNTS.lock().unwrap_or_else(PoisonError::into_inner).entry(id).or_insert_with(|| {
        let mut parameters = RawBytesBindCollector::new();
        query.collect_binds(&mut parameters, &mut (), &Mysql).map_or(0, |()| parameters.binds.len())
    })
}

/// A statement with the cache key of `Q` and the given number of parameters. The parameters have no types, so
/// diesel-async passes none of them to mysql_async.
struct WithoutValues<Q>(usize, PhantomData<Q>);

impl<DB: NamedLockBackend, Q> QueryFragment<DB> for WithoutValues<Q> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        // This text is used only if `Q` is not in the cache, and must never reach the server. mysql_async refuses the
        // text because it mixes positional and named placeholders.
        out.push_sql("DO ?, :close_connection");
        let mut parameters = RawBytesBindCollector::<DB>::new();
        parameters.binds.resize(self.0, None);
        out.push_bind_collector_data(&parameters)
    }
}

impl<Q: QueryId> QueryId for WithoutValues<Q> {
    type QueryId = Q::QueryId;
    const HAS_STATIC_QUERY_ID: bool = true;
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
