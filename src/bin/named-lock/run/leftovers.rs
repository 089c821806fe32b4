//! Ends the processes that a stopped, crashed or failed command has left running.
//!
//! SIGTERM first goes only to the orphans, which are the processes whose parent has ended. This order lets each orphan
//! wait for its children to finish, just as the command itself can. A child gets SIGTERM if it outlives its parent.
//!
//! Once half of `--grace` has passed, the children get SIGTERM even if their parent is still running. This is necessary
//! because a shell runs its trap only after its current foreground command has ended. When all of `--grace` has passed,
//! the remaining processes get SIGKILL. Daemons (see the module `descendants`) are left running.
//!
//! A process that has received SIGTERM together with the command's process group does not get a second one. We learn
//! of that signal with a delay, so a process that started shortly before our check may have missed it. Such a process
//! gets SIGTERM once half of `--grace` has passed.

use std::{
    collections::{HashMap, HashSet},
    mem,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

use super::{
    descendants::Descendants,
    processes::{processes, uptime},
};
use crate::output::spawn_print_stderr;

/// The delay between finding an orphaned process and sending it SIGTERM. In this time, the process may become a daemon
/// or exit by itself, as tee(1) does once it has written all of its input.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// We assume that we learn of a signal to the command's process group within this time.
const REPORT_TIME: Duration = Duration::from_millis(500);

pub struct Leftovers {
    grace: Duration,
    /// For each process, the time at which to send it SIGTERM, or `None` if the signal has been sent.
    term_at: HashMap<Pid, Option<Instant>>,
    /// The time at which the first SIGTERM was sent. `grace` is counted from this time.
    first_term: Option<Instant>,
    /// The processes that existed before the first SIGTERM. A process that started later may be cleaning up in
    /// response to the signal, so it is exempt from the SIGTERM that is sent after half of `grace`.
    existing_before_term: Vec<Pid>,
    /// The processes that have received a SIGTERM that was sent to their group.
    terminated_with_group: Vec<Pid>,
    /// The members of that group that may have started after the signal.
    maybe_terminated: HashSet<Pid>,
    has_killed: bool,
}

impl Leftovers {
    pub fn new(grace: Duration) -> Self {
        Self {
            grace,
            term_at: HashMap::new(),
            first_term: None,
            existing_before_term: Vec::new(),
            terminated_with_group: Vec::new(),
            maybe_terminated: HashSet::new(),
            has_killed: false,
        }
    }

    /// Records that the process group `group` has just received SIGTERM.
    pub fn record_group_term(&mut self, group: i32) {
        let now = uptime().unwrap_or_default();
        let members = processes().into_iter().filter(|it| it.group == group);
        let (old, young): (Vec<_>, Vec<_>) = members.partition(|it| it.started + REPORT_TIME < now);
        self.terminated_with_group = old.iter().map(|it| it.pid).collect();
        self.maybe_terminated = young.iter().map(|it| it.pid).collect();
    }

    /// Sends the signals that are due, and returns whether only daemons remain. Call this periodically. While
    /// `may_signal` is false, the method only tracks the processes, and sends no SIGTERM.
    pub fn send_due_signals(&mut self, descendants: &Descendants, may_signal: bool) -> bool {
        let (daemons, mut work) = descendants.daemons_and_other_orphans();
        if work.is_empty() {
            for pid in &daemons {
                spawn_print_stderr(format!("process {pid} is a daemon, and continues without the lock"));
            }
            return !daemons.is_empty();
        }
        let mut all = Descendants::except(daemons);
        match self.first_term.map(|at| at.elapsed()) {
            None => self.existing_before_term = all.find(&work),
            Some(time) if time >= self.grace => {
                all.signal(&work, Signal::KILL);
                if !mem::replace(&mut self.has_killed, true) {
                    spawn_print_stderr("sent SIGKILL to what was still running after --grace".into());
                }
                return false;
            }
            Some(time) if time >= self.grace / 2 => {
                work.extend(all.find(&work).into_iter().filter(|pid| self.existing_before_term.contains(pid)))
            }
            Some(_) => {}
        }
        let now = Instant::now();
        for pid in work {
            let term_at = self.term_at.entry(pid).or_insert(Some(now + SETTLE_TIME));
            if term_at.take_if(|at| may_signal && *at <= now).is_some() {
                let first_term = *self.first_term.get_or_insert(now);
                if self.maybe_terminated.remove(&pid) && now - first_term < self.grace / 2 {
                    *term_at = first_term.checked_add(self.grace / 2);
                    spawn_print_stderr(format!("waiting for process {pid}, which may have received SIGTERM already"));
                    continue;
                }
                let sent = (!self.terminated_with_group.contains(&pid)).then(|| kill_process(pid, Signal::TERM));
                spawn_print_stderr(match sent {
                    None => format!("waiting for process {pid}, which has already received SIGTERM"),
                    Some(Ok(())) => format!("sent SIGTERM to process {pid}, which the command has left running"),
                    Some(Err(error)) => format!("waiting for process {pid}, which can't be stopped: {error}"),
                });
            }
        }
        false
    }

    pub fn were_signalled(&self) -> bool {
        self.first_term.is_some()
    }
}
