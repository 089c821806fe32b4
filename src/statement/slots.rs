//! Slots behind a turnstile: passing it, and acquiring the first slot that is free.
//!
//! `CASE` evaluates its conditions in their order, and no branch but its own. So the slots are tried in the turn only,
//! and the turnstile is released once, by the branch that has acquired the last slot. `ELT` is used as in
//! [`GetLocks`](super::several::GetLocks).

use diesel::{
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::{BigInt, Double, Nullable, Unsigned},
};

use super::{Statement, backend::NamedLockBackend, not_cached, push_name};
use crate::{
    name::{LockName, family::FamilyKind, slots::Slots},
    session::ConnectionId,
};

/// The server's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Response {
    /// The session holds this slot now, and did not before. 0 is the first slot. If it is the last one, the turnstile
    /// was released.
    Slot(usize),
    /// The session holds this slot now, but did not hold the turnstile that it should have released.
    SlotWithoutTurnstile(usize),
    /// No slot is free. The session holds the turnstile.
    Full,
    /// Another session holds the turnstile. Nothing was acquired.
    Busy,
    /// The session already held one of the locks. Nothing was added.
    HeldBefore,
    /// The session holds the turnstile now, unless it held it before: its `pseudo_thread_id` is set.
    UnderPseudoId,
    /// **Anything may be held.**
    Unclear,
}

const HELD_BEFORE: i64 = -1;
const BUSY: i64 = -2;
const UNDER_PSEUDO_ID: i64 = -3;

/// More than there are attempts. Multiplies the number of the attempt.
const WITHOUT_TURNSTILE: i64 = 1000;

/// In milliseconds: no limit to a statement that does not wait for long. The session's own `max_execution_time` may be
/// shorter.
const TIME_LIMIT: u32 = 60_000;

/// `slot` returns the slot of an attempt, of which the first is 0.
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

/// The number of the attempt that has just acquired its slot. If it is the last slot, the turnstile is released.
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

/// The rest of a `CASE`: each of the slots, without waiting.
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

/// Passes the turnstile and acquires a slot, if both are free. Never waits.
///
/// If the slot is the last one that is wanted, the turnstile is released. Otherwise it is held.
///
/// There are always `SIZE` attempts, so that the statement has a static id (see `driver::close`). Those beyond the
/// slots repeat the last one, which is not free then.
pub(crate) struct Enter<'a, const SIZE: usize, const IS_LAST: bool>(pub(crate) &'a Slots);

/// The response to [`Enter`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entered {
    pub(crate) response: Response,
    /// The value of `CONNECTION_ID()`.
    pub(crate) session: ConnectionId,
    /// The session that holds a slot which there should not be.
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
        Entered { response, session: ConnectionId::from_column(session), beyond: beyond.map(ConnectionId::from_column) }
    }
}

/// Pauses, and then acquires the first slot that is free. For the session that holds the turnstile.
///
/// MariaDB pauses by waiting for one of the slots, so it wakes up at once if that becomes free. Also, a `SLEEP` there
/// may survive a `KILL` by two seconds. MySQL waits for whole seconds only, so it sleeps.
pub(crate) struct TakeSlot<'a> {
    pub(crate) slots: &'a Slots,
    /// Those that this session does not hold. The first one is waited for.
    pub(crate) candidates: &'a [usize],
    /// In seconds.
    pub(crate) pause: f64,
    pub(crate) is_last: bool,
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
        push_attempts(&mut out, self.slots, self.candidates.iter().copied(), self.is_last)?;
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
        (read(response, |attempt| self.candidates.get(attempt).copied()), ConnectionId::from_column(session))
    }
}

/// Finds the first of these locks that the session holds.
pub(crate) struct FirstHeld<'a> {
    pub(crate) names: &'a [LockName],
    /// The id by which other sessions see this one.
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

/// Checks whether any of the slots is free, and no writer is seen to wait for it: see [`Slots::all_names`].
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

/// Counts how many of these locks the session holds.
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
    /// Their number, and the value of `CONNECTION_ID()`.
    type Response = (usize, ConnectionId);

    fn read(&self, (count, session): Self::Row) -> Self::Response {
        (usize::try_from(count).unwrap_or_default(), ConnectionId::from_column(session))
    }
}

// Cached by their texts, which differ with the number of names, and with whether it is the last slot. `FirstHeld` is
// rare.
not_cached!(TakeSlot<'_>, FirstHeld<'_>, IsAnyFree<'_>, CountHeld<'_>);
