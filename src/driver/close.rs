//! Closes an async connection that is only borrowed, in any state and without waiting.
//!
//! diesel-async has no function for that. But mysql_async closes its socket, before any I/O, if a prepared statement is
//! executed without its parameters. So a section remembers the first statement that it prepares.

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
    session::kill_own,
};

/// What the async driver works on: a connection, or a [`Closable`] around one.
pub(crate) trait Handle {
    type Conn: AnyConnection;

    fn conn(&mut self) -> &mut Self::Conn;

    /// Notes a query that is about to be sent.
    fn remember<Q: Sql>(&mut self, _query: &Q) {}

    /// Closes the socket, if a remembered query is prepared.
    fn close_socket(&mut self) {}

    /// Closes the connection. If nothing is prepared, this can only ask the server to kill the session. That can't be
    /// sent while rows arrive, and is not read while the session waits for a lock.
    fn hang_up(&mut self) {
        self.close_socket();
        let _ = poll_once(unconstrained(self.conn().batch_execute(&kill_own())));
    }
}

impl<C: AnyConnection> Handle for C {
    type Conn = C;

    fn conn(&mut self) -> &mut C {
        self
    }
}

/// The connection of a section, with the statement that can close it.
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
            // The first call may get no further than freeing an uncached statement.
            execute(self.conn.connection(), self.bind_count);
            execute(self.conn.connection(), self.bind_count);
        }
    }
}

/// Counts the parameters once for each type of query, since that allocates.
fn bind_count(id: TypeId, query: &dyn QueryFragment<Mysql>) -> usize {
    static COUNTS: Mutex<BTreeMap<TypeId, usize>> = Mutex::new(BTreeMap::new());
    *COUNTS.lock().unwrap_or_else(PoisonError::into_inner).entry(id).or_insert_with(|| {
        let mut parameters = RawBytesBindCollector::new();
        query.collect_binds(&mut parameters, &mut (), &Mysql).map_or(0, |()| parameters.binds.len())
    })
}

/// Has the cache key of `Q`, and this many parameters. They have no types, so diesel-async passes none of them on.
struct WithoutValues<Q>(usize, PhantomData<Q>);

impl<DB: NamedLockBackend, Q> QueryFragment<DB> for WithoutValues<Q> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        // If `Q` is not in the cache, nothing may be sent. mysql_async refuses a text with both kinds of placeholders.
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

/// Uses up the task's budget, so that tokio writes nothing to a socket until the task has yielded. Has no effect
/// outside a runtime.
///
/// A waiting session notices a closed socket only if no unread byte precedes the end, not even the closing alert of
/// TLS.
fn block_socket_io() {
    const MORE_THAN_THE_BUDGET: usize = 1024;
    (0..MORE_THAN_THE_BUDGET).find(|_| poll_once(consume_budget()).is_pending());
}

fn poll_once<F: Future>(future: F) -> Poll<F::Output> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}
