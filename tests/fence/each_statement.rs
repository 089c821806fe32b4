//! Whichever statement of a token fails, no token is issued twice.

use diesel_named_lock::fence::FenceError;
use testkit::{refusals::refusals, world::*};

use crate::fixture::*;

#[test]
fn a_token_that_was_returned_is_committed() {
    let database = database_with_fences();
    for refusal in refusals(&database.tcp_url()) {
        let (name, mut conn) = (fresh("each"), refusal.connect());
        let issued = conn.with_fenced_lock(&name, SOON, |_, token| Ok::<_, FenceError>(token.get()));
        assert_free_soon(&name);
        drop(conn);
        if let Ok(issued) = issued {
            assert!(token(&mut database.connect(), &name) > issued);
        }
    }
}
