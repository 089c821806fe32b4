//! The options of `run`. The `///` comments on clap's types and fields are the text of `--help`.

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

/// Runs a command while holding a named lock, like flock(1), but across all hosts that use the same server
///
/// If the lock is held, named-lock waits in the server's queue. On a terminal, named-lock shows the lock's holder
/// during the wait. Waiting runs keep at most a third of the connections that the server or their account allows. Any
/// further run says so, and polls for the lock without keeping a connection.
///
/// Signals are forwarded only to the command, not to its children. If the command fails or a signal stops it, the
/// processes that it leaves running get SIGTERM, and then SIGKILL after --grace. The lock is released last.
///
/// The lock is lost if its session is killed or the server stops, and another command may then start. In that case,
/// named-lock prints a message at once and stops its command (see --on-loss).
///
/// A TIME is a number of seconds or a duration with units, such as 0.5, 250ms, "1m 30s", 2h or 1d.
#[derive(Args)]
#[command(version, override_usage = USAGE, after_help = exit_status::RUN_HELP)]
pub struct RunOptions {
    /// The name of the lock, as an alternative to giving it as the first argument. Commands that use the same name on
    /// the same server run one at a time
    #[arg(long, value_parser = lock_name, required_unless_present = "words")]
    name: Option<LockName>,

    /// Allow up to N commands with this name to run at once, counted across all hosts. N is from 1 to 64, and must be
    /// the same for all of these commands. These commands don't exclude commands that run without --permits
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=64), group = "several")]
    permits: Option<u32>,

    /// Take a shared lock. Up to 64 commands with this name and --shared can run at once, but never at the same time
    /// as an exclusive command
    #[arg(short, long, group = "several")]
    shared: bool,

    /// Take an exclusive lock. This is the default
    #[arg(short = 'x', visible_short_alias = 'e', long, conflicts_with = "several")]
    exclusive: bool,

    /// Don't wait if the lock is held
    #[arg(short, long, visible_aliases = ["nonblock", "nb"], alias = "nonblocking", conflicts_with = "timeout")]
    no_wait: bool,

    /// Wait at most this long for the lock, and keep reconnecting during that time if the server is down or full
    /// [default: wait forever for the lock, but fail if the server is down, or has no free connection for 10 minutes,
    /// or for 10 seconds if the command of another run has started this one]
    #[arg(short = 'w', long, visible_alias = "wait", value_name = "TIME", value_parser = wait, allow_hyphen_values = true)]
    timeout: Option<Duration>,

    /// The exit status to use if the lock was not free in time, or the job is not due. A status of 0 also suppresses
    /// the message that says why the command was skipped. The status is always 75 if a job is due and the lock's
    /// holder is doing other work, or if a --once-for key has failed and may not be retried now
    #[arg(short = 'E', long, value_name = "STATUS", default_value_t = exit_status::NOT_ACQUIRED)]
    pub conflict_exit_code: u8,

    /// Print no message if the lock is not free, or the job is not due. Errors and a lost lock are still reported
    #[arg(short, long, conflicts_with = "verbose")]
    pub quiet: bool,

    /// Report the progress of the wait, and the reason if the command is not run
    #[arg(long)]
    pub verbose: bool,

    /// Pass a fencing token to the command in the variable NAMED_LOCK_TOKEN. The token is a number that grows with
    /// each holder of this lock, so other systems can use it to reject late writes from an earlier holder. Needs
    /// the table that `named-lock init --apply` creates. Can't be combined with --permits or --shared
    #[arg(long, conflicts_with = "several")]
    pub fenced: bool,

    /// Accept a read-only server, such as a replica. A lock on that server excludes no run on the primary. Without
    /// this option, a read-only server counts as down, and the lock is lost if the server becomes read-only
    #[arg(long)]
    pub allow_read_only: bool,

    /// What happens to the command and its descendants if the lock is lost
    #[arg(long, value_name = "WHAT", value_enum, default_value_t = OnLoss::Term)]
    pub on_loss: OnLoss,

    /// Stop the command and its descendants after this time, and exit with 124
    #[arg(long, value_name = "TIME", value_parser = positive_duration)]
    pub max_time: Option<Duration>,

    /// The time between SIGTERM and SIGKILL. It applies when --max-time expires and when the lock is lost. It also
    /// applies to processes that a stopped or failed command leaves running. Those of a failed command first get half
    /// of this time to end by themselves. After a lost lock, the time is shortened if necessary, so that SIGKILL is
    /// sent within --idle-limit
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10s")]
    pub grace: Duration,

    /// If the server receives nothing from this run for this long, it frees the lock. That can happen, for example,
    /// after a network failure. A shorter wait_timeout of the server still applies
    #[arg(long, value_name = "TIME", value_parser = idle_limit, default_value = "1m")]
    pub idle_limit: Duration,

    /// Accepted for compatibility with flock(1). Has no effect, because the command never inherits the connection
    #[arg(short = 'o', long = "close")]
    _close: bool,

    /// Accepted for compatibility with flock(1). Has no effect, because a separate process must keep the session alive
    #[arg(short = 'F', long = "no-fork", conflicts_with = "_close")]
    _no_fork: bool,

    /// Run this script with $SHELL -c, or with /bin/sh -c if SHELL is not set. Quote the script together with its
    /// options. If the script is a single word, no option may follow it
    #[arg(short = 'c', long = "command", value_name = "SCRIPT", conflicts_with = "words")]
    script: Option<OsString>,

    /// The command and its arguments. The command is run directly, without a shell
    #[arg(value_name = "COMMAND", required_unless_present = "script", trailing_var_arg = true)]
    words: Vec<OsString>,

    #[command(flatten)]
    pub job: JobOptions,

    #[command(flatten)]
    pub server: ServerOptions,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum OnLoss {
    /// Send SIGTERM, and then SIGKILL after --grace
    Term,
    /// Send SIGKILL at once
    Kill,
    /// Send no signal. The command continues, and may overlap with another run
    Nothing,
}

