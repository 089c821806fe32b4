//! The definition of the command line. The `///` comments on clap's types and fields are the text of `--help`.

use std::ffi::OsString;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use diesel_named_lock::LockName;

use crate::{
    arguments, exit_status,
    failure::Failure,
    holder::HolderOptions,
    jobs::JobsOptions,
    maintenance::{MakeDueOptions, MarkDoneOptions},
    run::{RunOptions, unquoted_script},
    server::{Credentials, Node, ServerOptions, nodes},
    values::positional_name,
};

/// Runs commands under named locks of a MySQL or MariaDB server, and inspects those locks
///
/// A named lock is a lock that the server provides through GET_LOCK. Only one program at a time can hold a given name
/// on a server, no matter which host the program runs on.
#[derive(Parser)]
#[command(name = "named-lock", version, max_term_width = 100, after_help = exit_status::PROGRAM_HELP)]
pub struct NamedLockTool {
    #[command(subcommand)]
    pub action: Action,
}

impl NamedLockTool {
    /// Parses the command line. For `run`, that may take two passes (see [`RunOptions::with_name_as_option`]).
    pub fn from_command_line() -> Result<Self, clap::Error> {
        let arguments = arguments::real();
        let tool = Self::from_arguments(&arguments)?;
        let rewritten = match &tool.action {
            Action::Run(run) => run.with_name_as_option(arguments)?,
            _ => None,
        };
        rewritten.map_or(Ok(tool), |arguments| Self::from_arguments(&arguments))
    }

    fn from_arguments(arguments: &[OsString]) -> Result<Self, clap::Error> {
        let matches = Self::command().try_get_matches_from(arguments);
        unquoted_script::check(matches.as_ref(), Self::command, arguments)?;
        Self::from_arg_matches(&matches?)
    }
}

#[derive(Subcommand)]
pub enum Action {
    Run(Box<RunOptions>),
    List(ListOptions),
    /// Shows the holders and waiters of all named locks, refreshed every second, like top(1)
    ///
    /// The locks with the most waiters come first. Scroll with the arrow keys, Page Up, Page Down, Home and End. Quit
    /// with q, Esc or Ctrl-C.
    Top(ServerOptions),
    Doctor(DoctorOptions),
    Break(BreakOptions),
    Holder(HolderOptions),
    Quorum(QuorumOptions),
    Jobs(JobsOptions),
    MakeDue(MakeDueOptions),
    MarkDone(MarkDoneOptions),
    Init(InitOptions),
    /// Prints a manual page: `named-lock man run | man -l -`
    Man {
        /// The subcommand to describe [default: named-lock itself]
        command: Option<String>,
    },
    /// Prints the completion script for a shell
    Completions {
        shell: Shell,
    },
}

/// Lists the named locks with their holders and waiters, starting with the locks that have the most waiters
///
/// All permits with the same name are listed together, and so are all holders of a shared lock. In such a group, the
/// session marked "first" is next in line, and the other waiters queue behind it. "+2" after a name means that the
/// session holds two more permits.
#[derive(Args)]
pub struct ListOptions {
    /// Print JSON
    #[arg(long)]
    pub json: bool,

    #[command(flatten)]
    pub server: ServerOptions,
}

/// Looks for dangers to named locks on this server
///
/// The checks include whether the server is a replica, is a node of a cluster, or is behind a proxy. They change
/// nothing on the server. You can use this command as a monitoring check, or as a step of a deployment. A clean report
/// does not prove a proxy safe.
#[derive(Args)]
#[command(after_help = exit_status::DOCTOR_HELP)]
pub struct DoctorOptions {
    /// Print JSON
    #[arg(long)]
    pub json: bool,

    #[command(flatten)]
    pub server: ServerOptions,
}

/// Kills the session that holds a lock. Dangerous: the holder's program keeps running, and may overlap with the next
/// holder
///
/// The server rolls back the session's open transaction and frees all of its named locks, and the next waiter gets the
/// lock at once. The holder's program is not notified and may continue its work, so stop that program first if you can.
///
/// Each permit has its own lock name, and so does each holder of a shared lock, including an exclusive holder. To kill
/// such a holder, give the name that `list` prints for it.
#[derive(Args)]
#[command(after_help = exit_status::BREAK_HELP)]
pub struct BreakOptions {
    /// The name of the lock as `list` prints it, such as mail, mail:permit#2 or mail:shared#1
    #[arg(value_parser = positional_name)]
    pub name: LockName,

    /// Don't ask for confirmation
    #[arg(long)]
    pub yes: bool,

    #[command(flatten)]
    pub server: ServerOptions,
}

/// Prints which session holds a lock on each node of a quorum, and whether the lock is held on a majority
///
/// Give the same nodes that your applications use with `diesel_named_lock::quorum`. An application that holds the lock
/// has a separate session on each node, so the application's connection ids differ between nodes.
#[derive(Args)]
#[command(after_help = exit_status::QUORUM_HELP)]
pub struct QuorumOptions {
    /// The name of the lock
    #[arg(value_parser = positional_name)]
    pub name: LockName,

    /// The name and URL of a node, such as db-1=mysql://user@host/database. Repeat this option for each node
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

/// Prints or applies the SQL that creates and upgrades the tables for fencing tokens and singleton jobs
///
/// The SQL covers both tables unless you select one with --fence or --jobs, and it is safe to run repeatedly. You don't
/// need this command if your application runs `diesel_named_lock::migration::MIGRATIONS`.
#[derive(Args)]
pub struct InitOptions {
    /// Execute the SQL in the URL's database instead of printing it. If an application is running its migrations, wait
    /// up to 5 minutes for the migrations to finish
    #[arg(long)]
    pub apply: bool,

    /// Select the table for fencing tokens, which `run --fenced` uses
    #[arg(long)]
    pub fence: bool,

    /// Select the table that records the runs of jobs, which `jobs` reads
    #[arg(long)]
    pub jobs: bool,

    #[command(flatten)]
    pub server: ServerOptions,
}
