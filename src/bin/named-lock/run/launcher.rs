//! On Linux, `run` is two processes, so that the command is never unattended if one of them is stopped or killed.
//!
//! The launcher is the process that the user started. It starts this program again as the supervisor, forwards signals
//! to it, and reports its exit status. The supervisor holds the lock and runs the command. If the launcher is killed,
//! the supervisor keeps the lock until the command ends, as flock(1) does. If the supervisor is killed, the launcher
//! kills the command.

use std::{
    env, io,
    os::unix::process::{CommandExt, parent_id},
    process::{self, Child, Command},
};

use rustix::{
    io::retry_on_intr,
    process::{Pid, Signal, WaitOptions, kill_process, setsid, wait},
};

use super::{
    descendants::{Descendants, adopt_orphans},
    signals::{self, Event, Signals},
};
use crate::{exit_status, failure::Failure, output::print_stderr};

/// The variable that gives the supervisor the launcher's process id.
pub const LAUNCHER: &str = "NAMED_LOCK_LAUNCHER";

/// It differs from the program's name, so that `pkill -9 named-lock` does not kill both processes.
const SUPERVISOR_NAME: &str = "lock-supervisor";

/// Calls `supervise` in the supervisor, and returns its exit status in both processes.
pub fn launch(supervise: impl FnOnce() -> Result<u8, Failure>) -> Result<u8, Failure> {
    adopt_orphans();
    let status = match env::var(LAUNCHER) {
        _ if !cfg!(target_os = "linux") => supervise()?,
        Ok(launcher) => return attach(&launcher).and_then(|()| supervise()),
        Err(_) => run_supervisor().map_err(|error| Failure::unavailable(format!("can't start a process: {error}")))?,
    };
    signals::reraise(status);
    Ok(status)
}

fn run_supervisor() -> io::Result<u8> {
    let signals = Signals::catch()?;
    let mut descendants = Descendants::from_now_on();
    let mut arguments = env::args_os();
    let invoked_as = arguments.next().unwrap_or_default();
    let mut command = Command::new(env::current_exe().unwrap_or_else(|_| invoked_as.into()));
    command.arg0(SUPERVISOR_NAME).args(arguments).env(LAUNCHER, process::id().to_string());
    let supervisor = Pid::from_child(&command.spawn()?);
    signals.for_each(move |event| {
        let _ = match event {
            Event::Terminate(signal) | Event::Forward(signal) => kill_process(supervisor, signal),
            Event::KeyboardInterrupt => kill_process(supervisor, signals::KEYBOARD_INTERRUPT),
            Event::Child => Ok(()),
        };
    })?;
    // The first process of a container also reaps the orphans of others.
    let status = loop {
        match retry_on_intr(|| wait(WaitOptions::empty()))? {
            Some((pid, status)) if pid == supervisor => break status,
            _ => {}
        }
    };
    if let Some(signal) = status.terminating_signal().filter(|signal| !signals::is_caught(*signal)) {
        descendants.signal(&[], Signal::KILL);
        print_stderr(format!("THE LOCK IS LOST: {SUPERVISOR_NAME} died of signal {signal}, so the command was killed"));
        return Ok(exit_status::LOST);
    }
    Ok(exit_status::from_wait_status(status))
}

/// Makes the supervisor die with the launcher, so that a run that was killed while it waited does not start later.
fn attach(launcher: &str) -> Result<(), Failure> {
    let _ = std::fs::write("/proc/self/comm", SUPERVISOR_NAME);
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    match launcher.parse() == Ok(parent_id()) {
        true => Ok(()),
        false => Err(Failure::unavailable(format!("process {launcher}, which started this run, has ended"))),
    }
}

/// Starts the command in the launcher's process group, which has the terminal. Then the supervisor leaves that group,
/// so that Ctrl-Z and `kill -9 %1` don't reach it.
pub fn spawn_and_detach(spawn: impl FnOnce() -> io::Result<Child>) -> io::Result<Child> {
    if !cfg!(target_os = "linux") {
        return spawn();
    }
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(None);
    signals::survive_job_control()?;
    let spawned = spawn();
    // This fails only for the leader of a group, which the supervisor is not.
    let _ = setsid();
    spawned
}
