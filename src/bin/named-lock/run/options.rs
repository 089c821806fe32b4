//! The command line of `run`.

use std::{env, ffi::OsString, time::Duration};

use clap::{Args, ValueEnum, error::ErrorKind};
use diesel_named_lock::{
    IdleLimit, LockName,
    nonblocking::{
        NamedLock,
        permits::{Permits, SharedLock},
    },
};
use tokio::time::Instant;

use super::{command::SHELL, job::JobOptions};
use crate::{
    exit_status,
    failure::Failure,
    server::ServerOptions,
    values::{duration, lock_name, positive_duration},
};

const USAGE: &str = "named-lock run [OPTIONS] <NAME> [--] <COMMAND>...
       named-lock run [OPTIONS] <NAME> -c <SCRIPT>";

/// Runs a command while a named lock is held: what flock(1) does for one host, for all hosts that use one server
///
/// It waits in the server's queue. On a terminal, it says who holds the lock.
///
/// Signals go to the command alone. If it was stopped, what it has left running gets TERM, and KILL after --grace. The
/// lock is released last.
///
/// If the lock is lost (its session was killed, or the server ended), another command may begin. A message says so at
/// once, and the command is stopped: see --on-loss.
///
/// A TIME is in seconds, or has units: 0.5, 250ms, "1m 30s", 2h, 1d.
#[derive(Args)]
#[command(version, override_usage = USAGE, after_help = exit_status::RUN_HELP)]
pub struct RunOptions {
    /// The lock, if it is not the first argument. Of all commands with the same name on the same server, one runs at a
    /// time
    #[arg(long, value_parser = lock_name, required_unless_present = "words")]
    name: Option<LockName>,

    /// Run at most N commands with this name at once, on all hosts together, N from 1 to 64. All of them must have the
    /// same N. They don't exclude commands without this option
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=64), group = "several")]
    permits: Option<u32>,

    /// Run beside other commands that have this name with --shared, up to 64, and beside no exclusive one
    #[arg(short, long, group = "several")]
    shared: bool,

    /// Run alone. This is the default
    #[arg(short = 'x', visible_short_alias = 'e', long, conflicts_with = "several")]
    pub exclusive: bool,

    /// Don't wait
    #[arg(short, long, visible_aliases = ["nonblock", "nb"], alias = "nonblocking", conflicts_with = "timeout")]
    no_wait: bool,

    /// Wait for at most this time, also for a server that is down [default: for ever, but not for the server]
    #[arg(short = 'w', long, visible_alias = "wait", value_name = "TIME", value_parser = wait, allow_hyphen_values = true)]
    timeout: Option<Duration>,

    /// The exit status if the lock was not free in time, or the job is not due. With 0, there is no message either
    #[arg(short = 'E', long, value_name = "STATUS", default_value_t = exit_status::NOT_ACQUIRED)]
    pub conflict_exit_code: u8,

    /// Say nothing if the lock is not free, or the job is not due. Errors and a lost lock are still reported
    #[arg(short, long, conflicts_with = "verbose")]
    pub quiet: bool,

    /// Report the wait, and why the command does not run
    #[arg(long)]
    pub verbose: bool,

    /// Give the command a fencing token in the variable NAMED_LOCK_TOKEN: a number that grows with each holder of this
    /// lock, by which other systems can refuse writes that come too late. Needs the table of `named-lock init
    /// --apply`. Not with --permits or --shared
    #[arg(long, conflicts_with = "several")]
    pub fenced: bool,

    /// Treat a read-only server, such as a replica or a former primary, as one that is down: wait for a writable one
    /// within --timeout, or fail. If the server becomes read-only while the command runs, the lock is lost [default:
    /// only warn]
    #[arg(long)]
    pub require_writable: bool,

    /// What happens to the command and its descendants if the lock is lost
    #[arg(long, value_name = "WHAT", value_enum, default_value_t = OnLoss::Term)]
    pub on_loss: OnLoss,

    /// Stop the command and its descendants after this time, and exit with 124
    #[arg(long, value_name = "TIME", value_parser = positive_duration)]
    pub max_time: Option<Duration>,

    /// The time from SIGTERM to SIGKILL, for what a stopped command has left running, after --max-time, and after a
    /// lost lock. After a loss, SIGKILL comes within --idle-limit in any case
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10s")]
    pub grace: Duration,

    /// The server frees the lock if it hears nothing from this host for this time
    #[arg(long, value_name = "TIME", value_parser = idle_limit, default_value = "1m")]
    pub idle_limit: Duration,

    /// Accepted for flock(1), without effect: the command never inherits the connection
    #[arg(short = 'o', long = "close")]
    _close: bool,

    /// Accepted for flock(1), without effect: a process has to keep the session alive
    #[arg(short = 'F', long = "no-fork", conflicts_with = "_close")]
    _no_fork: bool,

    /// Run this script with $SHELL -c, or with /bin/sh
    #[arg(short = 'c', long = "command", value_name = "SCRIPT", conflicts_with = "words")]
    script: Option<OsString>,

    /// The command, with its arguments; no shell in between
    #[arg(value_name = "COMMAND", required_unless_present = "script", trailing_var_arg = true)]
    words: Vec<OsString>,

    #[command(flatten)]
    pub job: JobOptions,

    #[command(flatten)]
    pub server: ServerOptions,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum OnLoss {
    /// SIGTERM, and SIGKILL after --grace
    Term,
    /// SIGKILL
    Kill,
    /// No signal: the command continues, and may overlap with another run
    Nothing,
}

