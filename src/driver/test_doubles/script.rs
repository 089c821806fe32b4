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

const NO_PART: &str = "only the statements of sections are played";

/// A statement of a section that can be played. Its responses have the statement's type.
pub(crate) trait Scripted {
    /// The response of a correct server.
    fn respond(&self, _: &mut Server) -> Box<dyn Any> {
        unreachable!("{NO_PART}")
    }

    /// All responses of the type, also impossible ones.
    fn lies(&self) -> Vec<Box<dyn Any>> {
        unreachable!("{NO_PART}")
    }

    fn exchanges(&self, _: Option<&dyn Any>) -> Vec<Exchange> {
        unreachable!("{NO_PART}")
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
    pub(crate) others_pass: bool,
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
    Else,
}

/// The possible outcomes of a statement, besides the correct response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plays {
    /// Any response, an error, the end of the connection, or a panic of a hook.
    Anything,
    /// `KILL QUERY` interrupts it, before or after its effect; once in a run, it interrupts as many statements in a
    /// row.
    Interrupts { in_a_row: u32 },
}

/// A connection to a script.
pub(crate) struct Play {
    plays: Plays,
    choices: Choices,
    pub(crate) server: Server,
    pub(crate) exchanges: Vec<Exchange>,
    pub(crate) depth: u32,
    pub(crate) is_marked: bool,
    is_dead: bool,
    is_silent: bool,
    interruptions_to_come: u32,
    had_burst: bool,
}

/// The outcome of the current statement.
enum Fate {
    Normal,
    Lie(usize),
    InterruptedBefore,
    InterruptedAfter,
}

