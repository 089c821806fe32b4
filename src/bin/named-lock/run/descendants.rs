//! Finds and signals all descendants of this process.
//!
//! A process group would be simpler. But it would take the terminal from the command, or from the rest of a pipeline. It would also
//! miss programs that start a group of their own, such as timeout(1).

use std::{
    fs,
    process::{self, Command, Stdio},
};

use rustix::process::{Pid, Signal, getpid, kill_process, test_kill_process};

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
    spared: Vec<Pid>,
    /// The processes that were signalled, on systems where they would not be found again after their parent has ended.
    remembered: Vec<Pid>,
}

impl Descendants {
    /// Leaves out the children that exist already. A shell hands them over if it starts this program with `exec`.
    pub fn from_now_on() -> Self {
        Self { spared: Self::default().find(None), remembered: Vec::new() }
    }

    /// Sends a signal to each descendant. The `command` gets it even if the system lists no processes.
    pub fn signal(&mut self, command: Option<Pid>, signal: Signal) {
        // They are stopped first. Otherwise a new child could miss the signal, or the cleanup that the signal starts could get it.
        let mut stopped = Vec::new();
        for _ in 0..MAX_SCANS {
            let mut found = self.find(command);
            found.retain(|pid| !stopped.contains(pid));
            if found.is_empty() {
                break;
            }
            send(&found, Signal::STOP);
            stopped.extend(found);
        }
        send(&stopped, signal);
        // Children continue first, so that no shell sees a stopped job.
        stopped.reverse();
        send(&stopped, Signal::CONT);
        if !cfg!(target_os = "linux") {
            self.remembered = stopped;
        }
    }

    /// Returns whether a descendant is alive that `wait` may not report.
    pub fn has_orphans(&mut self) -> bool {
        self.remembered.retain(|pid| test_kill_process(*pid).is_ok());
        !self.remembered.is_empty()
    }

    /// Returns parents before their children.
    fn find(&self, command: Option<Pid>) -> Vec<Pid> {
        let processes = if cfg!(target_os = "linux") { from_proc() } else { from_ps() }.unwrap_or_default();
        let mut found = vec![getpid()];
        found.extend(command.iter().chain(self.remembered.iter().rev().filter(|pid| Some(**pid) != command)));
        let mut next = 0;
        while let Some(&ancestor) = found.get(next) {
            for Process { pid, parent } in &processes {
                if *parent == ancestor && !found.contains(pid) && !self.spared.contains(pid) {
                    found.push(*pid);
                }
            }
            next += 1;
        }
        found.split_off(1)
    }
}

fn send(pids: &[Pid], signal: Signal) {
    for pid in pids {
        // It may have ended, or belong to another user.
        let _ = kill_process(*pid, signal);
    }
}

#[derive(PartialEq)]
struct Process {
    pid: Pid,
    parent: Pid,
}

impl Process {
    fn parse(pid: &str, parent: &str) -> Option<Self> {
        let [pid, parent] = [pid, parent].map(|number| Pid::from_raw(number.trim().parse().ok()?));
        Some(Self { pid: pid?, parent: parent? })
    }
}

fn from_proc() -> Option<Vec<Process>> {
    // In the /proc of another PID namespace, the numbers mean other processes.
    if fs::read_link("/proc/self").ok()?.to_str()? != process::id().to_string() {
        return None;
    }
    let processes = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| {
        // The format is "pid (name) state parent …", and the name may contain any bytes.
        let stat = fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        Process::parse(entry.file_name().to_str()?, stat.rsplit_once(") ")?.1.split(' ').nth(1)?)
    });
    Some(processes.collect())
}

fn from_ps() -> Option<Vec<Process>> {
    let ps = Command::new("/bin/ps").args(["-A", "-o", "pid=", "-o", "ppid="]).stdout(Stdio::piped()).spawn().ok()?;
    let own = Pid::from_child(&ps);
    let lines = String::from_utf8(ps.wait_with_output().ok()?.stdout).ok()?;
    let pairs = lines.lines().filter_map(|line| line.trim().split_once(' '));
    Some(pairs.filter_map(|(pid, parent)| Process::parse(pid, parent)).filter(|process| process.pid != own).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ps_lists_a_child_with_its_parent() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        assert!(from_ps().unwrap().contains(&Process { pid: Pid::from_child(&child), parent: getpid() }));
        child.wait().unwrap();
    }
}
