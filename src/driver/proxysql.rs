//! Keeps batches of several statements working behind ProxySQL.
//!
//! Diesel switches multi-statement mode on for each batch. After one of this crate's prepared `SET` statements,
//! ProxySQL 2.7.1 locks the session to its hostgroup and no longer passes that switch on, so a batch of several
//! statements fails with a syntax error. The fault does not occur if any batch has run before the `SET`.

use diesel::result::QueryResult;

use super::{
    abort::{self, Sent},
    blocking::{Blocking, ready},
    connection::AnyConnection,
};

/// Sends a batch that does nothing, which takes three round trips. Call this before a prepared `SET`.
///
/// Any error but an [abort] is ignored, because the caller's own statements may still work. For example, a Galera node
/// without a majority refuses `DO`, but accepts `SET`.
pub(crate) fn keep_batches_working<C: AnyConnection>(conn: &mut C) -> QueryResult<()> {
    let sent = conn.batch_execute("DO 0");
    ready(abort::pass_on::<Blocking, C, _>(conn, sent, Sent::AsText)).map(drop)
}
