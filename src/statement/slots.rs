//! The statements that acquire the turnstile and the first free slot of a set of permits. `section::slots` describes
//! the protocol and its terms.
//!
//! The statements rely on `CASE` evaluating its conditions in order, and evaluating only the branch that it chooses.
//! This ensures that the slots are tried only while the turnstile is held, and that the turnstile is released once, by
//! the branch that acquires the last wanted slot. `ELT` is used as in [`GetLocks`](super::several::GetLocks).

use diesel::{
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::{BigInt, Double, Nullable, Unsigned},
};

use super::{Statement, backend::NamedLockBackend, no_static_query_id, push_name, several::MAX_BATCH};
use crate::{
    name::{
        LockName,
        family::{FamilyKind, MAX_SLOTS},
        slots::Slots,
    },
    value_types::ConnectionId,
};

/// The server's response to a request for a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Response {
    /// The session has newly acquired the slot with this index, counted from 0. If the section needs no further slot,
    /// the turnstile was released.
    Slot(usize),
    /// The session has acquired the slot with this index. It then tried to release the turnstile, but did not hold it.
    SlotWithoutTurnstile(usize),
    /// No slot is free. The session holds the turnstile.
    Full,
    /// Another session holds the turnstile. Nothing was acquired.
    Busy,
    /// The session already held the turnstile or one of the slots, so nothing was acquired.
    HeldBefore,
    /// The session has acquired the turnstile, but may also have held it before. The statement can't tell, because the
    /// session has set `pseudo_thread_id`.
    UnderPseudoId,
    /// The result was NULL or unexpected. **The session may hold any of the locks.**
    Unclear,
}

const HELD_BEFORE: i64 = -1;
const BUSY: i64 = -2;
const UNDER_PSEUDO_ID: i64 = -3;

/// If a statement could not release the turnstile, it multiplies the number of its successful attempt by this factor.
/// The factor exceeds every attempt's number, so the result is unambiguous.
const WITHOUT_TURNSTILE: i64 = 1000;

/// An execution time limit, in milliseconds, that is far longer than these statements need. Its purpose is to override
/// the session's `max_execution_time`, which may be shorter.
const TIME_LIMIT: u32 = 60_000;

/// Decodes the result of a statement. `slot` maps the index of an attempt, counted from 0, to the slot that it tried.
fn read(response: Option<i64>, slot: impl Fn(usize) -> Option<usize>) -> Response {
    let slot = |number: i64| usize::try_from(number - 1).ok().and_then(&slot);
    match response {
        Some(0) => Response::Full,
        Some(HELD_BEFORE) => Response::HeldBefore,
        Some(BUSY) => Response::Busy,
        Some(UNDER_PSEUDO_ID) => Response::UnderPseudoId,
        Some(number) if number < WITHOUT_TURNSTILE => slot(number).map_or(Response::Unclear, Response::Slot),
        Some(number) => slot(number / WITHOUT_TURNSTILE).map_or(Response::Unclear, Response::SlotWithoutTurnstile),
        None => Response::Unclear,
    }
}

/// Pushes the result for an attempt that has acquired its slot. The result is the attempt's number, counted from 1. If
/// `is_last` is set, the expression also releases the turnstile.
fn push_acquired<'b, DB: NamedLockBackend>(
    out: &mut AstPass<'_, 'b, DB>,
    turnstile: &'b LockName,
    attempt: usize,
    is_last: bool,
) -> QueryResult<()> {
    out.push_sql(&(attempt + 1).to_string());
    if is_last {
        out.push_sql(" * IF(RELEASE_LOCK(");
        push_name(out, turnstile)?;
        out.push_sql(&format!(") <=> 1, 1, {WITHOUT_TURNSTILE})"));
    }
    Ok(())
}

/// Pushes the remaining branches and the end of a `CASE`. Each branch tries to acquire one slot without waiting.
fn push_attempts<'b, DB: NamedLockBackend>(
    out: &mut AstPass<'_, 'b, DB>,
    slots: &'b Slots,
    tried: impl Iterator<Item = usize>,
    is_last: bool,
) -> QueryResult<()> {
    for (attempt, slot) in tried.enumerate() {
        out.push_sql(" WHEN GET_LOCK(");
        push_name(out, &slots.slots()[slot])?;
        out.push_sql(", 0) THEN ");
        push_acquired(out, slots.turnstile(), attempt, is_last)?;
    }
    out.push_sql(" ELSE 0 END");
    Ok(())
}

/// Acquires the turnstile and then a slot, if they are free. Never waits.
///
/// `IS_LAST` means that the section needs only one slot. In that case, the turnstile is released once a slot is
/// acquired. Otherwise the session keeps the turnstile.
///
/// The statement always contains `SIZE` attempts, so that it has a static query id, which `driver::close` needs. If
/// there are fewer slots, the extra attempts repeat the last slot, which was just found to be busy.
pub(crate) struct Enter<'a, const SIZE: usize, const IS_LAST: bool>(pub(crate) &'a Slots);

