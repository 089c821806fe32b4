//! Lists the processes of the system.

use std::{
    fs, iter,
    path::Path,
    process::{self, Command, Stdio},
    time::Duration,
};

use rustix::process::Pid;

/// The unit of the times in `/proc/PID/stat`.
const TICK_MILLIS: u64 = 10;

pub struct Process {
    pub pid: Pid,
    /// This is `None` for PID 1, and for a process whose parent is outside this container.
    pub parent: Option<Pid>,
    /// The id of the process's group. Like `session`, it may be 0.
    pub group: i32,
    /// The id of the process's Unix session (see setsid(2)). It is 0 if the session began outside this container, and
    /// always 0 on systems other than Linux.
    pub session: i32,
    /// Whether the process's main thread is running, or is waiting for a processor or a disk. Always false on systems
    /// other than Linux.
    pub is_busy: bool,
    /// The processor time that the process has used. Always zero on systems other than Linux.
    pub processor_time: Duration,
    /// The system's [`uptime`] when the process started. Always zero on systems other than Linux.
    pub started: Duration,
}

impl Process {
    fn parse(pid: &str, parent: &str) -> Option<Self> {
        let [pid, parent] = [pid, parent].map(|number| Pid::from_raw(number.trim().parse().ok()?));
        Some(Self {
            pid: pid?,
            parent,
            group: 0,
            session: 0,
            is_busy: false,
            processor_time: Duration::ZERO,
            started: Duration::ZERO,
        })
    }
}

pub fn processes() -> Vec<Process> {
    if cfg!(target_os = "linux") { from_proc() } else { from_ps() }.unwrap_or_default()
}

/// Looks up one process. Returns `None` if it does not exist, and on systems other than Linux.
pub fn process(pid: Pid) -> Option<Process> {
    has_own_proc().then(|| from_stat(Path::new(&format!("/proc/{pid}"))))?
}

/// Returns whether `pid` is a descendant of `ancestor`. Returns `false` once `pid` has been reaped, and on systems
/// other than Linux.
pub fn descends_from(pid: Pid, ancestor: Pid) -> bool {
    iter::successors(process(pid), |child| process(child.parent?)).any(|it| it.parent == Some(ancestor))
}

/// Returns the time since the system started, or `None` if `/proc` does not show it.
pub fn uptime() -> Option<Duration> {
    Duration::try_from_secs_f64(fs::read_to_string("/proc/uptime").ok()?.split(' ').next()?.parse().ok()?).ok()
}

pub fn own_session() -> i32 {
    from_stat(Path::new("/proc/self")).map_or(0, |own| own.session)
}

/// Returns whether `/proc` exists and belongs to our PID namespace. The ids in another namespace's `/proc` refer to
/// different processes than ours do.
fn has_own_proc() -> bool {
    fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == &*process::id().to_string())
}

fn from_proc() -> Option<Vec<Process>> {
    if !has_own_proc() {
        return None;
    }
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let numbered = entries.filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit));
    Some(numbered.filter_map(|entry| from_stat(&entry.path())).collect())
}

fn from_stat(folder: &Path) -> Option<Process> {
    // The format is "pid (name) state parent group session …". The name may contain any bytes, so split at the last
    // closing parenthesis.
    let stat = fs::read(folder.join("stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
    // proc_pid_stat(5) numbers the fields from 1, and the state is field 3.
    let field = |number: usize| fields.get(number - 3).copied();
    let time = |number| Some(Duration::from_millis(field(number)?.parse::<u64>().ok()?.saturating_mul(TICK_MILLIS)));
    Some(Process {
        is_busy: matches!(field(3)?, "R" | "D"),
        group: field(5)?.parse().ok()?,
        session: field(6)?.parse().ok()?,
        processor_time: time(14)? + time(15)?,
        started: time(22)?,
        ..Process::parse(stat.split(' ').next()?, field(4)?)?
    })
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
    use rustix::process::getpid;

    use super::*;

    #[test]
    fn ps_lists_a_child_with_its_parent() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        assert!(from_ps().unwrap().iter().any(|it| (it.pid, it.parent) == (Pid::from_child(&child), Some(getpid()))));
        child.wait().unwrap();
    }
}
