//! Scenarios in which a client holds a lock and starts a subprocess, which may inherit the connection as after a
//! `fork`.

use std::{
    fs,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};
use rustix::process::{Pid, Signal, kill_process};
use testkit::child::{self, Child};

use crate::{
    fixture::Fixture,
    guards::{FREE_WHEN_IDLE, IDLE_LIMIT, PING_INTERVAL},
    scenario::{AMPLE_TIME, Outcome::*, Scenario, scenario},
    sql::{PATIENCE, connect, get_lock, wait_until},
};

/// The argument that makes a child process run this module's `main`.
pub const CHILD: &str = "starts";
const RELEASES: &str = "releases";
const NEVER_RELEASES: &str = "does not";

pub fn scenarios() -> Vec<Scenario> {
    vec![
        scenario("started_process_outlives_its_killed_client", outlives_its_killed_client, &[ProcessKilled])
            .free_within(AMPLE_TIME)
            .since("the end of the started process"),
        scenario("started_process_and_killed_client_with_an_idle_limit", with_an_idle_limit, &[ProcessKilled])
            .free_within(FREE_WHEN_IDLE)
            .since("the kill (idle limit 10 s)"),
        scenario("started_process_while_the_guard_is_released", while_the_guard_is_released, &[Ok]),
    ]
}

/// Runs in the child process. Acquires the lock, starts a subprocess, and prints the subprocess's id. If the arguments
/// include `RELEASES`, the child then releases the lock, waits for the subprocess to end, and prints whether the
/// connection still works.
pub fn main(arguments: &[String]) {
    let [url, name, _, releases, idle_limit, parent] = arguments else { panic!("{arguments:?}") };
    let mut lock = NamedLock::new(&**name).expect("a valid name").timeout(PATIENCE);
    if !idle_limit.is_empty() {
        lock = lock.idle_limit(IDLE_LIMIT);
    }
    let guard = lock.acquire(connect(url)).unwrap_or_else(|failed| panic!("{failed}"));
    let watched = guard.keep_alive(PING_INTERVAL).unwrap_or_else(|failed| panic!("{failed}"));
    // With `--pid`, `tail` exits when the test process does, so it can't be left behind.
    let mut command = Command::new("tail");
    command.args(["-f", "/dev/null", "--pid", parent]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut subprocess = command.spawn().expect("tail");
    child::send_to_parent(subprocess.id());
    if releases != RELEASES {
        loop {
            thread::park();
        }
    }
    let mut conn = watched.into_guard().release().unwrap_or_else(|failed| panic!("{failed}"));
    child::send_to_parent("released");
    subprocess.wait().expect("its end");
    let again = conn.with_named_lock(&**name, Duration::ZERO, |_| Result::<_, NamedLockError>::Ok(()));
    child::send_to_parent(again.is_ok());
}

/// Starts a client that holds the lock, and returns the client together with its subprocess.
fn start(fixture: &Fixture, releases: &str, idle_limit: &str) -> (Child, Subprocess) {
    let parent = std::process::id().to_string();
    let mut client = Child::start(&[fixture.server.url(), &fixture.name, CHILD, releases, idle_limit, &parent], &[]);
    let subprocess = client.receive().parse().expect("a process id");
    (client, Subprocess(Pid::from_raw(subprocess).expect("a process id")))
}

struct Subprocess(Pid);

impl Subprocess {
    /// Returns whether the subprocess has inherited a socket. That happens with libmariadb.
    fn has_sockets(&self) -> bool {
        let process = format!("/proc/{}", self.0.as_raw_nonzero());
        // Wait until the process is named `tail`, which shows that `exec` has closed the close-on-exec descriptors.
        let name = || fs::read_to_string(format!("{process}/comm")).unwrap_or_default();
        wait_until("the started program to run", || name() == "tail\n");
        let files = fs::read_dir(format!("{process}/fd")).expect("a process that lives");
        files
            .flatten()
            .filter_map(|file| fs::read_link(file.path()).ok())
            .any(|to| to.to_string_lossy().starts_with("socket:"))
    }

    fn kill(&self) {
        kill_process(self.0, Signal::KILL).expect("a process that lives");
    }
}

fn outlives_its_killed_client(fixture: &Fixture) {
    let (client, subprocess) = start(fixture, NEVER_RELEASES, "");
    client.kill();
    fixture.record_outcome(ProcessKilled);
    if subprocess.has_sockets() {
        let free = get_lock(&mut *fixture.control(), &fixture.name, Duration::from_secs(1)).expect("GET_LOCK");
        fixture.check(!free, "the lock was free although the connection is open");
        fixture.note("the connection was inherited, and the lock held on".to_owned());
    }
    let ended = Instant::now();
    subprocess.kill();
    fixture.measure_free_since(ended);
}

fn with_an_idle_limit(fixture: &Fixture) {
    let (client, subprocess) = start(fixture, NEVER_RELEASES, "idle limit");
    let killed = Instant::now();
    client.kill();
    fixture.record_outcome(ProcessKilled);
    fixture.measure_free_since(killed);
    subprocess.kill();
}

fn while_the_guard_is_released(fixture: &Fixture) {
    let (mut client, subprocess) = start(fixture, RELEASES, "");
    assert_eq!(client.receive(), "released");
    fixture.measure_free_from_now();
    subprocess.kill();
    fixture.check(client.receive() == "true", "the connection is not healthy when the started process has ended");
    fixture.record_outcome(Ok);
}
