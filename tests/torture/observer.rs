//! Sees what is sent on a connection, and so whether its session is killed from within, and after what.

use std::{collections::VecDeque, mem::ManuallyDrop, time::Duration};

use diesel::{
    Connection, MysqlConnection,
    connection::{Instrumentation, InstrumentationEvent},
    result::{ConnectionError, Error},
};
use libtest_mimic::Trial;

use crate::{
    held_locks::holds_any,
    history::{Closed, GivenUp, SelfKill},
    manager::{PING, retry_on_error},
    message::Message,
    subject::all_locks,
    tasks::dropping::record_if_dropping,
};

/// As many attempts as this crate makes at a query. After that many, the query counts as failed.
const ATTEMPTS: usize = 20;

/// So many statements are remembered, and so many of them told.
const MAX_KEPT: usize = 3 * ATTEMPTS;
const MAX_REPORTED: usize = 8;

/// Before the error of one that failed.
const FAILED: &str = " FAILED: ";

/// In the statements that close an async connection.
const CLOSE: &str = ":close_connection";

/// So many characters of each: those about an exclusive lock have many names.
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
    /// The first statement for a permit.
    Enter,
    /// A later one.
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

    /// The time for a check-out was up while the pool tested this connection, perhaps once more because the test was
    /// interrupted: deadpool drops it then.
    fn is_in_checkout_test(&self) -> bool {
        let has_succeeded = |sent: &Sent| sent.is_finished && !sent.text.contains(FAILED);
        self.sent.back().is_some_and(|sent| sent.text.starts_with(PING) && !has_succeeded(sent))
    }

    /// Whether a statement is in flight, or is about to be repeated: after a failure, or after a look for a free slot.
    fn is_acquiring(&self) -> bool {
        let last = self.sent.back().filter(|sent| !sent.text.contains(CLOSE));
        last.is_some_and(|sent| {
            !sent.is_finished || sent.text.contains(FAILED) || sent.text.contains(" OR IS_USED_LOCK(")
        })
    }

    /// Whether an acquire had no clear response, and the lock is held: nobody can tell whether an outer section
    /// acquired it.
    ///
    /// If the first statement for a permit had a clear response, it is known what was held before, so the later ones
    /// leave no doubt.
    ///
    /// The statements show that the query got a response: one that was not is asked again, up to the bound.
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

    /// Whether another session sees that this one holds a lock that it has asked for.
    fn holds(&self, get_lock: &str) -> bool {
        let is_requested =
            |name: &&str| get_lock.contains(*name) || get_lock.contains(&format!("{:?}", name.as_bytes()));
        // On a connection of its own each time, which the fault injector may interrupt, too.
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

/// A connection that was owned is closed.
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
            // The probe of the statement cache follows any failure, and says nothing about it.
            InstrumentationEvent::StartQuery { query, .. } | InstrumentationEvent::FinishQuery { query, .. }
                if query.to_string().contains("@diesel_named_lock_probe") => {}
            InstrumentationEvent::StartQuery { query, .. } => {
                let text = query.to_string();
                if text.contains(CLOSE) && self.is_acquiring() && !record_if_dropping(self.connection) {
                    // A pool continued the acquire of a dropped task, and nobody else wanted the lock.
                    self.killed = true;
                    Message::GivenUp(GivenUp { connection: self.connection, free_after: Duration::ZERO }).send();
                }
                if text.starts_with("KILL IF(GET_LOCK(") && !record_if_dropping(self.connection) && !self.killed {
                    self.report_self_kill();
                }
                self.sent(text);
            }
            InstrumentationEvent::FinishQuery { error, .. } => self.finished(error),
            _ => {}
        }
    }
}

/// A check-out that ends between two attempts of the pool's test ends in that test, too.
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
            // Not dropped: it would tell that its connection is closed.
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
