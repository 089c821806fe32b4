//! Ends the processes that a stopped or crashed command has left running.
//!
//! Each orphan is treated as the command was: it alone gets the signal, so that it can let its children finish. They
//! get theirs if they outlive it, or after half of the grace, because a shell runs its trap only after its current
//! step.

use std::{collections::HashMap, mem, time::Duration};

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

use super::descendants::Descendants;
use crate::output::spawn_print_stderr;

/// The time in which an orphan may end by itself, as tee(1) does once it has written its input, or become a daemon.
const SETTLE_TIME: Duration = Duration::from_millis(500);

pub struct Leftovers {
    grace: Duration,
    /// When each process gets TERM, or `None` if it has got it.
    term_at: HashMap<Pid, Option<Instant>>,
    first_term: Option<Instant>,
    /// The processes that ran before the first TERM, and so are no cleanup.
    existing_before_term: Vec<Pid>,
    has_killed: bool,
}

impl Leftovers {
    pub fn new(grace: Duration) -> Self {
        Self { grace, term_at: HashMap::new(), first_term: None, existing_before_term: Vec::new(), has_killed: false }
    }

    /// Sends the signals that are due, and returns whether only daemons remain. Until `may_signal`, it only looks.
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
                self.first_term.get_or_insert(now);
                spawn_print_stderr(match kill_process(pid, Signal::TERM) {
                    Ok(()) => format!("sent SIGTERM to process {pid}, which the command has left running"),
                    Err(error) => format!("waiting for process {pid}, which can't be stopped: {error}"),
                });
            }
        }
        false
    }

    pub fn were_signalled(&self) -> bool {
        self.first_term.is_some()
    }
}
