//! A blocking transaction that uses cached prepared statements, so that beginning and committing take one round trip
//! each.

use std::num::NonZeroU32;

use diesel::{
    connection::{InstrumentationEvent, TransactionDepthChange, TransactionManager},
    result::{Error, QueryResult},
};

use super::{blocking::Blocking, cache, connection::AnyConnection, transaction_manager::TransactionStatus};
use crate::statement::transaction::{Begin, Commit};

const OUTERMOST: NonZeroU32 = NonZeroU32::MIN;

/// Runs `work` in a transaction, like Diesel's `Connection::transaction`. No transaction may be open yet.
pub(crate) fn run<C: AnyConnection, T>(conn: &mut C, work: impl FnOnce(&mut C) -> QueryResult<T>) -> QueryResult<T> {
    conn.instrumentation().on_connection_event(InstrumentationEvent::begin_transaction(OUTERMOST));
    cache::clear_on_error(conn, |conn| conn.execute_returning_count(&Begin))?;
    Blocking::change_depth(conn, TransactionDepthChange::IncreaseDepth)?;
    match work(conn) {
        Ok(value) => commit(conn).map(|()| value),
        Err(error) => C::TransactionManager::rollback_transaction(conn).and(Err(error)),
    }
}

fn commit<C: AnyConnection>(conn: &mut C) -> QueryResult<()> {
    if Blocking::depth(conn) != Ok(1) {
        // The closure has left a savepoint open, ended the transaction or broken the connection.
        return C::TransactionManager::commit_transaction(conn);
    }
    conn.instrumentation().on_connection_event(InstrumentationEvent::commit_transaction(OUTERMOST));
    let Err(error) = cache::clear_on_error(conn, |conn| conn.execute_returning_count(&Commit)) else {
        return Blocking::change_depth(conn, TransactionDepthChange::DecreaseDepth);
    };
    Err(match C::TransactionManager::rollback_transaction(conn) {
        Ok(()) => error,
        Err(rollback) => Error::RollbackErrorOnCommit { rollback_error: rollback.into(), commit_error: error.into() },
    })
}