impl RunOptions {
    /// If the lock name was given as the first positional argument, returns `arguments` rewritten to use `--name`.
    /// The caller must parse that command line again. Returns `None` if `--name` was already given.
    ///
    /// This workaround is needed because clap can't express a positional argument that exists only when an option is
    /// absent.
    pub fn with_name_as_option(&self, mut arguments: Vec<OsString>) -> Result<Option<Vec<OsString>>, clap::Error> {
        if self.name.is_some() {
            return Ok(None);
        }
        let mut option = OsString::from("--name=");
        option.push(arguments.remove(arguments.len() - self.words.len()));
        // Reject a name that looks like a URL. A URL may contain a password, and other users of the server can see lock
        // names.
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

    /// Returns the user's command, as the program followed by its arguments.
    pub fn command(&self) -> Vec<OsString> {
        let Some(script) = &self.script else { return self.words.clone() };
        let shell = env::var_os("SHELL").filter(|shell| !shell.is_empty());
        vec![shell.unwrap_or_else(|| SHELL.into()), "-c".into(), script.clone()]
    }

    /// Returns the run's main lock: a permit, a shared lock or a plain lock. An exclusive run acquires
    /// [`Self::lock_against_shared_runs`] after this lock.
    pub fn lock(&self) -> Result<NamedLock, Failure> {
        let name = self.name();
        let lock = match self.permits {
            Some(count) => Permits::new(name, count).map(|permits| permits.permit()),
            None if self.shared => SharedLock::new(name).map(|lock| lock.shared()),
            None => NamedLock::new(name),
        };
        lock.map(|lock| self.with_read_only_setting(lock)).map_err(Failure::usage)
    }

    /// Returns the second lock of an exclusive run. This lock excludes runs that use `--shared`.
    ///
    /// Returns `None` for runs with `--permits`, `--shared`, `--lock-per-key` or `--per-database`. Also returns `None`
    /// if the name is too long for a shared lock, because no shared run can have that name.
    pub fn lock_against_shared_runs(&self) -> Option<NamedLock> {
        let is_exclusive = self.permits.is_none() && !self.shared && !self.job.lock_per_key && !self.job.per_database;
        SharedLock::new(self.name())
            .ok()
            .filter(|_| is_exclusive)
            .map(|lock| self.with_read_only_setting(lock.exclusive()))
    }

    fn with_read_only_setting(&self, lock: NamedLock) -> NamedLock {
        if self.allow_read_only { lock.allow_read_only() } else { lock }
    }

    /// Returns the time that remains for a wait that began at `start`, or `None` if the wait has no time limit.
    pub fn time_left(&self, start: Instant) -> Option<Duration> {
        if self.no_wait { Some(Duration::ZERO) } else { Some(self.timeout?.saturating_sub(start.elapsed())) }
    }

    /// Returns whether to suppress the message about a skipped command. `status` is the program's exit status.
    pub fn is_quiet(&self, status: u8) -> bool {
        self.quiet || (status == exit_status::OK && !self.verbose)
    }
}

fn wait(text: &str) -> Result<Duration, String> {
    duration(text).map_err(|error| format!("{error}; to wait for ever, leave it out"))
}

fn idle_limit(text: &str) -> Result<Duration, String> {
    let limit = duration(text)?;
    IdleLimit::new(limit).map(|_| limit).map_err(|error| error.to_string())
}
