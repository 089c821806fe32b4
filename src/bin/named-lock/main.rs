//! The program `named-lock`, for shell scripts and operators. It runs a command under a named lock, and it can show,
//! check and break locks. The user guide is `docs/cli.md`, which the library publishes as the module `command_line`.
//!
//! `options` defines the command line. Each subcommand is a function that takes its options, and returns an exit status
//! or a `Failure`. Most subcommands have a module with the same name. The module `server` works out which server to use
//! and connects to it.

#![forbid(unsafe_code)]

use std::{process::ExitCode, time::Duration};

use crate::{
    failure::Failure,
    options::{Action, NamedLockTool},
};

mod arguments;
mod break_lock;
mod doctor;
mod exit_status;
mod failure;
mod free;
mod holder;
mod init;
mod jobs;
mod json;
mod list;
mod lock_rows;
mod maintenance;
mod manual;
mod options;
mod output;
mod quorum;
mod run;
mod server;
mod signal_mask;
mod sql;
mod table;
mod top;
mod values;

/// The message that we print instead of clap's error message, if clap's message may quote a password.
const HIDDEN_ARGUMENT_ERROR: &str = "an argument is invalid, and is not shown because it may contain a password: give a server's URL with --url or in DATABASE_URL; see --help";

fn main() -> ExitCode {
    if let Err(failure) = arguments::hide_passwords() {
        let status = failure.report();
        return if is_monitoring_check() { exit_status::UNKNOWN } else { status }.into();
    }
    let tool = match NamedLockTool::from_command_line() {
        Ok(tool) => tool,
        Err(error) => return report_parse_error(error).into(),
    };
    dispatch(&tool.action).unwrap_or_else(Failure::report).into()
}

/// Prints an error from parsing the command line, and returns the exit status. clap also reports `--help` and
/// `--version` as errors. For those two options, the exit status is 0.
fn report_parse_error(error: clap::Error) -> u8 {
    if !error.use_stderr() {
        // Ignore a failed write, because nobody is left to read the message if the pipe is closed.
        let _ = error.print();
        return exit_status::OK;
    }
    match output::may_contain_password(&error.to_string()) {
        true => output::print_stderr(HIDDEN_ARGUMENT_ERROR),
        false => output::print_usage_error(error),
    }
    if is_monitoring_check() { exit_status::UNKNOWN } else { exit_status::USAGE }
}

/// Returns whether the command line is `doctor` or `jobs --success-within`. Both commands use the exit statuses of
/// monitoring plugins. This function inspects the raw arguments, because parsing them has failed.
fn is_monitoring_check() -> bool {
    let mut arguments = std::env::args_os().skip(1);
    let action = arguments.next().unwrap_or_default();
    action == "doctor"
        || (action == "jobs" && arguments.any(|word| word.to_string_lossy().starts_with("--success-within")))
}

/// Runs the subcommand, and returns its exit status.
fn dispatch(action: &Action) -> Result<u8, Failure> {
    match action {
        Action::Run(options) => run::launch(|| on_runtime(run::run(options))),
        Action::List(options) => on_runtime(list::list(options)),
        Action::Top(server) => on_runtime(top::top(server)),
        Action::Doctor(options) => on_runtime(doctor::doctor(options)),
        Action::Break(options) => on_runtime(break_lock::break_lock(options)),
        Action::Holder(options) => on_runtime(holder::holder(options)),
        Action::Quorum(options) => on_runtime(quorum::quorum(options)),
        Action::Jobs(options) => on_runtime(jobs::jobs(options)),
        Action::MakeDue(options) => on_runtime(maintenance::make_due(options)),
        Action::MarkDone(options) => on_runtime(maintenance::mark_done(options)),
        Action::Init(options) => on_runtime(init::init(options)),
        Action::Man { command } => manual::man(command.as_deref()),
        Action::Completions { shell } => manual::completions(*shell),
    }
}

fn on_runtime(action: impl Future<Output = Result<u8, Failure>>) -> Result<u8, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::unavailable(format!("could not start the runtime: {error}")))?;
    let result = runtime.block_on(action);
    // Give background threads a moment to finish writing their messages. The wait must be limited, because a thread may
    // be stuck in a DNS lookup or in a write to a terminal whose output is paused.
    runtime.shutdown_timeout(Duration::from_millis(100));
    result
}
