//! Records the statements that a connection sends. When a session kills itself or is closed, the observer reports its
//! last statements to the parent process.

use std::{collections::VecDeque, mem::ManuallyDrop, time::Duration};

use diesel::{
    Connection, MysqlConnection,
    connection::{Instrumentation, InstrumentationEvent},
    result::{ConnectionError, Error},
};
use libtest_mimic::Trial;
use testkit::interrupting::KILL_BY_ROLLBACK;

use crate::{
    held_locks::holds_any,
    history::{Closed, GivenUp, SelfKill},
    manager::{PING, retry_on_error},
    message::Message,
    subject::all_locks,
    tasks::dropping::record_if_dropping,
};

/// The number of attempts that this crate makes at a query before it treats the query as failed.
const ATTEMPTS: usize = 20;

/// An observer keeps the last `MAX_KEPT` statements, and includes the last `MAX_REPORTED` of them in a report.
const MAX_KEPT: usize = 3 * ATTEMPTS;
const MAX_REPORTED: usize = 8;

/// Separates the text of a failed statement from its error message.
const FAILED: &str = " FAILED: ";

/// Identifies the statement with which this crate closes an async connection.
const CLOSE: &str = ":close_connection";

/// Reported statements are cut to this many characters, because those for an exclusive lock list many names.
const MAX_LENGTH: usize = 2_000;

pub struct Observer {
    connection: u64,
    url: String,
    sent: VecDeque<Sent>,
    killed: bool,
}

struct Sent {
    kind: StatementKind,
    text: String,
    is_finished: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StatementKind {
    GetLock,
    /// The first statement of an acquire of a permit.
    Enter,
    /// Any later statement that tries to acquire a permit.
    TakeSlot,
    HolderQuery,
    SessionQuery,
    Diagnostics,
    Other,
}

impl StatementKind {
    fn of(text: &str) -> Self {
        match text {
            _ if text.contains("FIELD(CONNECTION_ID()") => Self::Enter,
            _ if text.contains("GET_LOCK(") && text.contains("SLEEP(") => Self::TakeSlot,
            _ if text.contains("GET_LOCK(") && text.contains("RELEASE_LOCK(") => Self::SessionQuery,
            _ if text.contains("GET_LOCK(") => Self::GetLock,
            _ if text.contains("RELEASE_LOCK(") => Self::Other,
            _ if text.contains("IS_USED_LOCK(") => Self::HolderQuery,
            _ if text.contains("@diesel_named_lock_error") => Self::Diagnostics,
            _ => Self::Other,
        }
    }

    fn is_query(self) -> bool {
        matches!(self, Self::HolderQuery | Self::SessionQuery | Self::Diagnostics)
    }
}

impl Observer {
    pub fn new(connection: u64, url: &str) -> Self {
        Self { connection, url: url.to_owned(), sent: VecDeque::with_capacity(MAX_KEPT), killed: false }
    }

    fn sent(&mut self, text: String) {
        if self.sent.len() == MAX_KEPT {
            self.sent.pop_front();
        }
        self.sent.push_back(Sent { kind: StatementKind::of(&text), text, is_finished: false });
    }

    fn finished(&mut self, error: Option<&Error>) {
        let Some(sent) = self.sent.back_mut() else { return };
        sent.is_finished = true;
        sent.text += &error.map_or_else(String::new, |error| format!("{FAILED}{error}"));
    }

    /// Returns whether the last statement is a checkout test's ping that has not succeeded yet. A failed ping is
    /// retried. If the checkout times out before the ping succeeds, deadpool drops the connection.
    fn is_in_checkout_test(&self) -> bool {
        let has_succeeded = |sent: &Sent| sent.is_finished && !sent.text.contains(FAILED);
        self.sent.back().is_some_and(|sent| sent.text.starts_with(PING) && !has_succeeded(sent))
    }

    /// Returns whether a statement is in flight, or is about to be repeated. A statement is repeated after a failure,
    /// and after a search for a free permit.
    fn is_acquiring(&self) -> bool {
        let last = self.sent.back().filter(|sent| !sent.text.contains(CLOSE));
        last.is_some_and(|sent| {
            !sent.is_finished || sent.text.contains(FAILED) || sent.text.contains(" OR IS_USED_LOCK(")
        })
    }

