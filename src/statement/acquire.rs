//! The statements that acquire one lock.
//!
//! The columns have short aliases. Without an alias, a column is named after its whole expression, and that name is
//! copied for each result.

use std::time::Duration;

use diesel::{
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::{BigInt, Double, Integer, Nullable, Unsigned},
};

use super::{
    Statement,
    backend::NamedLockBackend,
    cached, no_static_query_id, push_name,
    state::{SessionState, push_state},
};
use crate::{name::LockName, time::Timeout, value_types::ConnectionId};

/// The server's response to a request for a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Response {
    /// This session now holds the lock, and did not hold it before.
    Granted(ConnectionId),
    /// This session now holds the lock, but may have held it before. The statement can't tell, because the session has
    /// set `pseudo_thread_id`. `CONNECTION_ID()` then does not return the session's real id.
    GrantedUnderPseudoId,
    /// This session already held the lock, so the statement did not acquire it again.
    HeldBefore(ConnectionId),
    /// Another session holds the lock.
    Busy,
    /// The result was NULL, which MariaDB returns after `KILL QUERY` or when a statement time limit expires. **The
    /// session may hold the lock.**
    Unclear,
}

fn read(response: Option<i32>, session: Option<u64>) -> Response {
    match (response, session) {
        (Some(0), _) => Response::Busy,
        (Some(1), Some(session)) => Response::Granted(ConnectionId::from(session)),
        (Some(1), None) => Response::GrantedUnderPseudoId,
        (Some(2), Some(session)) => Response::HeldBefore(ConnectionId::from(session)),
        _ => Response::Unclear,
    }
}

/// Acquires a lock, with a timeout in whole seconds.
///
/// If this session already holds the lock, the statement returns 2 instead of calling `GET_LOCK`. Another call would
/// increase the lock's count, and one release would then not free the lock.
///
/// Most sections use this statement, so it returns the [`SessionState`] in the lowest bits of the session's id. A
/// separate column would make each of those sections slower.
pub(crate) struct GetLock<'a> {
    pub(crate) name: &'a LockName,
    pub(crate) seconds: u32,
    /// As in [`WithState`](super::state::WithState).
    pub(crate) reads_transport: bool,
}

/// Acquires a lock with a fractional timeout on MariaDB, and tries once without waiting on MySQL.
///
/// MySQL would round a fractional timeout. Only MariaDB executes `/*M! … */` (MariaDB manual, "Comment Syntax"), and
/// the statement uses this to multiply the timeout by zero on MySQL. The `bool` in the response says whether the server
/// applied the timeout.
pub(crate) struct GetLockOrTryOnce<'a> {
    pub(crate) name: &'a LockName,
    pub(crate) seconds: f64,
}

/// Acquires a lock on MySQL, with a timeout in milliseconds. The wait ends at an execution time limit of `millis`, or
/// at `GET_LOCK`'s own timeout of `seconds` if that comes first.
///
/// The limit is an optimizer hint, which accepts only a literal, so this statement must not be cached.
pub(crate) struct GetLockOnMysql<'a> {
    pub(crate) name: &'a LockName,
    pub(crate) millis: u32,
    pub(crate) seconds: u32,
}

fn push_get_lock<'b, DB: NamedLockBackend>(out: &mut AstPass<'_, 'b, DB>, name: &'b LockName) -> QueryResult<()> {
    out.push_sql("IF(IS_USED_LOCK(");
    push_name(out, name)?;
    out.push_sql(") = CONNECTION_ID(), 2, GET_LOCK(");
    push_name(out, name)
}

/// Pushes a column that is `CONNECTION_ID()` if the session with that id holds the lock, and NULL otherwise. After a
/// grant, NULL means that the session has set `pseudo_thread_id`. This column must come right after the one that
/// acquires the lock.
pub(super) fn push_session<'b, DB: NamedLockBackend>(
    out: &mut AstPass<'_, 'b, DB>,
    name: &'b LockName,
) -> QueryResult<()> {
    out.push_sql("IF(IS_USED_LOCK(");
    push_name(out, name)?;
    out.push_sql(") = CONNECTION_ID(), CONNECTION_ID(), NULL) id");
    Ok(())
}

