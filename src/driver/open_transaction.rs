//! Answers whether the server has a transaction open for a session. No other module asks the server about that.
//!
//! Diesel knows only its own transactions. A *raw transaction* is one that raw SQL, a procedure or `SET autocommit = 0`
//! has begun. MariaDB reports an open transaction in the [`SessionState`], which costs no round trip. MySQL needs a
//! separate statement, so its last answer is remembered until the connection's hook sees SQL that may change it.
//!
//! A session that begins without autocommit, or that chains its commits, is nearly always inside a transaction, and its
//! application expects that. Such a session is not [checked](is_checked).

use diesel::result::QueryResult;

use super::{
    Driver,
    retry::{Failed, GENERAL_ERROR, RetryOn, has_state, retry},
    state_query::read_state,
};
use crate::statement::{
    classify::Class,
    diagnostics::NOT_RECORDED,
    state::SessionState,
    transaction::{FailInTransaction, IN_TRANSACTION},
};

/// What the server has last reported about a raw transaction, as long as nothing can have changed that.
#[derive(Default, Clone, Copy, PartialEq)]
enum RawTransaction {
    #[default]
    Unknown,
    Absent,
    Open,
}

/// What is remembered about a session's transactions. The connection's hook keeps this up to date.
#[derive(Default)]
pub(super) struct Memory {
    raw: RawTransaction,
    /// Whether a section has found autocommit on.
    had_autocommit: bool,
    /// Whether a section has found that the server is MySQL.
    is_mysql: bool,
}

impl Memory {
    /// Records a statement. `is_known` is set if it comes from this crate or from Diesel's transaction manager, neither
    /// of which begins a raw transaction.
    pub(super) fn record_statement(&mut self, is_known: bool, class: impl FnOnce() -> Class) {
        let is_at_stake = self.raw == RawTransaction::Open || self.raw == RawTransaction::Absent && !is_known;
        if is_at_stake && class() >= Class::Setting {
            self.raw = RawTransaction::Unknown;
        }
    }

    /// Records a failed statement. Any error may have ended a transaction. If the statement came from Diesel's
    /// transaction manager, a transaction may be open that Diesel considers ended, as after a refused async `COMMIT`.
    pub(super) fn record_failure(&mut self, is_of_transaction_manager: bool) {
        if is_of_transaction_manager || self.raw == RawTransaction::Open {
            self.raw = RawTransaction::Unknown;
        }
    }
}

/// Returns whether a raw transaction is a mistake in this session.
pub(crate) fn is_checked<D: Driver<C>, C>(conn: &mut C, state: SessionState) -> bool {
    let had_autocommit = D::with_history(conn, |history| {
        history.transactions.is_mysql = !state.is_mariadb();
        history.transactions.had_autocommit |= state.autocommit;
        history.transactions.had_autocommit
    });
    (state.autocommit || had_autocommit == Some(true)) && !state.chains_commits && !D::is_in_test_transaction(conn)
}

/// Returns whether a raw transaction is open, if that is known without asking the server.
pub(crate) fn remembered<D: Driver<C>, C>(conn: &mut C) -> Option<bool> {
    let raw = D::with_history(conn, |history| history.transactions.raw)?;
    (raw != RawTransaction::Unknown).then_some(raw == RawTransaction::Open)
}

/// Remembers the server's answer, which makes the hook inspect the application's next statements. Without autocommit,
/// any statement may begin a transaction, so nothing is remembered.
pub(crate) fn remember<D: Driver<C>, C>(conn: &mut C, state: SessionState, is_open: bool) {
    let raw = if is_open { RawTransaction::Open } else { RawTransaction::Absent };
    D::with_history(conn, |history| {
        history.transactions.raw = if state.autocommit { raw } else { RawTransaction::Unknown }
    });
}

/// Returns whether a raw transaction is open, given the `state` that the last query has returned.
pub(crate) async fn is_open<D: Driver<C>, C>(conn: &mut C, state: SessionState) -> QueryResult<bool> {
    if let Some(is_open) = state.in_transaction {
        return Ok(is_open);
    }
    if state.autocommit && remembered::<D, C>(conn) == Some(false) {
        return Ok(false);
    }
    D::prepare_for_set(conn);
    let is_open = ask::<D, C>(conn, None).await?;
    if !is_open {
        remember::<D, C>(conn, state, false);
    }
    Ok(is_open)
}

/// Asks the server whether a transaction of either kind is open, in one round trip if a section has run.
pub(crate) async fn ask_now<D: Driver<C>, C>(conn: &mut C) -> QueryResult<bool> {
    let reported = match D::with_history(conn, |history| history.transactions.is_mysql) {
        Some(true) => None,
        _ => read_state::<D, C>(conn).await.map_err(|failed| failed.error)?.in_transaction,
    };
    ask::<D, C>(conn, reported).await
}

/// Returns whether a transaction of either kind is open.
///
/// `reported` is the value of `@@in_transaction` from the last query. MySQL has no such variable, so `reported` is
/// `None` there. This function then sends a test statement, which fails if a transaction is open.
pub(crate) async fn ask<D: Driver<C>, C>(conn: &mut C, reported: Option<bool>) -> QueryResult<bool> {
    if let Some(is_open) = reported {
        return Ok(is_open);
    }
    let tested = retry!(
        D,
        conn,
        RetryOn::UnknownError,
        match D::execute(conn, FailInTransaction).await {
            // A C client library gives its own errors the same SQLSTATE, so only mysql_async needs no error number.
            Err(error) if D::uses_mysql_async() && has_state(&error, GENERAL_ERROR) => Ok(true),
            result => result.map(|()| false),
        }
    );
    match tested {
        Err(Failed { number: Some(IN_TRANSACTION | NOT_RECORDED), .. }) => Ok(true),
        tested => tested.map_err(|failed| failed.error),
    }
}
