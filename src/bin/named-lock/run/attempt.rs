//! One attempt on one connection: acquires the locks, runs the command, and releases them.

use std::io::{self, IsTerminal};

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    LockName, NamedLockError,
    nonblocking::{
        NamedLock, NamedLockExt,
        fence::{self, FenceError},
    },
};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use super::{
    command::{self, Variables},
    heartbeat::{Heartbeat, Ran},
    inheritance::Sockets,
    options::Run,
    sql, waiting,
};
use crate::{
    exit_status,
    failure::Failure,
    output::complain,
    server::{ANSWER_LIMIT, Address},
};

/// Why the command has not run.
pub enum NotRun {
    /// The lock was not free in time, or the job is not due.
    Skipped(String),
    /// Another attempt may reach the server.
    Disconnected(Failure),
    Refused(Failure),
}

/// Returns the exit status. `start` is when the first attempt began.
pub async fn attempt(options: &Run, lock: &NamedLock, address: &Address, start: Instant) -> Result<u8, NotRun> {
    let before = Sockets::now();
    let conn = address.connect().await.map_err(|error| match error.is_transient {
        true => NotRun::Disconnected(error.into()),
        false => NotRun::Refused(error.into()),
    })?;
    let _inherited = (!options.close).then(|| Sockets::now().added_since(&before));
    let mut attempt = Attempt { options, start, progress: JoinSet::new(), ran: None };
    if options.verbose || (io::stderr().is_terminal() && !options.quiet) {
        attempt.progress.spawn(waiting::report(address.clone(), lock.clone()));
    }
    let (conn, result) = attempt.with_lock(conn, lock).await;
    match (attempt.ran, result) {
        (Some(ran), result) => Ok(report(ran, result, options.name())),
        (None, Err(failure)) => Err(diagnose(conn, failure, options.name()).await),
        (None, Ok(())) => Err(NotRun::Disconnected(broken(options.name()))),
    }
}

struct Attempt<'a> {
    options: &'a Run,
    start: Instant,
    /// The task that says who holds the lock.
    progress: JoinSet<()>,
    ran: Option<Ran>,
}

impl Attempt<'_> {
    /// Returns the connection, too, unless the server has stopped answering.
    async fn with_lock(
        &mut self,
        conn: AsyncMysqlConnection,
        lock: &NamedLock,
    ) -> (Option<AsyncMysqlConnection>, Result<(), Failure>) {
        let acquire = self.timed(lock.clone()).idle_limit(self.options.idle_limit).acquire(conn);
        let acquired = match self.options.time_left(self.start) {
            Some(left) => timeout(left.saturating_add(ANSWER_LIMIT), acquire).await,
            None => Ok(acquire.await),
        };
        let mut guard = match acquired {
            Ok(Ok(guard)) => guard,
            Ok(Err(failed)) => return (Some(failed.conn), Err(failed.error.into())),
            Err(_) => return (None, Err(Failure::unavailable("the server does not answer"))),
        };
        let held = guard.names()[0].clone();
        let result = self.without_sharers(&mut guard, held, Variables::new()).await;
        match guard.release().await {
            Ok(conn) => (Some(conn), result),
            Err(failed) => (Some(failed.conn), Err(failed.error.into())),
        }
    }

    /// Excludes runs with `--shared`, which hold other locks on the server than the one that is `held`.
    async fn without_sharers(
        &mut self,
        conn: &mut AsyncMysqlConnection,
        held: LockName,
        variables: Variables,
    ) -> Result<(), Failure> {
        match self.options.lock_against_sharers() {
            Some(lock) => self.timed(lock).run(conn, async move |conn| self.run(conn, held, variables).await).await,
            None => self.run(conn, held, variables).await,
        }
    }

    async fn run(
        &mut self,
        conn: &mut AsyncMysqlConnection,
        held: LockName,
        mut variables: Variables,
    ) -> Result<(), Failure> {
        self.progress.shutdown().await;
        if self.options.verbose {
            complain(format!("getting lock took {:.6} seconds", self.start.elapsed().as_secs_f64()));
            complain(format!("executing {}", command::name(&self.options.command())));
        }
        let token = if self.options.fenced { Some(self.token(conn, &held).await?) } else { None };
        variables.push(("NAMED_LOCK_TOKEN", token));
        let idle_limit = timeout(ANSWER_LIMIT, sql::wait_timeout(conn)).await.map_err(Failure::unavailable)?;
        let heartbeat = Heartbeat { name: held, idle_limit: idle_limit.map_err(Failure::unavailable)? };
        self.ran = heartbeat.run(conn, self.options, &variables).await;
        Ok(())
    }

    async fn token(&self, conn: &mut AsyncMysqlConnection, held: &LockName) -> Result<String, Failure> {
        // Released versions count the tokens of `--exclusive` under this name, and tokens must never start again.
        let turnstile = LockName::new(format!("{held}:shared#wait")).ok().filter(|_| self.options.exclusive);
        match fence::next_token(conn, turnstile.as_ref().unwrap_or(held)).await {
            Ok(token) => Ok(token.to_string()),
            Err(error @ FenceError::NoTable { .. }) => {
                Err(Failure::unavailable(format!("{error} (`named-lock init --fence` prints it)")))
            }
            Err(error) => Err(Failure::unavailable(error)),
        }
    }

    fn timed(&self, lock: NamedLock) -> NamedLock {
        match self.options.time_left(self.start) {
            Some(left) => lock.timeout(left),
            None => lock.wait_forever(),
        }
    }
}

impl From<NamedLockError> for Failure {
    fn from(error: NamedLockError) -> Self {
        let status = if error.is_timeout() { exit_status::NOT_ACQUIRED } else { exit_status::UNAVAILABLE };
        match error {
            NamedLockError::Broken { name, .. } => broken(&name),
            error => Self { status, text: error.to_string() },
        }
    }
}

/// Reports whatever went wrong after the command was started, and returns the exit status.
fn report(ran: Ran, released: Result<(), Failure>, name: &LockName) -> u8 {
    let status = ran.status.unwrap_or_else(Failure::report);
    let loss = match released {
        Err(failure) => failure.text,
        Ok(()) if ran.is_lost => format!("named lock `{name}` was lost: the command ran, but perhaps not alone"),
        Ok(()) => return status,
    };
    complain(format!("{loss} (it ended with status {status})"));
    exit_status::LOST
}

/// A server that shuts down fails a query with any of several errors. So the connection is tested instead.
async fn diagnose(conn: Option<AsyncMysqlConnection>, failure: Failure, name: &LockName) -> NotRun {
    let Some(mut conn) = conn else { return NotRun::Disconnected(failure) };
    if failure.status == exit_status::NOT_ACQUIRED {
        return NotRun::Skipped(failure.text);
    }
    match conn.still_holds(name).await {
        Ok(_) => NotRun::Refused(failure),
        Err(_) => NotRun::Disconnected(broken(name)),
    }
}

fn broken(name: &LockName) -> Failure {
    Failure::unavailable(format!(
        "the connection to the server broke while waiting for `{name}`: the command has not run"
    ))
}
