//! Lists the processes of the system.

use std::{
    fs,
    path::Path,
    process::{self, Command, Stdio},
};

use rustix::process::Pid;

#[derive(PartialEq)]
pub struct Process {
    pub pid: Pid,
    pub parent: Pid,
    /// The id of the process's Unix session (see setsid(2)). It is 0 if the session began outside this container, and
    /// always 0 on systems other than Linux.
    pub session: i32,
}

impl Process {
    fn parse(pid: &str, parent: &str) -> Option<Self> {
        let [pid, parent] = [pid, parent].map(|number| Pid::from_raw(number.trim().parse().ok()?));
        Some(Self { pid: pid?, parent: parent?, session: 0 })
    }
}

pub fn processes() -> Vec<Process> {
    if cfg!(target_os = "linux") { from_proc() } else { from_ps() }.unwrap_or_default()
}

pub fn own_session() -> i32 {
    from_stat(Path::new("/proc/self")).map_or(0, |own| own.session)
}

fn from_proc() -> Option<Vec<Process>> {
    // Don't use a `/proc` that belongs to another PID namespace, because its process ids refer to different processes
    // than ours do.
    if fs::read_link("/proc/self").ok()?.to_str()? != process::id().to_string() {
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
    let process = Process::parse(stat.split(' ').next()?, fields.nth(1)?)?;
    Some(Process { session: fields.nth(1)?.parse().ok()?, ..process })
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
        assert!(from_ps().unwrap().contains(&Process { pid: Pid::from_child(&child), parent: getpid(), session: 0 }));
        child.wait().unwrap();
    }
}
