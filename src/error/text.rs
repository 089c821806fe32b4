//! Functions that format the variable parts of the messages of [`NamedLockError`](crate::error::NamedLockError).

use std::time::Duration;

use crate::{
    name::LockName,
    value_types::{ConnectionId, SessionInfo},
};

pub(crate) fn held_by(holder: &Option<Box<SessionInfo>>) -> String {
    holder.as_ref().map_or_else(String::new, |holder| format!(", held by {holder}"))
}

/// Formats the three parts of the wait of a pool's section: the time in the queue, the wait for a connection, and the
/// wait on the server.
pub(crate) fn time_breakdown(waited: Duration, in_queue: Duration, in_checkout: Duration) -> String {
    if in_queue + in_checkout == Duration::ZERO {
        return String::new();
    }
    let on_server = waited.saturating_sub(in_queue + in_checkout);
    format_parts(&[(in_queue, IN_QUEUE), (in_checkout, "for a connection of the pool"), (on_server, "on the server")])
}

/// Formats only the time in the queue, for a section that got no connection.
pub(crate) fn time_in_queue(in_queue: Duration) -> String {
    format_parts(&[(in_queue, IN_QUEUE)])
}

const IN_QUEUE: &str = "behind other threads of this process";

/// Formats durations with their labels, as a list in parentheses. Omits durations of less than a millisecond.
fn format_parts(parts: &[(Duration, &str)]) -> String {
    let long = parts.iter().filter(|(time, _)| *time >= Duration::from_millis(1));
    let long: Vec<_> = long.map(|(time, label)| format!("{time:.3?} {label}")).collect();
    if long.is_empty() { String::new() } else { format!(" ({})", long.join(", ")) }
}

pub(crate) fn already_held(name: &LockName, connection_id: Option<ConnectionId>) -> String {
    let name = name.escaped();
    match connection_id {
        Some(id) => format!(
            "named lock `{name}` is already held by this connection ({id}): use another name in the inner section, or \
             make it `reentrant()` if it needs no more than the outer one holds (a shared lock is not upgraded); if there is \
             no outer section, a raw `GET_LOCK` was never released"
        ),
        None => format!(
            "named lock `{name}` is already held or waited for by this thread, in an outer section: use another name in \
             the inner section, or run it `reentrant()` on the connection that the outer closure got"
        ),
    }
}

/// Formats the advice that ends the `Lost` message if a job may have reached its idle limit.
pub(crate) fn keep_alive_advice(idle_limit: Option<Duration>) -> String {
    idle_limit.map_or_else(String::new, |limit| {
        format!("; if the job may leave its connection unused for its idle limit of {limit:?}, use `run_kept_alive`")
    })
}

pub(crate) fn state_of_swapped_session(expected: ConnectionId, ended: bool, failed: bool) -> String {
    match (ended, failed) {
        (true, _) => format!("connection {expected} was killed"),
        (false, false) => format!("connection {expected} no longer seems to hold the lock"),
        (false, true) => format!("connection {expected} COULD NOT BE KILLED and still holds the lock"),
    }
}

pub(crate) fn open_transaction(name: &LockName, depth: u32) -> String {
    let name = name.escaped();
    if depth == 0 {
        return format!(
            "section on named lock `{name}` refused inside a transaction that raw SQL or `autocommit = 0` began, whose \
             view of the data may be older than the lock: lock before the transaction begins, as \
             `with_named_lock_transaction` does; to re-enter a lock there, use `run` and not `run_transaction`; if the \
             connection is from a pool, drop it and check out another one"
        );
    }
    format!(
        "section on named lock `{name}` refused inside a transaction (depth {depth}), whose view of the data may be older \
         than the lock: lock before the transaction begins, as `with_named_lock_transaction` does (a lock on a second \
         connection would still lose updates); take several locks with `NamedLock::all_of`; if an outer section holds the \
         lock, use `reentrant()`; in a job's `run_transaction`, put the section around that call; in a test, replace \
         `test_transaction` by `begin_test_transaction` on a new connection"
    )
}

pub(crate) fn transaction_left_open(name: &LockName, depth: Option<u32>) -> String {
    let name = name.escaped();
    let (levels, fix) = match depth {
        Some(0) => ("begun by raw SQL or `autocommit = 0`".to_owned(), "commit it before the section ends"),
        Some(depth) => (format!("depth {depth}"), "commit it before the section ends (`conn.transaction`)"),
        None => {
            let in_error = "Diesel's transaction manager is in error".to_owned();
            (in_error, "return the error of the `ROLLBACK` from the closure, and drop the connection")
        }
    };
    format!(
        "section on named lock `{name}` left a transaction open ({levels}): it was rolled back before the release; {fix}"
    )
}

#[cfg(test)]
mod tests {
    use std::{error::Error, iter::successors};

    use super::*;
    use crate::error::NamedLockError;
    use crate::nesting::Origin;

    fn ms(time: u64) -> Duration {
        Duration::from_millis(time)
    }

    #[test]
    fn time_breakdown_omits_parts_below_a_millisecond() {
        let instant = Duration::from_nanos(1);
        assert_eq!(time_breakdown(ms(3), Duration::ZERO, Duration::ZERO), "");
        assert_eq!(time_breakdown(ms(3), ms(3), Duration::ZERO), " (3.000ms behind other threads of this process)");
        assert_eq!(time_breakdown(ms(3) + 2 * instant, instant, instant), " (3.000ms on the server)");
        assert_eq!(
            time_breakdown(ms(6), ms(1), ms(2)),
            " (1.000ms behind other threads of this process, 2.000ms for a connection of the pool, 3.000ms on the server)"
        );
        assert_eq!(time_in_queue(instant), "");
    }

    /// Joins the messages along the `source` chain, as an error reporter such as `anyhow` does.
    #[test]
    fn the_cause_appears_once_in_the_error_chain() {
        let name = || LockName::new("shop:stock").unwrap();
        let cause = || diesel::result::Error::QueryBuilderError("out of order".into());
        let no_connection = NamedLockError::NoConnection {
            name: name(),
            waited: ms(1),
            in_queue: Duration::ZERO,
            source: "out of order".into(),
            origin: Origin::here(),
        };
        let errors = [
            no_connection,
            NamedLockError::Refused { name: name(), source: cause() },
            NamedLockError::broken(name(), cause()),
        ];
        for error in &errors {
            let chain = successors(Some(error as &dyn Error), |&error| error.source());
            let report: Vec<_> = chain.map(ToString::to_string).collect();
            let report = report.join(": ");
            assert_eq!(report.matches("out of order").count(), 1, "{report}");
        }
    }
}