/// The response to [`Enter`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entered {
    pub(crate) response: Response,
    /// The value of `CONNECTION_ID()`.
    pub(crate) session: ConnectionId,
    /// The holder of the slot whose number is one higher than our last slot's. Only a program that is configured with
    /// more permits acquires that slot.
    pub(crate) beyond: Option<ConnectionId>,
}

impl<const SIZE: usize, const IS_LAST: bool> Enter<'_, SIZE, IS_LAST> {
    fn slot(&self, attempt: usize) -> usize {
        attempt.min(self.0.slots().len() - 1)
    }
}

impl<DB: NamedLockBackend, const SIZE: usize, const IS_LAST: bool> QueryFragment<DB> for Enter<'_, SIZE, IS_LAST> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        let (slots, attempts) = (self.0, (0..SIZE).map(|attempt| self.slot(attempt)));
        out.push_sql("CASE WHEN FIELD(CONNECTION_ID()");
        push_holder(&mut out, slots.turnstile())?;
        attempts.clone().try_for_each(|slot| push_holder(&mut out, &slots.slots()[slot]))?;
        out.push_sql(&format!(") THEN {HELD_BEFORE} ELSE CAST(ELT(1 + GET_LOCK("));
        push_name(&mut out, slots.turnstile())?;
        out.push_sql(&format!(", 0), {BUSY}, CASE WHEN IS_USED_LOCK("));
        push_name(&mut out, slots.turnstile())?;
        out.push_sql(&format!(") <> CONNECTION_ID() THEN {UNDER_PSEUDO_ID}"));
        push_attempts(&mut out, slots, attempts, IS_LAST)?;
        out.push_sql(") AS SIGNED) END, CONNECTION_ID()");
        push_holder(&mut out, &slots.beyond)
    }
}

impl<const SIZE: usize, const IS_LAST: bool> Query for Enter<'_, SIZE, IS_LAST> {
    type SqlType = (Nullable<BigInt>, Unsigned<BigInt>, Nullable<Unsigned<BigInt>>);
}

impl<const SIZE: usize, const IS_LAST: bool> diesel::query_builder::QueryId for Enter<'_, SIZE, IS_LAST> {
    type QueryId = Enter<'static, SIZE, IS_LAST>;
    const HAS_STATIC_QUERY_ID: bool = true;
}

impl<const SIZE: usize, const IS_LAST: bool> Statement for Enter<'_, SIZE, IS_LAST> {
    type Row = (Option<i64>, u64, Option<u64>);
    type Response = Entered;

    fn time_limit(&self) -> Option<u32> {
        Some(TIME_LIMIT)
    }

    fn read(&self, (response, session, beyond): Self::Row) -> Entered {
        let response = read(response, |attempt| (attempt < SIZE).then(|| self.slot(attempt)));
        Entered { response, session: ConnectionId::from(session), beyond: beyond.map(ConnectionId::from) }
    }
}

/// Pauses, and then acquires the first free slot. Only the session that holds the turnstile may send this statement.
///
/// On MariaDB, the pause is a wait for one of the slots, so the pause ends at once if that slot becomes free. Another
/// reason to avoid `SLEEP` on MariaDB is that a `SLEEP` may outlast a `KILL` by two seconds. On MySQL, the statement
/// uses `SLEEP`, because MySQL can wait for a lock only in whole seconds.
pub(crate) struct TakeSlot<'a> {
    pub(crate) slots: &'a Slots,
    /// The indexes of the slots that this session does not hold yet. MariaDB waits for the first of these slots.
    pub(crate) candidates: &'a [usize],
    /// The length of the pause, in seconds.
    pub(crate) pause: f64,
    /// Whether the section needs only one more slot. If so, the turnstile is released when a slot is acquired.
    pub(crate) is_last: bool,
}

impl TakeSlot<'_> {
    /// Returns the slot of each attempt. The last slot is repeated until the number of attempts is a power of two, so
    /// that a connection caches only a few variants of the statement.
    fn attempts(&self) -> impl Iterator<Item = usize> {
        let count = self.candidates.len();
        let size = count.next_power_of_two().max(4);
        (0..size).map(move |attempt| self.candidates[attempt.min(count - 1)])
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for TakeSlot<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("CAST(ELT(2 - GET_LOCK(");
        push_name(&mut out, &self.slots.slots()[self.candidates[0]])?;
        out.push_sql(", (0 /*M! + 1 */) * ");
        DB::bind::<Double, _>(&mut out, &self.pause)?;
        out.push_sql("), ");
        push_acquired(&mut out, self.slots.turnstile(), 0, self.is_last)?;
        out.push_sql(", CASE WHEN SLEEP((1 /*M! - 1 */) * ");
        DB::bind::<Double, _>(&mut out, &self.pause)?;
        out.push_sql(") THEN NULL");
        push_attempts(&mut out, self.slots, self.attempts(), self.is_last)?;
        out.push_sql(") AS SIGNED), CONNECTION_ID()");
        Ok(())
    }
}

