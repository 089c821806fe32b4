//! Finds and signals all descendants of this process.
//!
//! Putting the command in its own process group would be simpler. But only one group can use the terminal, so either
//! the command or the rest of its pipeline would lose access to the terminal. A signal to the group would also miss
//! programs that start their own group, such as timeout(1).
//!
//! In this module, *session* means a Unix session (see setsid(2)), not a database session. An *orphan* is a descendant
//! whose parent has ended. A *daemon* is an orphan outside the sessions in which the command did its work.

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, test_kill_process, wait};

use super::processes::{Process, own_session, processes};

/// The maximum number of times that [`Descendants::signal`] scans for new processes. Without a limit, the loop would
/// never end if a process keeps forking and we lack the permission to stop it.
const MAX_SCANS: usize = 16;

/// Makes this process a subreaper, so that orphaned descendants become its children and can still be found. Does
/// nothing on systems other than Linux.
pub fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(getpid()));
}

#[derive(Default)]
pub struct Descendants {
    /// Child processes that are not part of the command's work. A search skips these processes and their descendants.
    excluded: Vec<Pid>,
    /// The descendants that earlier searches found. Systems other than Linux need this list, because a process there
    /// can't be traced back to us once its parent has ended. On Linux, the list stays empty.
    remembered: Vec<Pid>,
    /// The Unix sessions (see setsid(2)) in which the command does its work. An orphaned process in any other session
    /// counts as a daemon.
    sessions: Vec<i32>,
    /// Whether `record_work_sessions` has filled in `sessions`. If the command crashes without a preceding signal, its
    /// sessions are unknown, and no orphan counts as a daemon.
    knows_sessions: bool,
}

impl Descendants {
    /// Returns a tracker that ignores the children that this process already has. If a shell starts this program with
    /// `exec`, this process inherits the shell's children.
    pub fn from_now_on() -> Self {
        // Reading the list of processes is slow, so skip it if `wait` reports that there is no child.
        Self::except(if wait(WaitOptions::NOHANG).is_ok() { Self::default().find(&[]) } else { Vec::new() })
    }

    /// Returns a tracker that ignores the processes in `excluded` and their descendants.
    pub fn except(excluded: Vec<Pid>) -> Self {
        Self { excluded, ..Self::default() }
    }

    /// Replaces the processes that this tracker ignores.
    pub fn exclude(&mut self, excluded: &[Pid]) {
        self.excluded = excluded.to_vec();
    }

    /// Returns a tracker for a command that will start in this process's current Unix session. Call this before
    /// starting the command, because the supervisor then moves to a new session.
    pub fn in_this_session() -> Self {
        Self { sessions: vec![own_session()], ..Self::default() }
    }

    /// Records the Unix sessions of the command and its descendants, so that the processes in those sessions are not
    /// mistaken for daemons later. Call this method before forwarding a signal, because the signal may turn those
    /// processes into orphans.
    ///
    /// A signal to the whole process group may already have ended `command`. So the search also starts from each of our
    /// children that is in a known session. Our children include the orphans that we have adopted.
    pub fn record_work_sessions(&mut self, command: Option<Pid>) {
        let (processes, own) = (processes(), getpid());
        let children = processes.iter().filter(|it| it.parent == Some(own) && self.sessions.contains(&it.session));
        let work = self.with_descendants(children.map(|it| it.pid).chain(command).collect(), &processes);
        self.sessions.extend(processes.iter().filter(|it| work.contains(&it.pid)).map(|it| it.session));
        self.knows_sessions = true;
        self.remember(&work);
    }

    /// Records the Unix sessions of a command that has exited with an error, unless a signal has recorded them already.
    pub fn record_sessions_after_failure(&mut self, command: Pid) {
        if !self.knows_sessions {
            // If the command has started its own session, that session has the command's id.
            self.sessions.push(command.as_raw_pid());
            self.record_work_sessions(None);
        }
    }

    /// Returns the descendants whose parent has ended, as two lists: the daemons, and all other orphans. Call this
    /// method only after the command has ended. Otherwise the command itself would be listed.
    pub fn daemons_and_other_orphans(&self) -> (Vec<Pid>, Vec<Pid>) {
        let (mut daemons, mut others, own) = (Vec::new(), Vec::new(), getpid());
        for Process { pid, parent, session, .. } in processes() {
            let has_remembered_parent = parent.is_some_and(|parent| self.remembered.contains(&parent));
            if parent == Some(own) || (self.remembered.contains(&pid) && !has_remembered_parent) {
                let is_daemon = self.knows_sessions && !self.sessions.contains(&session);
                if is_daemon { daemons.push(pid) } else { others.push(pid) }
            }
        }
        (daemons, others)
    }

    /// Sends `signal` to every descendant. The processes in `known` get the signal even if the system's process list is
    /// unavailable.
    pub fn signal(&mut self, known: &[Pid], signal: Signal) {
        // Suspend all descendants with SIGSTOP before sending `signal`. Otherwise a newly forked child could miss the
        // signal, or the signal could also hit a cleanup process that was started in response to it.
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
        // Resume children before their parents, so that a shell never sees one of its jobs in the stopped state.
        stopped.reverse();
        send(&stopped, Signal::CONT);
    }

    fn remember(&mut self, pids: &[Pid]) {
        if !cfg!(target_os = "linux") {
            self.remembered.retain(|pid| !pids.contains(pid));
            self.remembered.extend(pids);
        }
    }

    /// Returns whether any process in `remembered` is still alive. `wait` may not report those processes, because they
    /// need not be our children. Always returns false on Linux.
    pub fn has_orphans(&mut self) -> bool {
        self.remembered.retain(|pid| test_kill_process(*pid).is_ok());
        !self.remembered.is_empty()
    }

    /// Returns all descendants of this process, with parents before their children. The result also includes the
    /// processes in `known` and their descendants.
    pub fn find(&self, known: &[Pid]) -> Vec<Pid> {
        let mut roots = vec![getpid()];
        roots.extend(known.iter().chain(self.remembered.iter().filter(|pid| !known.contains(pid))));
        self.with_descendants(roots, &processes()).split_off(1)
    }

    fn with_descendants(&self, mut found: Vec<Pid>, processes: &[Process]) -> Vec<Pid> {
        let mut next = 0;
        while let Some(&ancestor) = found.get(next) {
            for Process { pid, parent, .. } in processes {
                if *parent == Some(ancestor) && !found.contains(pid) && !self.excluded.contains(pid) {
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
        // Ignore errors, because the process may have ended already, or may belong to another user.
        let _ = kill_process(*pid, signal);
    }
}
