//! The operations that the program `named-lock` shares with the library. They are not part of the API.

use diesel::result::QueryResult;

use crate::{
    driver::{connection::nonblocking::AnyConnection, nonblocking::Nonblocking, state::read_state},
    lock::nonblocking::cancel::{disarm_poison, poison_on_drop},
};
pub use crate::{fence::nonblocking::next_common_token, statement::transport::ACCEPT_TRANSPORT};

/// Queries whether the server is read-only, with the test that a section makes when it acquires its lock.
pub async fn is_read_only<C: AnyConnection>(conn: &mut C) -> QueryResult<bool> {
    let mut conn = poison_on_drop(conn);
    let state = read_state::<Nonblocking, C>(&mut conn).await;
    disarm_poison(conn, state.map(|state| state.is_read_only).map_err(|failed| failed.error))
}