/// Calls `run` for every sequence of choices, of which the first `limit` vary. Returns the number of sequences.
pub(crate) fn explore(plays: Plays, limit: usize, mut run: impl FnMut(&mut Play)) -> usize {
    let mut choices = Choices { path: Vec::new(), at: 0, limit, has_diverged: false };
    let mut count = 0;
    loop {
        let mut play = Play {
            plays,
            choices,
            server: Server::default(),
            exchanges: Vec::new(),
            depth: 0,
            is_marked: false,
            is_dead: false,
            is_silent: false,
            interruptions_to_come: 0,
            had_burst: false,
        };
        run(&mut play);
        assert!(!play.choices.has_diverged, "a replay has sent other statements: {:?}", play.exchanges);
        count += 1;
        choices = play.choices;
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
    fn are_made(&self) -> bool {
        self.at == self.limit
    }

    fn choose(&mut self, options: usize) -> usize {
        if self.are_made() {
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

impl Play {
    /// A choice that does not count among those that vary.
    pub(crate) fn choose<T: Copy>(&mut self, options: &[T]) -> T {
        self.choices.limit += 1;
        options[self.choices.choose(options.len())]
    }

    /// Removes the application's hooks, so that none panics any more.
    pub(crate) fn silence(&mut self) {
        self.is_silent = true;
    }

    fn fate(&mut self, lies: impl FnOnce() -> usize) -> Fate {
        if self.is_dead || self.server.is_own_session_gone {
            return Fate::InterruptedBefore;
        }
        if self.interruptions_to_come > 0 {
            self.interruptions_to_come -= 1;
            return Fate::InterruptedBefore;
        }
        match self.plays {
            Plays::Anything if self.choices.are_made() => Fate::Normal,
            Plays::Anything => {
                let lies = lies();
                match self.choices.choose(lies + if self.is_silent { 3 } else { 4 }) {
                    0 => Fate::Normal,
                    1 => Fate::InterruptedBefore,
                    2 => {
                        self.is_dead = true;
                        Fate::InterruptedBefore
                    }
                    lie if lie < lies + 3 => Fate::Lie(lie - 3),
                    _ => resume_unwind(Box::new("a hook")),
                }
            }
            Plays::Interrupts { in_a_row } => match self.choices.choose(if self.had_burst { 3 } else { 4 }) {
                0 => Fate::Normal,
                1 => Fate::InterruptedBefore,
                2 => Fate::InterruptedAfter,
                _ => {
                    self.had_burst = true;
                    self.interruptions_to_come = in_a_row - 1;
                    Fate::InterruptedBefore
                }
            },
        }
    }
}

fn interruption() -> Error {
    Error::DatabaseError(DatabaseErrorKind::Unknown, Box::new("interrupted".to_owned()))
}

pub(crate) struct Script;

impl Driver<Play> for Script {
    async fn query<S: Statement>(play: &mut Play, statement: &S) -> QueryResult<S::Response>
    where
        Mysql: QueryMetadata<S::SqlType>,
        Mariadb: QueryMetadata<S::SqlType>,
    {
        let response = match play.fate(|| statement.lies().len()) {
            Fate::Normal => Some(statement.respond(&mut play.server)),
            Fate::Lie(lie) => Some(statement.lies().swap_remove(lie)),
            Fate::InterruptedBefore => None,
            Fate::InterruptedAfter => {
                statement.respond(&mut play.server);
                None
            }
        };
        play.exchanges.extend(statement.exchanges(response.as_deref()));
        let response = response.ok_or_else(interruption)?;
        Ok(*response.downcast().expect("a response to this statement"))
    }

    async fn execute<S: Sql + 'static>(play: &mut Play, statement: S) -> QueryResult<()> {
        let kill = (&statement as &dyn Any).downcast_ref::<Kill>();
        let fate = play.fate(|| 0);
        play.exchanges.push(if kill.is_some() { Exchange::KillOther } else { Exchange::Else });
        if let (Some(Kill(session)), Fate::Normal | Fate::InterruptedAfter) = (kill, &fate) {
            if play.server.refuses_kills {
                return Err(interruption());
            }
            play.server.kill(*session);
        }
        let timeouts = (&statement as &dyn Any).downcast_ref::<SetTimeouts>();
        if let (Some(SetTimeouts(timeouts)), Fate::Normal | Fate::InterruptedAfter) = (timeouts, &fate) {
            play.server.wait_timeout = Some(timeouts.wait);
        }
        if matches!(fate, Fate::Normal) { Ok(()) } else { Err(interruption()) }
    }

    async fn rows<Q, R>(_: &mut Play, _: Q) -> QueryResult<Vec<R>>
    where
        Q: Query + Sql,
        R: FromRow<Q::SqlType>,
        Mysql: QueryMetadata<Q::SqlType>,
        Mariadb: QueryMetadata<Q::SqlType>,
    {
        unreachable!("{NO_PART}")
    }

    async fn change<S: Sql>(_: &mut Play, _: S) -> QueryResult<usize> {
        unreachable!("{NO_PART}")
    }

    async fn kill_own(play: &mut Play) -> bool {
        let fate = play.fate(|| 0);
        play.exchanges.push(Exchange::KillOwn);
        if !matches!(fate, Fate::InterruptedBefore) {
            play.server.kill(OWN);
        }
        true
    }

    async fn batch(play: &mut Play, sql: &str) -> QueryResult<()> {
        let succeeded = matches!(play.fate(|| 0), Fate::Normal);
        play.server.in_transaction &= !(succeeded && sql == ROLLBACK);
        play.exchanges.push(match sql {
            ROLLBACK => Exchange::RollBack { succeeded },
            _ => Exchange::Else,
        });
        if succeeded { Ok(()) } else { Err(interruption()) }
    }

    /// Like Diesel's transaction manager: a savepoint that can't be rolled back is dropped, a transaction that can't be
    /// rolled back puts the manager in error.
    async fn roll_back_innermost(play: &mut Play) -> QueryResult<()> {
        let succeeded = matches!(play.fate(|| 0), Fate::Normal);
        play.exchanges.push(Exchange::RollBack { succeeded });
        if succeeded || play.depth > 1 {
            play.depth -= 1;
        } else {
            play.is_marked = true;
        }
        if succeeded { Ok(()) } else { Err(interruption()) }
    }

    async fn pause(_: Duration) {}

    fn depth(play: &mut Play) -> QueryResult<u32> {
        if play.is_marked { Err(Error::BrokenTransactionManager) } else { Ok(play.depth) }
    }

    fn is_in_test_transaction(_: &mut Play) -> bool {
        false
    }

    fn set_no_transaction(play: &mut Play) {
        (play.depth, play.is_marked) = (0, false);
    }

    fn mark_broken(play: &mut Play) {
        play.is_marked = true;
    }
}
