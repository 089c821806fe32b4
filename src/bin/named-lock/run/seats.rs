//! Limits how many runs wait on the server, so that the runs behind a hung one can't use up its connections.
//!
//! A run may wait in the server's queue only while it holds a *seat*. Seats are numbered named locks that all runs on a
//! server share, and there is one for every four connections that the server allows. If the run's account has its own
//! connection limit, the run also needs one of that account's seats. A run that gets no seat disconnects, and polls
//! (see the module `retries`).
//!
//! Polling never acquires a lock for which other sessions are always waiting, so a quarter of the seats is reserved
//! (see [`Priority`]). The runs behind one hung job don't get those, and so can't keep other jobs from queuing.
//!
//! We don't use the library's `Permits` for seats, because a suspended client can block those for everybody.

use diesel::QueryResult;
use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::LockName;

use super::sql;

/// The start of the name of each lock that this module acquires.
const PREFIX: &str = "named-lock:seat";

/// The largest number of seats. It limits the size of the statement that tries them all.
const MAX_SEATS: u64 = 256;

/// Decides how many of the reserved seats a run may try.
#[derive(Clone, Copy)]
enum Priority {
    /// The run may try none.
    Normal,
    /// The run has seen its lock pass to another holder while it polled, and may try half of them. Without that, it
    /// would seldom get a seat, because a new run can take each seat that becomes free before the next poll.
    Overtaken,
    /// The run is the first waiter for its lock's name, and may try them all.
    First,
}

/// The named locks that entitle a session to wait. They are freed with the session, or by [`Seat::release`].
pub struct Seat(Vec<String>);

impl Seat {
    /// Takes a seat for a run of the lock `name`, without waiting. If the result is `None`, the caller must disconnect,
    /// because the session may hold a part of a seat. `was_overtaken` is explained at [`Priority::Overtaken`].
    pub async fn take(
        conn: &mut AsyncMysqlConnection,
        name: &LockName,
        was_overtaken: bool,
    ) -> QueryResult<Option<Self>> {
        let sql::Limits { for_server, for_account, account_hash, name_hash } = sql::limits(conn, name).await?;
        let first_waiter = sql::acquire_any(conn, vec![format!("{PREFIX}:first:{name_hash}")]).await?;
        let priority = match first_waiter {
            Some(_) => Priority::First,
            None if was_overtaken => Priority::Overtaken,
            None => Priority::Normal,
        };
        let mut held = Vec::from_iter(first_waiter);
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
    let eighths = match priority {
        Priority::Normal => 6,
        Priority::Overtaken => 7,
        Priority::First => 8,
    };
    (MAX_SEATS.min(limit / 4) * eighths / 8).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_at_least_one_seat_and_at_most_one_for_four_connections() {
        let counts = |limit| [Priority::Normal, Priority::Overtaken, Priority::First].map(|it| seat_count(limit, it));
        let expected = [[1, 1, 1], [1, 1, 1], [1, 1, 2], [3, 4, 5], [27, 32, 37], [192, 224, 256]];
        assert_eq!([1, 7, 8, 20, 151, 100_000].map(counts), expected);
    }
}
