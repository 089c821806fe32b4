//! `named-lock`, for the shell and for operators: runs a command under a named lock, and shows, checks and breaks
//! locks.
//!
//! The guide `command_line` tells what it does for its users.

#![forbid(unsafe_code)]

use std::{process::ExitCode, time::Duration};

use crate::{
    failure::Failure,
    options::{Action, NamedLockTool},
};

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
mod manual;
mod options;
mod output;
mod quorum;
mod run;
mod server;
mod table;
mod top;
mod values;

const HIDDEN_ARGUMENT_ERROR: &str = "an argument is invalid, and is not shown because it may contain a password: give a server's URL with --url or in DATABASE_URL; see --help";

fn main() -> ExitCode {
    let tool = match NamedLockTool::from_command_line() {
        Ok(tool) => tool,
        Err(error) => return report_parse_error(&error).into(),
    };
    dispatch(&tool.action).unwrap_or_else(Failure::report).into()
}

/// `--help` and `--version` come here, too.
fn report_parse_error(error: &clap::Error) -> u8 {
    if error.use_stderr() && output::may_contain_password(&error.to_string()) {
        output::print_stderr(HIDDEN_ARGUMENT_ERROR);
    } else {
        // To a pipe that is closed, there is nothing to say.
        let _ = error.print();
    }
    match error.use_stderr() {
        false => exit_status::OK,
        true if is_monitoring_check() => exit_status::UNKNOWN,
        true => exit_status::USAGE,
    }
}

fn is_monitoring_check() -> bool {
    let mut arguments = std::env::args_os().skip(1);
    let action = arguments.next().unwrap_or_default();
    action == "doctor"
        || (action == "jobs" && arguments.any(|word| word.to_string_lossy().starts_with("--success-within")))
}

/// The exit status, once it is done.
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
        Action::Init(options) => on_runtime(init::init(options)),
        Action::Man { command } => manual::man(command.as_deref()),
        Action::Completions { shell } => manual::completions(*shell),
    }
}

fn on_runtime(action: impl Future<Output = Result<u8, Failure>>) -> Result<u8, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::unavailable(format!("could not start the runtime: {error}")))?;
    let result = runtime.block_on(action);
    // For messages that are being written. A name that is being looked up, or a terminal that is stopped, can't be
    // waited for.
    runtime.shutdown_timeout(Duration::from_millis(100));
    result
}