impl<DB: NamedLockBackend> QueryFragment<DB> for GetLock<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        push_get_lock(&mut out, self.name)?;
        out.push_sql(", ");
        DB::bind::<Unsigned<Integer>, _>(&mut out, &self.seconds)?;
        // This is the column of `push_session`, with 0 in place of NULL, shifted by `SessionState::BITS`.
        out.push_sql(")) result, (IS_USED_LOCK(");
        push_name(&mut out, self.name)?;
        out.push_sql(") <=> CONNECTION_ID()) * CONNECTION_ID() << 10 | ");
        push_state(&mut out, self.reads_transport);
        out.push_sql(" id");
        Ok(())
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for GetLockOrTryOnce<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        push_get_lock(&mut out, self.name)?;
        out.push_sql(", (0 /*M! + 1 */) * ");
        DB::bind::<Double, _>(&mut out, &self.seconds)?;
        out.push_sql(")) result, ");
        push_session(&mut out, self.name)?;
        out.push_sql(", 0 /*M! + 1 */");
        Ok(())
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for GetLockOnMysql<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("GET_LOCK(");
        push_name(&mut out, self.name)?;
        out.push_sql(&format!(", {}), ", self.seconds));
        push_session(&mut out, self.name)
    }
}

impl Query for GetLock<'_> {
    type SqlType = (Nullable<Integer>, Unsigned<BigInt>);
}

impl Query for GetLockOrTryOnce<'_> {
    type SqlType = (Nullable<Integer>, Nullable<Unsigned<BigInt>>, Integer);
}

impl Query for GetLockOnMysql<'_> {
    type SqlType = (Nullable<Integer>, Nullable<Unsigned<BigInt>>);
}

cached!(GetLock<'_> => GetLock<'static>, GetLockOrTryOnce<'_> => GetLockOrTryOnce<'static>);
no_static_query_id!(GetLockOnMysql<'_>);

impl Statement for GetLock<'_> {
    type Row = (Option<i32>, u64);
    type Response = (Response, SessionState);

    fn wait(&self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }

    fn read(&self, (response, bits): Self::Row) -> (Response, SessionState) {
        let session = Some(bits >> SessionState::BITS).filter(|&session| session != 0);
        (read(response, session), SessionState::from_bits(bits))
    }
}

impl Statement for GetLockOrTryOnce<'_> {
    type Row = (Option<i32>, Option<u64>, i32);
    type Response = (Response, bool);

    fn wait(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }

    fn read(&self, (response, session, has_waited): Self::Row) -> (Response, bool) {
        (read(response, session), has_waited != 0)
    }
}

impl Statement for GetLockOnMysql<'_> {
    type Row = (Option<i32>, Option<u64>);
    type Response = Response;

    fn wait(&self) -> Duration {
        Duration::from_secs(self.seconds.into()).min(Duration::from_millis(self.millis.into()))
    }

    fn is_cached(&self) -> bool {
        false
    }

    fn time_limit(&self) -> Option<u32> {
        Some(self.millis)
    }

    fn read(&self, (response, session): Self::Row) -> Response {
        read(response, session)
    }
}

/// A timeout in a form that can be sent to the server.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Wait {
    /// A whole number of seconds, which both MySQL and MariaDB honour exactly.
    Seconds(u32),
    /// A timeout with a fraction of a second. MariaDB accepts it, but MySQL would round it.
    Millis(u32),
}

/// The timeout that stands for "forever", which is 31 years in seconds. A negative timeout means "forever" only on
/// MySQL, and much larger values overflow on MariaDB.
const LONGEST_WAIT: u32 = 1_000_000_000;

