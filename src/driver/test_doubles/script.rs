//! A fake driver that responds in place of a server, and enumerates all sequences of responses. It tests our protocol,
//! and says nothing about the behaviour of real servers.

use std::{any::Any, collections::HashMap, panic::resume_unwind, time::Duration};

use diesel::{
    connection::TransactionManagerStatus,
    result::{Error, QueryResult},
};

use crate::{
    driver::{Driver, transaction_manager::TransactionStatus},
    statement::{
        Statement,
        backend::{FromRow, Sql, SqlQuery},
        kill::{Kill, KillOwn},
        timeouts::SetTimeouts,
        transaction::ROLLBACK,
    },
    value_types::ConnectionId,
};

pub(crate) const OWN: ConnectionId = ConnectionId::new(7);
pub(crate) const OTHER: ConnectionId = ConnectionId::new(9);
/// A second session, to which a proxy sends some of the connection's statements.
pub(crate) const SECOND: ConnectionId = ConnectionId::new(11);

const UNSUPPORTED: &str = "only the statements of sections are played";

/// A statement that the fake driver can respond to. The boxed values have the statement's `Response` type.
pub(crate) trait Scripted {
    /// Applies the statement to the model, and returns the response of a correct server.
    fn respond(&self, _: &mut Server) -> Box<dyn Any> {
        unreachable!("{UNSUPPORTED}")
    }

    /// Returns the responses to try in place of the correct one, including some that no real server would send.
    fn forged_responses(&self) -> Vec<Box<dyn Any>> {
        unreachable!("{UNSUPPORTED}")
    }

    /// Returns the records of this statement and its response. The response is `None` if the statement failed.
    fn exchanges(&self, _: Option<&dyn Any>) -> Vec<Exchange> {
        unreachable!("{UNSUPPORTED}")
    }
}

/// A model of the parts of a server's state that matter to sections.
#[derive(Default)]
pub(crate) struct Server {
    /// The holder of each lock, and how many times the holder has acquired that lock.
    pub(crate) holders: HashMap<String, (ConnectionId, u32)>,
    pub(crate) is_own_session_gone: bool,
    /// Whether the session under test is in a transaction that Diesel does not know about.
    pub(crate) in_transaction: bool,
    /// The `wait_timeout` of the session under test, if a statement has set it.
    pub(crate) wait_timeout: Option<u64>,
    /// The lock whose request a proxy sends to its second session.
    pub(crate) proxied: Option<&'static str>,
    /// Whether another session releases its lock as soon as the session under test has found that lock busy.
    pub(crate) others_release_at_once: bool,
    /// Whether this account may not kill other sessions.
    pub(crate) refuses_kills: bool,
}

impl Server {
    fn kill(&mut self, session: ConnectionId) {
        self.is_own_session_gone |= session == OWN;
        self.holders.retain(|_, (holder, _)| *holder != session);
    }
}

/// A record of a statement that was sent, and of its response. A response of `None` means that the statement failed.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Exchange {
    GetLock(String, Option<crate::statement::acquire::Response>),
    /// A request for a batch of locks. The number in the response says how many of the locks the response applies to.
    GetLocks(Vec<String>, Option<(usize, crate::statement::acquire::Response)>),
    WhoHolds(String, Option<crate::statement::holder::LockOwnership>),
    Release(String, Option<crate::statement::release::Response>),
    WhoAmI(Option<Option<ConnectionId>>),
    KillOwn,
    KillOther,
    RollBack {
        succeeded: bool,
    },
    Other,
}

/// The faults that may replace the correct response to a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Faults {
    /// A forged response, an error, a lost connection, or a panic in an instrumentation hook.
    Anything,
    /// `KILL QUERY` interrupts a statement before or after it takes effect. At most once per run, a burst of kills
    /// interrupts `in_a_row` consecutive statements.
    Interrupts { in_a_row: u32 },
}

/// The connection of [`FakeDriver`]. It holds the model server, and records the statements of one run.
pub(crate) struct FakeConnection {
    faults: Faults,
    choices: Choices,
    pub(crate) server: Server,
    pub(crate) exchanges: Vec<Exchange>,
    pub(crate) depth: u32,
    pub(crate) is_broken: bool,
    is_dead: bool,
    has_no_hooks: bool,
    interruptions_to_come: u32,
    had_burst: bool,
}

