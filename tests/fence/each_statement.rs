//! Makes each statement of `next_token` fail in turn, and tests that no token is issued twice.

use diesel::connection::SimpleConnection;
use diesel_named_lock::{NamedLockExt, fence};
use testkit::{common::*, statement_failures::statement_failures};

use crate::fixture::*;

#[test]
fn a_token_that_was_returned_is_committed() {
    let database = database_with_fences();
    for before in ["DO 0", "BEGIN"] {
        for failure in statement_failures(&database.tcp_url()) {
            let (name, mut conn) = (unique_name("each"), failure.connect());
            let issued = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
                conn.batch_execute(before)?;
                fence::next_token(conn, &name)
            });
            assert_free_soon(&name);
            drop(conn);
            if let Ok(issued) = issued {
                assert!(token(&mut database.connect(), &name) > issued.get());
            }
        }
    }
}
