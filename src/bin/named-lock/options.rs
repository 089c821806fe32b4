//! The command line.

use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use diesel_named_lock::LockName;

use crate::{
    exit_status,
    failure::Failure,
    run::RunOptions,
    server::{Credentials, Node, ServerOptions, nodes},
    values::{positional_name, positive_duration},
};

/// Named locks of a MySQL or MariaDB server, for the shell and for operators
///
/// A named lock is the server's own (GET_LOCK): of all programs that acquire the same name on one server, from any
/// host, one holds it at a time.
#[derive(Parser)]
#[command(name = "named-lock", version, max_term_width = 100, after_help = exit_status::PROGRAM_HELP)]
pub struct NamedLockTool {
    #[command(subcommand)]
    pub action: Action,
}

impl NamedLockTool {
    pub fn from_command_line() -> Result<Self, clap::Error> {
        let tool = Self::try_parse()?;
        match &tool.action {
            Action::Run(run) => run.with_name_as_option()?.map_or(Ok(tool), Self::try_parse_from),
            _ => Ok(tool),
        }
    }
}

#[derive(Subcommand)]
pub enum Action {
    Run(Box<RunOptions>),
    List(ListOptions),
    /// Shows who holds which lock and who waits, like top(1): contended locks first, refreshed every second
    ///
    /// Arrow keys, Page Up, Page Down, Home and End scroll. q, Esc or Ctrl-C quits.
    Top(ServerOptions),
    Doctor(DoctorOptions),
    Break(BreakOptions),
    Holder(HolderOptions),
    Quorum(QuorumOptions),
    Jobs(JobsOptions),
    Init(InitOptions),
    /// Prints a manual page: `named-lock man run | man -l -`
    Man {
        /// The subcommand to describe [default: named-lock itself]
        command: Option<String>,
    },
    /// Prints the completions for a shell
    Completions {
        shell: Shell,
    },
}

/// Lists the named locks that are held or waited for, with holders and waiters: the most contended first
///
/// The permits of one name are together, and so is a lock that is shared or held exclusively. The session that is
/// "first" is the next to get what it waits for, and the others wait behind it. "+2" is for two more permits of the
/// same session.
#[derive(Args)]
pub struct ListOptions {
    /// Print JSON
    #[arg(long)]
    pub json: bool,

    #[command(flatten)]
    pub server: ServerOptions,
}

/// Checks whether named locks are safe on this server: whether it is a replica, a node of a cluster, behind a proxy,
/// and so on
///
/// It changes nothing on the server. Use it as the check of a monitor, or as a step of a deployment.
#[derive(Args)]
#[command(after_help = exit_status::DOCTOR_HELP)]
pub struct DoctorOptions {
    /// Print JSON
    #[arg(long)]
    pub json: bool,

    #[command(flatten)]
    pub server: ServerOptions,
}

/// Kills the session that holds a lock. Dangerous: its program keeps running, and may overlap with the next holder
///
/// The holder's program is not notified. Its open transaction is rolled back, its other named locks are freed, and the
/// next waiter gets the lock at once, although the program of the old holder may continue. Stop that program first, if
/// you can.
///
/// Each permit has a name of its own. To kill the holder of one permit, or one that shares a lock, or holds it
/// exclusively, give the name that `list` prints for it.
#[derive(Args)]
#[command(after_help = exit_status::BREAK_HELP)]
pub struct BreakOptions {
    /// The lock, as `list` prints it, such as mail, mail:permit#2 or mail:shared#1
    #[arg(value_parser = positional_name)]
    pub name: LockName,

    /// Don't ask for confirmation
    #[arg(long)]
    pub yes: bool,

    #[command(flatten)]
    pub server: ServerOptions,
}

/// Prints which session holds a lock at this moment
///
/// Each permit has a name of its own, and so has each place in a lock that is shared: give the name that `list` prints
/// for it.
#[derive(Args)]
#[command(after_help = exit_status::HOLDER_HELP)]
pub struct HolderOptions {
    /// The lock, as `list` prints it, such as mail, mail:permit#2 or mail:shared#1
    #[arg(value_parser = positional_name)]
    pub name: LockName,

    #[command(flatten)]
    pub server: ServerOptions,
}

/// Prints which session holds a lock on each node of a quorum, and whether a majority is held
///
/// The nodes are those of the applications that lock with `diesel_named_lock::quorum`. One section has different
/// connection ids on different nodes.
#[derive(Args)]
#[command(after_help = exit_status::QUORUM_HELP)]
pub struct QuorumOptions {
    /// The lock
    #[arg(value_parser = positional_name)]
    pub name: LockName,

    /// A node and its server, such as db-1=mysql://user@host/database; repeat it for each node
    #[arg(
        long = "node",
        value_name = "NAME=URL",
        env = "NAMED_LOCK_NODES",
        hide_env_values = true,
        value_delimiter = ' ',
        required = true
    )]
    nodes: Vec<String>,

    #[command(flatten)]
    credentials: Credentials,
}

impl QuorumOptions {
    pub fn nodes(&self) -> Result<Vec<Node>, Failure> {
        nodes(&self.nodes, &self.credentials)
    }
}

/// Lists the last run of each singleton job, and of each of its keys, from the ledger in the URL's database
#[derive(Args)]
#[command(after_help = exit_status::JOBS_HELP)]
pub struct JobsOptions {
    /// Only this job
    #[arg(value_parser = positional_name)]
    pub name: Option<LockName>,

    /// Print JSON
    #[arg(long)]
    pub json: bool,

    /// For monitoring: fail if the job has not succeeded within this time, such as 26h, or if a period or key is given
    /// up
    #[arg(long, value_name = "TIME", value_parser = positive_duration, requires = "name", conflicts_with = "json")]
    pub success_within: Option<Duration>,

    #[command(flatten)]
    pub server: ServerOptions,
}

/// Prints or applies the SQL that creates and upgrades the tables of fencing tokens and of singleton jobs
///
/// It covers both tables unless you name one, and is safe to repeat. Applications that run
/// `diesel_named_lock::migration::MIGRATIONS` don't need it.
#[derive(Args)]
pub struct InitOptions {
    /// Execute the SQL in the URL's database instead of printing it. Waits up to 5 minutes for an application that is
    /// migrating
    #[arg(long)]
    pub apply: bool,

    /// The table of the fencing tokens (`run --fenced`)
    #[arg(long)]
    pub fence: bool,

    /// The table of the jobs' runs (`jobs`)
    #[arg(long)]
    pub jobs: bool,

    #[command(flatten)]
    pub server: ServerOptions,
}
