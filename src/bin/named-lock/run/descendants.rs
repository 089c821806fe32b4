//! Finds and signals all descendants of this process.
//!
//! A process group would be simpler. But it would take the terminal from the command, or from the rest of a pipeline.
//! It would also miss programs that start a group of their own, such as timeout(1).

use rustix::process::{Pid, Signal, getpid, kill_process, test_kill_process};

use super::processes::{Process, own_session, processes};

/// Ends the search if a process that we may not stop keeps forking.
const MAX_SCANS: usize = 16;

/// Makes this process the parent of its orphaned descendants, so that none escapes. Only Linux can do that.
pub fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(getpid()));
}

#[derive(Default)]
pub struct Descendants {
    /// Children that don't belong to the command.
    excluded: Vec<Pid>,
    /// The processes that were seen, on systems where they would not be found again after their parent has ended.
    remembered: Vec<Pid>,
    /// The sessions (see setsid(2)) in which the command works. An orphan in another one is a daemon.
    sessions: Vec<i32>,
    /// After a crash, it is unknown in which sessions the command worked.
    knows_sessions: bool,
}

impl Descendants {
    /// Leaves out the children that exist already. A shell hands them over if it starts this program with `exec`.
    pub fn from_now_on() -> Self {
        Self::except(Self::default().find(&[]))
    }

    /// Leaves out these children, with their descendants.
    pub fn except(excluded: Vec<Pid>) -> Self {
        Self { excluded, ..Self::default() }
    }

    /// Call it before this process leaves the session in which it starts the command.
    pub fn in_this_session() -> Self {
        Self { sessions: vec![own_session()], ..Self::default() }
    }

    /// Notes the sessions in which the command works, before a signal makes orphans of their processes.
    ///
    /// A signal to the process group may already have ended the `command`, so its orphans in known sessions are
    /// searched, too.
    pub fn record_work_sessions(&mut self, command: Option<Pid>) {
        let (processes, own) = (processes(), getpid());
        let children = processes.iter().filter(|it| it.parent == own && self.sessions.contains(&it.session));
        let work = self.with_descendants(children.map(|it| it.pid).chain(command).collect(), &processes);
        self.sessions.extend(processes.iter().filter(|it| work.contains(&it.pid)).map(|it| it.session));
        self.knows_sessions = true;
        self.remember(&work);
    }

    /// Returns the descendants whose parent has ended. Call it after the command's end.
    pub fn daemons_and_other_orphans(&self) -> (Vec<Pid>, Vec<Pid>) {
        let (mut daemons, mut others, own) = (Vec::new(), Vec::new(), getpid());
        for Process { pid, parent, session } in processes() {
            if parent == own || (self.remembered.contains(&pid) && !self.remembered.contains(&parent)) {
                let is_daemon = self.knows_sessions && !self.sessions.contains(&session);
                if is_daemon { daemons.push(pid) } else { others.push(pid) }
            }
        }
        (daemons, others)
    }

    /// Sends a signal to each descendant. The `known` ones get it even if the system lists no processes.
    pub fn signal(&mut self, known: &[Pid], signal: Signal) {
        // They are stopped first. Otherwise a new child could miss the signal, or the cleanup that the signal starts
        // could get it.
        let mut stopped = Vec::new();
        for _ in 0..MAX_SCANS {
            let mut found = self.find(known);
            found.retain(|pid| !stopped.contains(pid));
            if found.is_empty() {
                break;
            }
            send(&found, Signal::STOP);
            stopped.extend(found);
        }
        send(&stopped, signal);
        self.remember(&stopped);
        // Children continue first, so that no shell sees a stopped job.
        stopped.reverse();
        send(&stopped, Signal::CONT);
    }

    fn remember(&mut self, pids: &[Pid]) {
        if !cfg!(target_os = "linux") {
            self.remembered.retain(|pid| !pids.contains(pid));
            self.remembered.extend(pids);
        }
    }

    /// Returns whether a descendant is alive that `wait` may not report.
    pub fn has_orphans(&mut self) -> bool {
        self.remembered.retain(|pid| test_kill_process(*pid).is_ok());
        !self.remembered.is_empty()
    }

    /// Returns parents before their children.
    pub fn find(&self, known: &[Pid]) -> Vec<Pid> {
        let mut roots = vec![getpid()];
        roots.extend(known.iter().chain(self.remembered.iter().filter(|pid| !known.contains(pid))));
        self.with_descendants(roots, &processes()).split_off(1)
    }

    fn with_descendants(&self, mut found: Vec<Pid>, processes: &[Process]) -> Vec<Pid> {
        let mut next = 0;
        while let Some(&ancestor) = found.get(next) {
            for Process { pid, parent, .. } in processes {
                if *parent == ancestor && !found.contains(pid) && !self.excluded.contains(pid) {
                    found.push(*pid);
                }
            }
            next += 1;
        }
        found
    }
}

fn send(pids: &[Pid], signal: Signal) {
    for pid in pids {
        // It may have ended, or belong to another user.
        let _ = kill_process(*pid, signal);
    }
}