impl RunOptions {
    /// If the name was given as the first argument, returns the same command line with `--name`, to be parsed again.
    ///
    /// clap can't express a positional argument that exists only without an option.
    pub fn with_name_as_option(&self) -> Result<Option<Vec<OsString>>, clap::Error> {
        if self.name.is_some() {
            return Ok(None);
        }
        let mut arguments: Vec<_> = env::args_os().collect();
        let mut option = OsString::from("--name=");
        option.push(arguments.remove(arguments.len() - self.words.len()));
        // Other users of the server can see the names of locks, and a URL may contain a password.
        if option.to_string_lossy().contains("://") {
            let text = "give a server's URL with --url, and a lock name that looks like a URL with --name\n";
            return Err(clap::Error::raw(ErrorKind::InvalidValue, text));
        }
        arguments.insert(2, option);
        Ok(Some(arguments))
    }

    pub fn name(&self) -> &LockName {
        self.name.as_ref().expect("a command line without `--name` is parsed again")
    }

    /// Returns the program and its arguments.
    pub fn command(&self) -> Vec<OsString> {
        let Some(script) = &self.script else { return self.words.clone() };
        let shell = env::var_os("SHELL").filter(|shell| !shell.is_empty());
        vec![shell.unwrap_or_else(|| SHELL.into()), "-c".into(), script.clone()]
    }

    /// Returns the lock that is acquired first.
    pub fn lock(&self) -> Result<NamedLock, Failure> {
        let name = self.name();
        let lock = match self.permits {
            Some(count) => Permits::new(name, count).map(|permits| permits.permit()),
            None if self.shared => SharedLock::new(name).map(|lock| lock.shared()),
            None => NamedLock::new(name),
        };
        lock.map_err(Failure::usage)
    }

    /// Returns the second lock of an exclusive run. A name that is too long to be shared needs none.
    pub fn lock_against_shared_runs(&self) -> Option<NamedLock> {
        let is_exclusive = self.permits.is_none() && !self.shared && !self.job.lock_per_key && !self.job.per_database;
        SharedLock::new(self.name()).ok().filter(|_| is_exclusive).map(|lock| lock.exclusive())
    }

    /// Returns what remains of a wait that began at `start`, or `None` if the wait is endless.
    pub fn time_left(&self, start: Instant) -> Option<Duration> {
        if self.no_wait { Some(Duration::ZERO) } else { Some(self.timeout?.saturating_sub(start.elapsed())) }
    }

    /// Returns whether a run that is skipped with this status says nothing.
    pub fn is_quiet(&self, status: u8) -> bool {
        self.quiet || (status == exit_status::OK && !self.verbose)
    }
}

fn wait(text: &str) -> Result<Duration, String> {
    duration(text).map_err(|error| format!("{error}: to wait for ever, leave it out"))
}

fn idle_limit(text: &str) -> Result<Duration, String> {
    let limit = duration(text)?;
    IdleLimit::new(limit).map(|_| limit).map_err(|error| error.to_string())
}
