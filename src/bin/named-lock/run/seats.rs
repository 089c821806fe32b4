//! Limits how many runs wait on the server, so that the runs behind a hung one can't use up its connections.
//!
//! A run needs a *seat* to wait in the server's queue. Seats are numbered named locks that all runs on a server share,
//! and there is one for every four connections that the server allows. If the run's account has its own connection
//! limit, the run also needs one of that account's seats. A run that gets no seat disconnects, and polls (see the
//! module `retries`).
//!
//! The *first waiter* of each lock needs no seat. Standby workers keep their seats indefinitely, and polling never
//! acquires a lock for which other sessions are always waiting, so a run that depended on a seat might never start.
//! There are no more first waiters than busy locks.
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

/// The named locks that entitle a session to wait. They are freed with the session, or by [`Seat::release`].
pub struct Seat(Vec<String>);

impl Seat {
    /// Makes the session the first waiter of the lock `busy`, or else takes a seat, without waiting. `busy` is `None`
    /// if the run needs to wait for a table. If the result is `None`, the caller must disconnect, because the
    /// session may hold a part of a seat. [`seat_count`] explains `was_overtaken`.
    pub async fn take(
        conn: &mut AsyncMysqlConnection,
        busy: Option<&LockName>,
        was_overtaken: bool,
    ) -> QueryResult<Option<Self>> {
        let sql::Limits { for_server, for_account, account_hash, name_hash } = sql::limits(conn, busy).await?;
        if let Some(hash) = name_hash
            && let Some(first) = sql::acquire_any(conn, vec![format!("{PREFIX}:first:{hash}")]).await?
        {
            return Ok(Some(Self(vec![first])));
        }
        let mut held = Vec::new();
        let account_seats = for_account.map(|limit| (format!("{PREFIX}:account:{account_hash}"), limit));
        for (prefix, limit) in account_seats.into_iter().chain([(PREFIX.to_owned(), for_server)]) {
            let seats = (1..=seat_count(limit, was_overtaken)).map(|number| format!("{prefix}#{number}"));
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
///
/// A quarter of the seats is reserved for the runs that have seen their lock pass to another holder while they polled.
/// Such a run would otherwise seldom get a seat, because a new run can take each free seat before the next poll.
fn seat_count(limit: u64, was_overtaken: bool) -> u64 {
    let all = MAX_SEATS.min(limit / 4);
    (if was_overtaken { all } else { all * 3 / 4 }).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_at_least_one_seat_and_at_most_one_for_four_connections() {
        let counts = |limit| [false, true].map(|was_overtaken| seat_count(limit, was_overtaken));
        let expected = [[1, 1], [1, 1], [1, 2], [3, 5], [27, 37], [192, 256]];
        assert_eq!([1, 7, 8, 20, 151, 100_000].map(counts), expected);
    }
}