    /// Returns whether the session holds a lock after an acquire that got no clear response. The crate then can't tell
    /// whether an outer section had already acquired that lock.
    ///
    /// Acquiring a permit can take several statements, and only the first one can cause this uncertainty. A clear
    /// response to that statement shows which locks the session held before.
    ///
    /// After an unclear response, the crate sends a follow-up query. This function returns `true` only if that query
    /// succeeded. The crate tries the query up to [`ATTEMPTS`] times, so if there were fewer attempts, the last attempt
    /// succeeded.
    fn was_in_doubt(&self) -> bool {
        let mut sent = self.sent.iter().rev().skip_while(|sent| sent.kind.is_query());
        let Some(Sent { kind: StatementKind::GetLock | StatementKind::Enter, text, .. }) = sent.next() else {
            return false;
        };
        if sent.next().is_some_and(|before| before.kind == StatementKind::Enter) {
            return false;
        }
        let last = self.sent.back().map(|sent| sent.kind);
        let in_a_row = self.sent.iter().rev().take_while(|sent| Some(sent.kind) == last).count();
        last.is_some_and(StatementKind::is_query) && in_a_row < ATTEMPTS && self.holds(text)
    }

    /// Returns whether the observed session holds any lock that the statement `get_lock` names.
    fn holds(&self, get_lock: &str) -> bool {
        let is_requested =
            |name: &&str| get_lock.contains(*name) || get_lock.contains(&format!("{:?}", name.as_bytes()));
        // The fault injector may interrupt this check too, so retry it, with a new connection each time.
        let held = retry_on_error(|| {
            let broken = |error: ConnectionError| Error::QueryBuilderError(error.into());
            let mut conn = MysqlConnection::establish(&self.url).map_err(broken)?;
            holds_any(&mut conn, self.connection, all_locks().filter(is_requested))
        });
        held.unwrap_or(false)
    }

    fn report_self_kill(&mut self) {
        self.killed = true;
        let (connection, at_grant, last) = (self.connection, self.was_in_doubt(), self.last());
        Message::SelfKill(SelfKill { connection, at_grant, last }).send();
    }

    fn last(&self) -> Vec<String> {
        let skipped = self.sent.len().saturating_sub(MAX_REPORTED);
        self.sent.iter().skip(skipped).map(|sent| sent.text.chars().take(MAX_LENGTH).collect()).collect()
    }
}

/// An observer is dropped together with its connection, so this reports that the connection was closed.
impl Drop for Observer {
    fn drop(&mut self) {
        let connection = self.connection;
        if record_if_dropping(connection) {
            return;
        }
        let message = match self.is_in_checkout_test() {
            true => Message::GivenUp(GivenUp { connection, free_after: Duration::ZERO }),
            false => Message::Closed(Closed { connection, last: self.last() }),
        };
        message.send();
    }
}

impl Instrumentation for Observer {
    fn on_connection_event(&mut self, event: InstrumentationEvent<'_>) {
        match event {
            // Ignore the crate's probe of the statement cache. The probe can follow any kind of failure, so it doesn't
            // help to explain why a session was killed.
            InstrumentationEvent::StartQuery { query, .. } | InstrumentationEvent::FinishQuery { query, .. }
                if query.to_string().contains("@diesel_named_lock_probe") => {}
            InstrumentationEvent::StartQuery { query, .. } => {
                let text = query.to_string();
                if text.contains(CLOSE) && self.is_acquiring() && !record_if_dropping(self.connection) {
                    // A task was dropped during an acquire, and the `NamedLockPool` kept waiting for the lock. The pool
                    // now closes the connection, because no other task wants the lock.
                    self.killed = true;
                    Message::GivenUp(GivenUp { connection: self.connection, free_after: Duration::ZERO }).send();
                }
                if text.contains(KILL_BY_ROLLBACK) && !record_if_dropping(self.connection) && !self.killed {
                    self.report_self_kill();
                }
                self.sent(text);
            }
            InstrumentationEvent::FinishQuery { error, .. } => self.finished(error),
            _ => {}
        }
    }
}

/// Tests `Observer::is_in_checkout_test`. A pool retries a failed ping, so the time between two attempts must count as
/// part of the checkout test.
pub fn trial() -> Trial {
    Trial::test("observer_treats_a_checkout_test_as_running_until_its_ping_succeeds", || {
        let interrupted = Error::QueryBuilderError("interrupted".into());
        let begun: &[Option<Option<&Error>>] = &[None];
        for (sent, is_in_checkout_test) in [
            (begun, true),
            (&[Some(Some(&interrupted))], true),
            (&[Some(Some(&interrupted)), None], true),
            (&[Some(None)], false),
            (&[Some(Some(&interrupted)), Some(None)], false),
        ] {
            // Dropping the observer would print a message that its connection was closed.
            let mut observer = ManuallyDrop::new(Observer::new(0, ""));
            for finished in sent {
                observer.sent(format!("{PING} -- binds: []"));
                finished.iter().for_each(|error| observer.finished(*error));
            }
            if observer.is_in_checkout_test() != is_in_checkout_test {
                return Err(format!("{sent:?}").into());
            }
        }
        Ok(())
    })
}
