//! Makes each statement of `next_token` fail in turn, and tests that no token is issued twice.

use diesel::connection::SimpleConnection;
use diesel_named_lock::{NamedLockExt, fence};
use testkit::{refusals::refusals, world::*};

use crate::fixture::*;

#[test]
fn a_token_that_was_returned_is_committed() {
    let database = database_with_fences();
    for before in ["DO 0", "BEGIN"] {
        for refusal in refusals(&database.tcp_url()) {
            let (name, mut conn) = (fresh("each"), refusal.connect());
            let issued = conn.with_named_lock(&name, SOON, |conn| {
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
