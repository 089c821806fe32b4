//! Tests `run --once-for` on two hosts that call in the same instant. The *winner* gets the lock. The *loser* finds the
//! lock held, and reads the ledger before the winner has recorded its start.

use test_server::Server;
use testkit::{common::*, program::Program, proxy::Proxy};

use crate::{fixture::*, run_as_job::Job};

/// Time limits that outlast the winner's pause. The winner finds the lock free, so they don't change what it does.
pub const WINNERS_LIMITS: &str = "-w 1h --idle-limit 1h";

/// The key of the period's row, `#named-lock:period`, as each read of a job's rows sends it: in hexadecimal.
const IN_EACH_READ: &str = "236E616D65642D6C6F636B3A706572696F64";

/// A call that is paused until the test resumes its network.
pub struct Host {
    pub program: Program,
    pub network: Proxy,
}

impl Host {
    /// Resumes the call, and asserts its exit status and standard output. The call must print no message.
    #[track_caller]
    pub fn assert_ends(mut self, status: i32, stdout: &str) {
        self.network.resume();
        let ended = self.program.finish();
        assert_eq!((ended.status, &*ended.stdout, &*ended.stderr), (status, stdout, ""));
    }
}

/// Starts a winner and a loser, and returns them in that order. `start` gets the URL that the call must use.
///
/// The winner is paused between its lock and the record of its start. The loser reads the ledger once before it
/// requests the lock, and is paused before its second read after that. So the loser's wait for the start can't
/// expire on a busy machine before the test has let the winner continue.
pub fn race(server: &Server, database: &str, mut start: impl FnMut(&str) -> Program) -> [Host; 2] {
    [("INSERT INTO", 0), (IN_EACH_READ, 2)].map(|(statement, skip)| {
        let network = Proxy::to(server);
        network.partition_at(statement, skip);
        let program = start(&network.url().replace("/test", &format!("/{database}")));
        wait_until(statement, || network.has_withheld() || !program.stderr.to_string().is_empty());
        assert_eq!(program.stderr.to_string(), "");
        Host { program, network }
    })
}

/// Races two calls for the key `v1`. The winner's command prints `ready`, and then runs `script`. Only the loser gets
/// the option `wait`.
fn race_for_key(job: &Job, wait: &str, options: &str, script: &str) -> [Host; 2] {
    let mut limits = [WINNERS_LIMITS, wait].into_iter();
    race(server(), &job.0.name, |url| {
        let limits = limits.next().expect("two hosts");
        job.start("run", &format!("--url '{url}' {limits} {options} --once-for v1 -c 'echo ready; {script}'"))
    })
}

#[test]
fn the_loser_exits_with_the_conflict_exit_code_while_the_winner_is_running() {
    for (wait, options) in [("-n", ""), ("-w 0.1", ""), ("-n", "--per-database")] {
        let job = Job::new();
        let [winner, loser] = race_for_key(&job, wait, &format!("{options} -E0 --done-exit-code 9"), "cat");
        winner.network.resume();
        winner.program.stdout.wait_for("ready");
        loser.assert_ends(0, "");
        winner.assert_ends(0, "ready\n");
    }
}

#[test]
fn the_loser_exits_with_the_done_exit_code_if_the_winner_has_succeeded() {
    let job = Job::new();
    let [winner, loser] = race_for_key(&job, "-n", "--done-exit-code 0", "true");
    winner.assert_ends(0, "ready\n");
    loser.assert_ends(0, "");
}

#[test]
fn an_earlier_failure_in_the_ledger_does_not_end_the_losers_wait() {
    let job = Job::new();
    job.assert_run("--once-for v1 false", 1, "");
    let [winner, loser] = race_for_key(&job, "-n", "-E0", "true");
    winner.assert_ends(0, "ready\n");
    loser.assert_ends(0, "");
}

#[test]
fn the_loser_makes_no_attempt_if_the_winner_has_failed() {
    let job = Job::new();
    let [winner, loser] = race_for_key(&job, "-n", "-E0", "exit 3");
    winner.assert_ends(3, "ready\n");
    loser.assert_ends(0, "");
}

#[test]
fn the_loser_fails_if_its_connection_breaks() {
    let job = Job::new();
    let [_winner, mut loser] = race_for_key(&job, "-n", "-E0", "true");
    loser.network.reset();
    let ended = loser.program.finish();
    assert_eq!(ended.status, 69);
    assert_one_message(&ended.stderr, "nothing has run");
}