impl Query for TakeSlot<'_> {
    type SqlType = (Nullable<BigInt>, Unsigned<BigInt>);
}

impl Statement for TakeSlot<'_> {
    type Row = (Option<i64>, u64);
    type Response = (Response, ConnectionId);

    fn time_limit(&self) -> Option<u32> {
        Some(TIME_LIMIT)
    }

    fn read(&self, (response, session): Self::Row) -> Self::Response {
        (read(response, |attempt| self.attempts().nth(attempt)), ConnectionId::from(session))
    }
}

/// Finds the first lock in `names` that the session holds.
pub(crate) struct FirstHeld<'a> {
    pub(crate) names: &'a [LockName],
    /// The session's real id, as `IS_USED_LOCK` returns it.
    pub(crate) session: u64,
}

fn push_holder<'b, DB: NamedLockBackend>(out: &mut AstPass<'_, 'b, DB>, name: &'b LockName) -> QueryResult<()> {
    out.push_sql(", IS_USED_LOCK(");
    push_name(out, name)?;
    out.push_sql(")");
    Ok(())
}

impl<DB: NamedLockBackend> QueryFragment<DB> for FirstHeld<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("FIELD(");
        DB::bind::<Unsigned<BigInt>, _>(&mut out, &self.session)?;
        self.names.iter().try_for_each(|name| push_holder(&mut out, name))?;
        out.push_sql(")");
        Ok(())
    }
}

impl Query for FirstHeld<'_> {
    type SqlType = BigInt;
}

impl Statement for FirstHeld<'_> {
    type Row = i64;
    type Response = Option<usize>;

    fn is_cached(&self) -> bool {
        false
    }

    fn read(&self, field: i64) -> Option<usize> {
        usize::try_from(field).ok()?.checked_sub(1)
    }
}

/// Checks whether any slot is free.
///
/// For a shared lock, the result is also `false` if one session holds both the turnstile and the last slot. That
/// indicates a writer that is waiting for the other slots (see [`Slots::all_names`]).
pub(crate) struct IsAnyFree<'a>(pub(crate) &'a Slots);

impl<DB: NamedLockBackend> QueryFragment<DB> for IsAnyFree<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("(0");
        for name in self.0.slots() {
            out.push_sql(" OR IS_USED_LOCK(");
            push_name(&mut out, name)?;
            out.push_sql(") IS NULL");
        }
        out.push_sql(")");
        if let (FamilyKind::Shared, Some(last)) = (self.0.kind, self.0.slots().last()) {
            out.push_sql(" AND NOT FIELD(IS_USED_LOCK(");
            push_name(&mut out, last)?;
            out.push_sql(")");
            push_holder(&mut out, self.0.turnstile())?;
            out.push_sql(")");
        }
        Ok(())
    }
}

impl Query for IsAnyFree<'_> {
    type SqlType = BigInt;
}

impl Statement for IsAnyFree<'_> {
    type Row = i64;
    type Response = bool;

    fn read(&self, is_any_free: i64) -> bool {
        is_any_free != 0
    }
}

/// Counts how many of the locks in `names` the session holds.
pub(crate) struct CountHeld<'a> {
    pub(crate) names: &'a [LockName],
}

impl<DB: NamedLockBackend> QueryFragment<DB> for CountHeld<'_> {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("0");
        for name in self.names {
            out.push_sql(" + (IS_USED_LOCK(");
            push_name(&mut out, name)?;
            out.push_sql(") <=> CONNECTION_ID())");
        }
        out.push_sql(", CONNECTION_ID()");
        Ok(())
    }
}

impl Query for CountHeld<'_> {
    type SqlType = (BigInt, Unsigned<BigInt>);
}

impl Statement for CountHeld<'_> {
    type Row = (i64, u64);
    /// The number of locks that the session holds, and the value of `CONNECTION_ID()`.
    type Response = (usize, ConnectionId);

    /// Each number of names is a separate statement, which takes memory on the server. So only the small numbers are
    /// cached, and that of an exclusive section's slots with their turnstile.
    fn is_cached(&self) -> bool {
        self.names.len() <= MAX_BATCH || self.names.len() == MAX_SLOTS as usize + 1
    }

    fn read(&self, (count, session): Self::Row) -> Self::Response {
        (usize::try_from(count).unwrap_or_default(), ConnectionId::from(session))
    }
}

// The SQL of these statements depends on the number of names, and the SQL of `TakeSlot` also depends on `is_last`.
// Diesel therefore caches the statements by their text. `FirstHeld` is not cached at all, because it is rarely used.
no_static_query_id!(TakeSlot<'_>, FirstHeld<'_>, IsAnyFree<'_>, CountHeld<'_>);
