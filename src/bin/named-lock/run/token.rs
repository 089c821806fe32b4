//! Issues the fencing token of a run with `--fenced`.

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    LockName,
    cli_support::{next_common_token, shared_turnstile},
    nonblocking::fence::{self, FenceError},
};

use super::options::RunOptions;
use crate::failure::Failure;

/// Returns the next token for the lock `held`, which the session of `conn` must hold.
pub async fn issue(conn: &mut AsyncMysqlConnection, options: &RunOptions, held: &LockName) -> Result<String, Failure> {
    // The table of tokens may have a second counter for this name, under the turnstile of its shared lock. Stored
    // tokens, applications that check them, and other releases of this program may use either counter. So a token must
    // exceed both counters, and must raise both.
    let token = match options.lock_against_shared_runs() {
        Some(_) => next_common_token(conn, [held, &shared_turnstile(held)]).await,
        None => fence::next_token(conn, held).await,
    };
    match token {
        Ok(token) => Ok(token.to_string()),
        Err(FenceError::NoTable { source, .. }) => Err(Failure::no_fences(options.name(), source)),
        Err(error) => Err(Failure::unavailable(error)),
    }
}