impl Wait {
    pub(crate) const ENDLESS: Self = Self::Seconds(LONGEST_WAIT);
}

impl From<Timeout> for Wait {
    /// Rounds up to whole milliseconds, so that a wait never times out too early.
    fn from(timeout: Timeout) -> Self {
        let Timeout::After(timeout) = timeout else { return Self::Seconds(LONGEST_WAIT) };
        let millis = timeout.as_nanos().div_ceil(1_000_000);
        match u32::try_from(millis) {
            Ok(millis) if millis % 1000 != 0 => Self::Millis(millis),
            // Beyond 49 days, the milliseconds don't fit into a `u32`, so such a timeout is rounded up to whole
            // seconds.
            _ => Self::Seconds(u32::try_from(millis.div_ceil(1000)).map_or(LONGEST_WAIT, |s| s.min(LONGEST_WAIT))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use Wait::{Millis, Seconds};

    fn for_server(timeout: Duration) -> Wait {
        Timeout::After(timeout).into()
    }

    #[test]
    fn zero_tries_once() {
        assert_eq!(for_server(Duration::ZERO), Seconds(0));
    }

    #[test]
    fn whole_seconds_stay_whole() {
        assert_eq!(for_server(Duration::from_secs(1)), Seconds(1));
        assert_eq!(for_server(Duration::from_hours(24)), Seconds(86_400));
    }

    #[test]
    fn fractions_are_kept_to_the_millisecond_and_never_rounded_down() {
        assert_eq!(for_server(Duration::from_millis(300)), Millis(300));
        assert_eq!(for_server(Duration::from_nanos(1)), Millis(1));
        assert_eq!(for_server(Duration::from_micros(1001)), Millis(2));
        assert_eq!(for_server(Duration::from_micros(999_001)), Seconds(1));
    }

    #[test]
    fn the_longest_fraction_is_the_longest_that_fits_a_mysql_time_limit() {
        let longest = Duration::from_millis(u64::from(u32::MAX));
        assert_eq!(for_server(longest), Millis(u32::MAX));
        assert_eq!(for_server(longest + Duration::from_millis(1)), Seconds(4_294_968));
    }

    #[test]
    fn huge_and_endless_timeouts_are_as_long_as_the_servers_can_wait() {
        assert_eq!(for_server(Duration::MAX), Seconds(LONGEST_WAIT));
        assert_eq!(for_server(Duration::from_secs(u64::from(LONGEST_WAIT) + 1)), Seconds(LONGEST_WAIT));
        assert_eq!(Wait::from(Timeout::Never), Seconds(LONGEST_WAIT));
    }

    proptest! {
        #[test]
        fn a_timeout_is_rounded_up_by_less_than_one_unit(secs in 0..u64::from(LONGEST_WAIT), nanos in 0..1_000_000_000u32) {
            let timeout = Duration::new(secs, nanos);
            let (sent, unit) = match for_server(timeout) {
                Seconds(seconds) => (Duration::from_secs(seconds.into()), Duration::from_secs(1)),
                Millis(millis) => (Duration::from_millis(millis.into()), Duration::from_millis(1)),
            };
            prop_assert!(sent >= timeout, "{sent:?}");
            prop_assert!(sent - timeout < unit, "{sent:?}");
            // The timeout is rounded up by less than a millisecond, unless it is too long to express in milliseconds.
            let exact = sent - timeout < Duration::from_millis(1);
            prop_assert!(exact || timeout > Duration::from_millis(u32::MAX.into()), "{sent:?}");
        }

        #[test]
        fn a_longer_timeout_never_becomes_a_shorter_one(one: Duration, other: Duration) {
            let sent = |timeout| match for_server(timeout) {
                Seconds(seconds) => u64::from(seconds) * 1000,
                Millis(millis) => millis.into(),
            };
            prop_assert_eq!(sent(one.max(other)), sent(one).max(sent(other)));
        }
    }
}