/// The outcome of the current statement.
enum Effect {
    Normal,
    Forged(usize),
    InterruptedBefore,
    InterruptedAfter,
}

/// Calls `run` once for every sequence of `faults`, and returns the number of sequences.
///
/// Only the first `limit` statements can get a new fault. A statement that fails because of an earlier fault does not
/// count towards `limit`.
pub(crate) fn explore(faults: Faults, limit: usize, mut run: impl FnMut(&mut FakeConnection)) -> usize {
    let mut choices = Choices { path: Vec::new(), at: 0, limit, has_diverged: false };
    let mut count = 0;
    loop {
        let mut conn = FakeConnection {
            faults,
            choices,
            server: Server::default(),
            exchanges: Vec::new(),
            depth: 0,
            is_broken: false,
            is_dead: false,
            has_no_hooks: false,
            interruptions_to_come: 0,
            had_burst: false,
        };
        run(&mut conn);
        assert!(!conn.choices.has_diverged, "a replay has sent other statements: {:?}", conn.exchanges);
        count += 1;
        choices = conn.choices;
        choices.limit = limit;
        if !choices.advance() {
            return count;
        }
    }
}

/// The state of a depth-first search over all sequences of choices. Each run replays `path` and then extends it.
struct Choices {
    /// For each choice so far, the index of the chosen option and the number of options.
    path: Vec<(usize, usize)>,
    at: usize,
    limit: usize,
    /// Whether a replay reached a choice with a different number of options than before. `explore` checks this flag
    /// after the run, because the section would catch an immediate panic.
    has_diverged: bool,
}

impl Choices {
    fn is_at_limit(&self) -> bool {
        self.at == self.limit
    }

    fn choose(&mut self, options: usize) -> usize {
        if self.is_at_limit() {
            return 0;
        }
        if self.at == self.path.len() {
            self.path.push((0, options));
        }
        self.has_diverged |= self.path[self.at].1 != options;
        self.at += 1;
        self.path[self.at - 1].0
    }

    /// Moves on to the next sequence. Returns `false` if all sequences have been tried.
    fn advance(&mut self) -> bool {
        self.at = 0;
        while let Some((chosen, options)) = self.path.pop() {
            if chosen + 1 < options {
                self.path.push((chosen + 1, options));
                return true;
            }
        }
        false
    }
}

impl FakeConnection {
    /// Picks one of `options`, so that `explore` tries each of them. This choice does not count towards the limit.
    pub(crate) fn choose<T: Copy>(&mut self, options: &[T]) -> T {
        self.choices.limit += 1;
        options[self.choices.choose(options.len())]
    }

    /// Simulates the removal of the application's instrumentation hook, after which no statement panics.
    pub(crate) fn remove_hooks(&mut self) {
        self.has_no_hooks = true;
    }

    fn next_effect(&mut self, forged_count: impl FnOnce() -> usize) -> Effect {
        if self.is_dead || self.server.is_own_session_gone {
            return Effect::InterruptedBefore;
        }
        if self.interruptions_to_come > 0 {
            self.interruptions_to_come -= 1;
            return Effect::InterruptedBefore;
        }
        match self.faults {
            Faults::Anything if self.choices.is_at_limit() => Effect::Normal,
            Faults::Anything => {
                let forged_count = forged_count();
                match self.choices.choose(forged_count + if self.has_no_hooks { 3 } else { 4 }) {
                    0 => Effect::Normal,
                    1 => Effect::InterruptedBefore,
                    2 => {
                        self.is_dead = true;
                        Effect::InterruptedBefore
                    }
                    forged if forged < forged_count + 3 => Effect::Forged(forged - 3),
                    _ => resume_unwind(Box::new("a hook")),
                }
            }
            Faults::Interrupts { in_a_row } => match self.choices.choose(if self.had_burst { 3 } else { 4 }) {
                0 => Effect::Normal,
                1 => Effect::InterruptedBefore,
                2 => Effect::InterruptedAfter,
                _ => {
                    self.had_burst = true;
                    self.interruptions_to_come = in_a_row - 1;
                    Effect::InterruptedBefore
                }
            },
        }
    }
}

/// Returns an error that is retried like an interruption. A `DatabaseError` would need a SQLSTATE for that.
fn interruption() -> Error {
    Error::QueryBuilderError("interrupted".into())
}

pub(crate) struct FakeDriver;

