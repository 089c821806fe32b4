//! Limits how many runs wait on the server, so that the runs behind a hung one can't use up its connections.
//!
//! A run needs a *seat* to wait in the server's queue. Seats are numbered named locks that all runs on a server share,
//! and there is one for every three connections that the server allows. If the run's account has its own connection
//! limit, the run also needs one of that account's seats. A run that gets no seat disconnects, and polls (see the
//! module `retries`).
//!
//! Polling never acquires a lock for which other sessions are always waiting, so some seats are reserved (see
//! [`Priority`]).
//!
//! We don't use the library's `Permits` for seats, because a suspended client can block those for everybody.

use diesel::QueryResult;
use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::LockName;

use super::sql;

/// The start of the name of each lock that this module acquires.
const PREFIX: &str = "named-lock:seat";

/// A higher connection limit adds no seats, which limits the size of the statement that tries them all.
const MAX_LIMIT: u64 = 1024;

/// Decides how many of the seats a run may try.
#[derive(Clone, Copy)]
enum Priority {
    /// The run may try three quarters of the seats of an overtaken run.
    Normal,
    /// The run has seen its lock pass to another holder while it polled, and may try one seat for every four
    /// connections. It would otherwise seldom get a seat, because a new run can take each one before its next poll.
    Overtaken,
    /// The run is the *first waiter* of its lock, and may try all seats. So it gets one even beside a pile of runs for
    /// another lock, or beside a few standby workers, which keep their seats indefinitely.
    First,
}

/// The named locks that entitle a session to wait. They are freed with the session, or by [`Seat::release`].
pub struct Seat(Vec<String>);

impl Seat {
    /// Takes a seat for a run that needs the lock `busy`, without waiting. `busy` is `None` if the run needs to wait
    /// for a table. If the result is `None`, the caller must disconnect, because the session may hold a part of a seat.
    /// [`Priority::Overtaken`] explains `was_overtaken`.
    pub async fn take(
        conn: &mut AsyncMysqlConnection,
        busy: Option<&LockName>,
        was_overtaken: bool,
    ) -> QueryResult<Option<Self>> {
        let sql::Limits { for_server, for_account, account_hash, name_hash } = sql::limits(conn, busy).await?;
        let mut held = Vec::new();
        let mut priority = if was_overtaken { Priority::Overtaken } else { Priority::Normal };
        if let Some(hash) = name_hash
            && let Some(first) = sql::acquire_any(conn, vec![format!("{PREFIX}:first:{hash}")]).await?
        {
            held.push(first);
            priority = Priority::First;
        }
        let account_seats = for_account.map(|limit| (format!("{PREFIX}:account:{account_hash}"), limit));
        for (prefix, limit) in account_seats.into_iter().chain([(PREFIX.to_owned(), for_server)]) {
            let seats = (1..=seat_count(limit, priority)).map(|number| format!("{prefix}#{number}"));
            let Some(seat) = sql::acquire_any(conn, seats.collect()).await? else { return Ok(None) };
            held.push(seat);
        }
        Ok(Some(Self(held)))
    }

    /// Frees the seat for another run. A failure is ignored, because the seat is then merely kept until the run ends.
    pub async fn release(self, conn: &mut AsyncMysqlConnection) {
        let _ = sql::release_all(conn, &self.0).await;
    }
}

/// Returns whether the server's lock `name` is a part of a seat.
pub fn is_seat(name: &str) -> bool {
    name.strip_prefix(PREFIX).is_some_and(|rest| rest.starts_with([':', '#']))
}

/// Returns how many seats a run may try if `limit` connections are allowed.
fn seat_count(limit: u64, priority: Priority) -> u64 {
    let limit = limit.min(MAX_LIMIT);
    let count = match priority {
        Priority::Normal => limit / 4 * 3 / 4,
        Priority::Overtaken => limit / 4,
        Priority::First => limit / 3,
    };
    count.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_waiters_get_a_third_of_the_connections_and_others_at_most_a_quarter() {
        let counts = |limit| [Priority::Normal, Priority::Overtaken, Priority::First].map(|it| seat_count(limit, it));
        let expected = [[1, 1, 1], [1, 1, 2], [1, 2, 2], [3, 5, 6], [27, 37, 50], [192, 256, 341]];
        assert_eq!([1, 7, 8, 20, 151, 100_000].map(counts), expected);
    }
}
