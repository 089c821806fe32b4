//! Four processes elect a leader, which writes a row every 20 ms. The first leader is killed, the second is paused with
//! `SIGSTOP`, and the third resigns.
//!
//! Each write checks the leader's term, which is a fencing token, so a late write by a former leader is refused.
//!
//! `examples/run leader` runs this example on a private server, or on the server at `DATABASE_URL` if that is set. The
//! example creates its own database, and drops it at the end.

use std::{env, error::Error, io, sync::mpsc, thread, time::Duration};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::leadership::{LeaderElection, Leadership, StepDown};

mod demonstration;
mod observer;
mod timeline;
mod writes;

use writes::write;

const LOCK: &str = "example:leader";
const PROCESSES: i32 = 4;
const PERIOD: Duration = Duration::from_millis(20);

fn main() -> Result<(), Box<dyn Error>> {
    match env::args().nth(1) {
        None => demonstration::run(),
        Some(process) => be_a_candidate(process.parse()?),
    }
}

/// The application's code, which each of the four processes runs.
fn be_a_candidate(process: i32) -> Result<(), Box<dyn Error>> {
    let election = LeaderElection::new(LOCK, connect)?.idle_limit(idle_limit());
    let (tell, leaders) = mpsc::channel();
    thread::spawn(move || resign_when_told(&leaders));
    loop {
        let led = election.lead(Duration::MAX, |leadership| {
            tell.send(leadership.step_down_handle())?;
            lead(process, leadership)
        })?;
        led.value?;
    }
}

fn lead(process: i32, leadership: &Leadership<MysqlConnection>) -> Result<(), Box<dyn Error>> {
    let mut writer = connect()?;
    // If this process is paused in a transaction that has checked the term, that transaction blocks the next leader. A
    // short `wait_timeout` makes the server end the transaction after the idle limit.
    writer.batch_execute(&format!("SET SESSION wait_timeout = {}", idle_limit().as_secs()))?;
    while leadership.is_leader() {
        if let Err(error) = write(process, leadership, &mut writer) {
            println!("  process {process}: {error}");
        }
        leadership.stepped_down(PERIOD);
    }
    // This process is no longer the leader. Write once more, to show what would happen if it had not checked.
    if let Err(refused) = write(process, leadership, &mut connect()?) {
        println!("  process {process}: {refused}");
    }
    Ok(())
}

/// Reads the idle limit, in seconds, from the environment variable `IDLE_LIMIT`. The default of one second is so short
/// that a healthy leader may lose its lock on a busy machine.
fn idle_limit() -> Duration {
    let seconds = env::var("IDLE_LIMIT").ok().and_then(|seconds| seconds.parse().ok());
    Duration::from_secs(seconds.unwrap_or(1))
}

fn connect() -> ConnectionResult<MysqlConnection> {
    MysqlConnection::establish(&env::var("DATABASE_URL").unwrap_or_default())
}

/// Asks this process's leader to resign whenever a line arrives on standard input. Exits at the end of the input.
fn resign_when_told(leaders: &mpsc::Receiver<StepDown>) {
    for line in io::stdin().lines() {
        drop(line);
        leaders.try_iter().last().iter().for_each(StepDown::request);
    }
    std::process::exit(0);
}
