//! Lists the processes of the system.

use std::{
    fs,
    path::Path,
    process::{self, Command, Stdio},
};

use rustix::process::Pid;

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
}

impl Process {
    fn parse(pid: &str, parent: &str) -> Option<Self> {
        let [pid, parent] = [pid, parent].map(|number| Pid::from_raw(number.trim().parse().ok()?));
        Some(Self { pid: pid?, parent, group: 0, session: 0, is_busy: false })
    }
}

pub fn processes() -> Vec<Process> {
    if cfg!(target_os = "linux") { from_proc() } else { from_ps() }.unwrap_or_default()
}

/// Looks up one process. Returns `None` if it does not exist, and on systems other than Linux.
pub fn process(pid: Pid) -> Option<Process> {
    has_own_proc().then(|| from_stat(Path::new(&format!("/proc/{pid}"))))?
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
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    let is_busy = matches!(fields.next()?, "R" | "D");
    let process = Process::parse(stat.split(' ').next()?, fields.next()?)?;
    Some(Process { group: fields.next()?.parse().ok()?, session: fields.next()?.parse().ok()?, is_busy, ..process })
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