impl Driver<FakeConnection> for FakeDriver {
    async fn query<S: Statement>(conn: &mut FakeConnection, statement: &S) -> QueryResult<S::Response> {
        let response = match conn.next_effect(|| statement.forged_responses().len()) {
            Effect::Normal => Some(statement.respond(&mut conn.server)),
            Effect::Forged(forged) => Some(statement.forged_responses().swap_remove(forged)),
            Effect::InterruptedBefore => None,
            Effect::InterruptedAfter => {
                statement.respond(&mut conn.server);
                None
            }
        };
        conn.exchanges.extend(statement.exchanges(response.as_deref()));
        let response = response.ok_or_else(interruption)?;
        Ok(*response.downcast().expect("a response to this statement"))
    }

    async fn execute<S: Sql + 'static>(conn: &mut FakeConnection, statement: S) -> QueryResult<()> {
        let kill = (&statement as &dyn Any).downcast_ref::<Kill>();
        let effect = conn.next_effect(|| 0);
        conn.exchanges.push(if kill.is_some() { Exchange::KillOther } else { Exchange::Other });
        if let (Some(Kill(session)), Effect::Normal | Effect::InterruptedAfter) = (kill, &effect) {
            if conn.server.refuses_kills {
                return Err(interruption());
            }
            conn.server.kill(*session);
        }
        let timeouts = (&statement as &dyn Any).downcast_ref::<SetTimeouts>();
        if let (Some(SetTimeouts(timeouts)), Effect::Normal | Effect::InterruptedAfter) = (timeouts, &effect) {
            conn.server.wait_timeout = Some(timeouts.wait);
        }
        if matches!(effect, Effect::Normal) { Ok(()) } else { Err(interruption()) }
    }

    async fn rows<Q, R>(_: &mut FakeConnection, _: Q) -> QueryResult<Vec<R>>
    where
        Q: SqlQuery,
        R: FromRow<Q::SqlType>,
    {
        unreachable!("{UNSUPPORTED}")
    }

    async fn change<S: Sql>(_: &mut FakeConnection, _: S) -> QueryResult<usize> {
        unreachable!("{UNSUPPORTED}")
    }

    async fn kill_own(conn: &mut FakeConnection, _: KillOwn) -> bool {
        let effect = conn.next_effect(|| 0);
        conn.exchanges.push(Exchange::KillOwn);
        if !matches!(effect, Effect::InterruptedBefore) {
            conn.server.kill(OWN);
        }
        true
    }

    async fn batch(conn: &mut FakeConnection, sql: &str) -> QueryResult<()> {
        let succeeded = matches!(conn.next_effect(|| 0), Effect::Normal);
        conn.server.in_transaction &= !(succeeded && sql == ROLLBACK);
        conn.exchanges.push(match sql {
            ROLLBACK => Exchange::RollBack { succeeded },
            _ => Exchange::Other,
        });
        if succeeded { Ok(()) } else { Err(interruption()) }
    }

    /// Imitates Diesel's transaction manager. A savepoint is forgotten even if its rollback fails, whereas a failed
    /// rollback of the transaction marks the connection as broken.
    async fn roll_back_innermost(conn: &mut FakeConnection) -> QueryResult<()> {
        let succeeded = matches!(conn.next_effect(|| 0), Effect::Normal);
        conn.exchanges.push(Exchange::RollBack { succeeded });
        if succeeded || conn.depth > 1 {
            conn.depth -= 1;
        } else {
            conn.is_broken = true;
        }
        if succeeded { Ok(()) } else { Err(interruption()) }
    }

    async fn pause(_: Duration) {}
}

impl TransactionStatus<FakeConnection> for FakeDriver {
    fn status(_: &mut FakeConnection) -> &mut TransactionManagerStatus {
        unreachable!("{UNSUPPORTED}")
    }

    fn is_broken_transaction_manager(_: &mut FakeConnection) -> bool {
        unreachable!("{UNSUPPORTED}")
    }

    fn depth(conn: &mut FakeConnection) -> QueryResult<u32> {
        if conn.is_broken { Err(Error::BrokenTransactionManager) } else { Ok(conn.depth) }
    }

    fn is_in_test_transaction(_: &mut FakeConnection) -> bool {
        false
    }

    fn set_no_transaction(conn: &mut FakeConnection) {
        (conn.depth, conn.is_broken) = (0, false);
    }

    fn mark_broken(conn: &mut FakeConnection) {
        conn.is_broken = true;
    }
}
