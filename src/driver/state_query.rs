//! Reads the [`SessionState`], by itself or as one more column of another query.

use super::{
    Driver,
    retry::{Failed, query_with_retry},
};
use crate::statement::{
    ping::Ping,
    state::{SessionState, WithState},
};

pub(crate) fn with_state<D: Driver<C>, C, S>(statement: &S) -> WithState<'_, S> {
    WithState { statement, reads_transport: D::uses_mysql_async() }
}

/// Queries the session's state. This may be the crate's first query on the connection, as it is for a job that is never
/// due, so it starts to watch the connection. Later calls can then rule a transaction out without MySQL's test.
pub(crate) async fn read_state<D: Driver<C>, C>(conn: &mut C) -> Result<SessionState, Failed> {
    let is_first = D::start_watching(conn);
    let read = query_with_retry::<D, C, _>(conn, &with_state::<D, C, _>(&Ping)).await;
    if is_first {
        D::after_first_query(conn);
    }
    read.map(|((), state)| state).map_err(|error| Failed { number: None, error })
}
