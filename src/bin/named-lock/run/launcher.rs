//! Splits `run` into two processes on Linux, so that the command is not left unattended if the user suspends the run,
//! or if one of the two processes is killed.
//!
//! The *launcher* is the process that the user started. It starts this program again as the *supervisor*, forwards
//! signals to the supervisor, and reports the supervisor's exit status. The supervisor holds the lock and runs the
//! command.
//!
//! If the launcher is killed, the supervisor keeps the lock until the command ends, as flock(1) does. If the supervisor
//! is killed, the launcher kills the command. If both are killed, the witness does that (see the module `witness`).

use std::{
    collections::HashSet,
    env, io,
    os::unix::process::{CommandExt, parent_id},
    process::{self, Child},
    thread,
};

use rustix::{
    io::retry_on_intr,
    process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, setsid, wait},
};

use super::{
    descendants::{Descendants, adopt_orphans},
    signals::{self, EarlySignals, Event, Signals},
};
use crate::{arguments::this_program, exit_status, failure::Failure, output::print_stderr};

/// The environment variable that passes the launcher's process id to the supervisor. A process that finds this variable
/// set acts as the supervisor.
pub const LAUNCHER: &str = "NAMED_LOCK_LAUNCHER";

/// The process name of the supervisor. It differs from the program's name, so that `pkill -9 named-lock` does not kill
/// both the launcher and the supervisor.
const SUPERVISOR_NAME: &str = "lock-supervisor";

/// Runs this process as the launcher or as the supervisor, and returns the exit status of the run. The supervisor calls
/// `supervise`, and the launcher starts the supervisor and waits for it. On systems other than Linux, this process
/// calls `supervise` directly.
pub fn launch(supervise: impl FnOnce() -> Result<u8, Failure>) -> Result<u8, Failure> {
    signals::flag_stop_requests()
        .map_err(|error| Failure::unavailable(format!("signals can't be handled: {error}")))?;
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
    let mut command = this_program();
    command.arg0(SUPERVISOR_NAME).args(env::args_os().skip(1)).env(LAUNCHER, process::id().to_string());
    let supervisor = Pid::from_child(&command.spawn()?);
    let mut early = EarlySignals::until_now(Vec::new());
    // Handle the signals on the main thread, to which the kernel delivers them. Another thread could look for a
    // duplicate of a signal while the main thread has yet to run the duplicate's handler.
    let stop = scopeguard::guard(signals.handle(), |signals| signals.close());
    let waiter = thread::Builder::new().spawn(move || {
        let _stop = stop;
        wait_for(supervisor)
    })?;
    let mut requests = HashSet::new();
    signals.for_each(None, supervisor, |event, _| {
        let _ = match event {
            // If the command repeats a request to stop, send no substitute, because it could overtake that request.
            Event::Forward(signal) if !requests.contains(&signal.as_raw()) => {
                kill_process(supervisor, signals::substitute(signal))
            }
            Event::Terminate(signal) | Event::Forward(signal) => {
                requests.insert(signal.as_raw());
                kill_process(supervisor, signal)
            }
            // The supervisor may have missed this Ctrl-C, and it ignores a report of one until the command starts.
            Event::KeyboardInterrupt(signal) if early.take(signal) => kill_process(supervisor, signal),
            Event::KeyboardInterrupt(_) => kill_process(supervisor, signals::KEYBOARD_INTERRUPT),
            Event::Child => Ok(()),
        };
    });
    let status = waiter.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    if let Some(signal) = status.terminating_signal().filter(|signal| !signals::is_caught(*signal)) {
        descendants.signal(&[], Signal::KILL);
        print_stderr(format!("THE LOCK IS LOST: {SUPERVISOR_NAME} died of signal {signal}, so the command was killed"));
        return Ok(exit_status::LOST);
    }
    Ok(exit_status::from_wait_status(status))
}

/// Waits for `supervisor` to end. Also reaps any other child, because PID 1 of a container must reap the orphans of
/// other processes.
fn wait_for(supervisor: Pid) -> io::Result<WaitStatus> {
    loop {
        match retry_on_intr(|| wait(WaitOptions::empty()))? {
            Some((pid, status)) if pid == supervisor => return Ok(status),
            _ => {}
        }
    }
}

/// Returns the launcher's process id if this process is a supervisor.
pub fn launcher() -> Option<Pid> {
    Pid::from_raw(env::var(LAUNCHER).ok()?.parse().ok()?)
}

/// Sets the supervisor's process name, and arranges for the supervisor to be killed if the launcher dies. Without that
/// arrangement, a run that the user killed during the wait for the lock could still start its command later. This
/// function fails if the launcher has already ended.
fn attach(launcher: &str) -> Result<(), Failure> {
    let _ = std::fs::write("/proc/self/comm", SUPERVISOR_NAME);
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    let is_parent = launcher.parse() == Ok(parent_id());
    is_parent.ok_or_else(|| Failure::unavailable(format!("process {launcher}, which started this run, has ended")))
}

/// Calls `spawn` to start the command, and detaches the supervisor so that it can outlive the launcher.
///
/// The command starts in the launcher's process group, which has access to the terminal. The supervisor then leaves
/// that group, so that Ctrl-Z and `kill -9 %1` don't reach the supervisor.
pub fn spawn_and_detach(spawn: impl FnOnce() -> io::Result<Child>) -> io::Result<Child> {
    if !cfg!(target_os = "linux") {
        return spawn();
    }
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(None);
    signals::survive_job_control()?;
    let spawned = spawn();
    // `setsid` fails only in the leader of a process group, and the supervisor is not a group leader.
    let _ = setsid();
    spawned
}
