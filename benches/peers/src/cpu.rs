//! Measures the CPU time of one process, and the load that unrelated processes put on the machine.

use std::{fs, process, time::Instant};

/// The unit in which Linux reports CPU time. See `proc(5)` and `sysconf(_SC_CLK_TCK)`.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the CPU time of a process in microseconds, including that of the children that it has waited for.
pub fn cpu_micros_of(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("a process");
    parse(&stat).expect("a line as in proc(5)").ticks / TICKS_PER_SECOND * 1e6
}

pub struct LoadMeter {
    ticks: f64,
    start: Instant,
}

impl LoadMeter {
    pub fn start() -> Self {
        Self { ticks: ticks_of_others(), start: Instant::now() }
    }

    /// Returns the average number of CPUs that other processes have used since [`LoadMeter::start`].
    pub fn others(&self) -> f64 {
        let ticks = (ticks_of_others() - self.ticks).max(0.0);
        ticks / TICKS_PER_SECOND / self.start.elapsed().as_secs_f64()
    }
}

struct Process {
    pid: u32,
    parent: u32,
    ticks: f64,
}

/// Returns the CPU ticks of all processes other than this one and its descendants. Once a parent has waited for a
/// child, the child's ticks count towards the parent. The sum includes the time that the host has stolen from a virtual
/// machine.
fn ticks_of_others() -> f64 {
    let mut processes: Vec<Process> = fs::read_dir("/proc")
        .expect("/proc, on Linux")
        .filter_map(|entry| parse(&fs::read_to_string(entry.ok()?.path().join("stat")).ok()?))
        .collect();
    let mut ours = vec![process::id()];
    let mut generation = 0..1;
    while !generation.is_empty() {
        let children = processes.iter().filter(|process| ours[generation.clone()].contains(&process.parent));
        let children: Vec<u32> = children.map(|process| process.pid).collect();
        generation = ours.len()..ours.len() + children.len();
        ours.extend(children);
    }
    processes.retain(|process| !ours.contains(&process.pid));
    processes.iter().map(|process| process.ticks).sum::<f64>() + steal_ticks()
}

/// Parses the contents of `/proc/PID/stat`. Returns `None` if `stat` doesn't describe a process.
fn parse(stat: &str) -> Option<Process> {
    let (head, tail) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = tail.split_whitespace().collect();
    let ticks = fields.get(11..15)?.iter().map(|ticks| ticks.parse().unwrap_or(0.0)).sum();
    Some(Process { pid: head.split(' ').next()?.parse().ok()?, parent: fields[1].parse().ok()?, ticks })
}

fn steal_ticks() -> f64 {
    let stat = fs::read_to_string("/proc/stat").expect("/proc/stat");
    stat.split_whitespace().nth(8).and_then(|ticks| ticks.parse().ok()).unwrap_or(0.0)
}
