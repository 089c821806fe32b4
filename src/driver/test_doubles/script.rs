//! A driver that plays responses in place of a server, and enumerates them all. It proves the protocol, not the
//! servers.

use std::{any::Any, collections::HashMap, panic::resume_unwind, time::Duration};

use diesel::{
    expression::QueryMetadata,
    mysql::Mysql,
    query_builder::Query,
    result::{DatabaseErrorKind, Error, QueryResult},
};

use crate::{
    driver::Driver,
    session::ConnectionId,
    statement::{
        Statement,
        backend::{FromRow, Mariadb, Sql},
        session::{Kill, ROLLBACK, SetTimeouts},
    },
};

pub(crate) const OWN: ConnectionId = ConnectionId::new(7);
pub(crate) const OTHER: ConnectionId = ConnectionId::new(9);
/// The session of a proxy that sends some statements over a connection of its own.
pub(crate) const SECOND: ConnectionId = ConnectionId::new(11);

const UNSUPPORTED: &str = "only the statements of sections are played";

/// A statement of a section that can be played. Its responses have the statement's type.
pub(crate) trait Scripted {
    /// The response of a correct server.
    fn respond(&self, _: &mut Server) -> Box<dyn Any> {
        unreachable!("{UNSUPPORTED}")
    }

    /// All responses of the type, also impossible ones.
    fn forged_responses(&self) -> Vec<Box<dyn Any>> {
        unreachable!("{UNSUPPORTED}")
    }

    fn exchanges(&self, _: Option<&dyn Any>) -> Vec<Exchange> {
        unreachable!("{UNSUPPORTED}")
    }
}

/// A model of a server, as far as sections need it.
#[derive(Default)]
pub(crate) struct Server {
    /// The holder of each lock, and how often it holds it.
    pub(crate) holders: HashMap<String, (ConnectionId, u32)>,
    pub(crate) is_own_session_gone: bool,
    /// Whether the own session is in a transaction of which Diesel knows nothing.
    pub(crate) in_transaction: bool,
    /// How long the own session may be idle, if it was set.
    pub(crate) wait_timeout: Option<u64>,
    /// The lock that a proxy asks for in its second session.
    pub(crate) proxied: Option<&'static str>,
    /// Whether others release a lock as soon as this session was told that they hold it.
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

/// A statement that was sent, and its response. `None` is an error.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Exchange {
    GetLock(String, Option<crate::statement::acquire::Response>),
    /// Several at once, and about how many of them the response is.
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

/// The possible outcomes of a statement, besides the correct response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Faults {
    /// Any response, an error, the end of the connection, or a panic of a hook.
    Anything,
    /// `KILL QUERY` interrupts it, before or after its effect; once in a run, it interrupts as many statements in a
    /// row.
    Interrupts { in_a_row: u32 },
}

/// A connection to a script.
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

/// Calls `run` for every sequence of choices, of which the first `limit` vary. Returns the number of sequences.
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

struct Choices {
    /// The choices, and the number of alternatives of each.
    path: Vec<(usize, usize)>,
    at: usize,
    limit: usize,
    /// It is checked afterwards, because the section would catch a panic.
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
    /// A choice that does not count among those that vary.
    pub(crate) fn choose<T: Copy>(&mut self, options: &[T]) -> T {
        self.choices.limit += 1;
        options[self.choices.choose(options.len())]
    }

    /// Removes the application's hooks, so that none panics any more.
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

fn interruption() -> Error {
    Error::DatabaseError(DatabaseErrorKind::Unknown, Box::new("interrupted".to_owned()))
}

pub(crate) struct FakeDriver;

impl Driver<FakeConnection> for FakeDriver {
    async fn query<S: Statement>(conn: &mut FakeConnection, statement: &S) -> QueryResult<S::Response>
    where
        Mysql: QueryMetadata<S::SqlType>,
        Mariadb: QueryMetadata<S::SqlType>,
    {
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
        Q: Query + Sql,
        R: FromRow<Q::SqlType>,
        Mysql: QueryMetadata<Q::SqlType>,
        Mariadb: QueryMetadata<Q::SqlType>,
    {
        unreachable!("{UNSUPPORTED}")
    }

    async fn change<S: Sql>(_: &mut FakeConnection, _: S) -> QueryResult<usize> {
        unreachable!("{UNSUPPORTED}")
    }

    async fn kill_own(conn: &mut FakeConnection) -> bool {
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

    /// Like Diesel's transaction manager: a savepoint that can't be rolled back is dropped, a transaction that can't be
    /// rolled back puts the manager in error.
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
