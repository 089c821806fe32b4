//! A thread in each worker process repeatedly campaigns for leadership, writes with its term as the fencing token, and
//! resigns.
//!
//! A leader writes on a different connection from the one that holds its lock. The checker therefore counts a leader's
//! events only if the resignation confirmed that the lock was still held. In any case, no leader may overwrite another
//! leader's update, because the fence refuses writes with a stale term.

use std::{
    thread,
    time::{Duration, Instant},
};

use diesel::{Connection, ConnectionError, MysqlConnection, RunQueryDsl, sql_query, sql_types::Text};
use diesel_named_lock::{
    fence::{self, FenceError},
    leadership::{CampaignError, LeaderElection, Leadership},
};
use fastrand::Rng;

use crate::{
    control::Control,
    history::{Outcome, Report, SectionId},
    locking::{SectionResult, result_of_error},
    manager,
    message::Message,
    subject::Share,
    tables::{LEADER, Value, insert_event, write_counter},
    violation::{Kind, Violation},
    worker::{Watchdog, WorkerOptions},
};

const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Update {
    Done,
    /// The leader stepped down before the write succeeded.
    SteppedDown,
    /// The fence refused the write, because a newer term has begun.
    Refused,
}

pub fn lead(options: &WorkerOptions, thread: u8, control: &Control, watchdog: &Watchdog) {
    let WorkerOptions { seed, process, life, .. } = *options;
    let mut rng = Rng::with_seed(seed ^ u64::from(process) << 16 ^ u64::from(life));
    let url = options.url.clone();
    let connect = move || manager::connect(&url).map(|(conn, _)| conn);
    let election = LeaderElection::new(LEADER, connect).expect("a valid name").longest_pause(Duration::from_millis(50));
    // A leader steps down if the server doesn't respond for two thirds of the idle limit. Use a long limit, because
    // responses can be slow on a very busy machine.
    let election = election.idle_limit(Duration::from_mins(1));
    let mut writer = Writer { url: &options.url, conn: None };
    for number in 1.. {
        if !control.wait_while_paused() {
            break;
        }
        watchdog.begin(thread, number);
        let section = SectionId::new(process, life, thread, number);
        lead_once(&election, &mut writer, section, Duration::from_micros(rng.u64(..20_000)));
        watchdog.end(thread);
        thread::sleep(Duration::from_micros(rng.u64(..5_000)));
    }
}

fn lead_once(election: &LeaderElection<MysqlConnection>, writer: &mut Writer<'_>, section: SectionId, time: Duration) {
    let begun = Instant::now();
    let campaign = election.campaign(TIMEOUT);
    let waited = begun.elapsed();
    let (connection, result) = match campaign {
        Ok(leader) => (Some(leader.connection_id().get()), run_term(leader, writer, section, time)),
        Err(error) => (None, result_of_failed_campaign(&error)),
    };
    let SectionResult { outcome, alone } = result;
    Message::Section(Report {
        section,
        connection,
        via_lock_pool: false,
        by_guard: false,
        updates: 1,
        timeout: Some(TIMEOUT),
        waited,
        outcome,
        alone,
        nested_in_same_lock: false,
    })
    .send();
}

fn result_of_failed_campaign(error: &CampaignError) -> SectionResult {
    match error {
        CampaignError::Lock(error) => result_of_error(error),
        _ => SectionResult { outcome: Outcome::Broken, alone: false },
    }
}

/// Updates the leader's counter once, remains the leader for up to `time`, and resigns.
fn run_term(
    leader: Leadership<MysqlConnection>,
    writer: &mut Writer<'_>,
    section: SectionId,
    time: Duration,
) -> SectionResult {
    writer.write(&leader, |conn, _| Ok(insert_event(conn, section.0, Share::all_of(LEADER), "enter")?));
    let update = writer.write(&leader, |conn, leader| conn.transaction(|conn| update(conn, leader, section)));
    leader.stepped_down(time);
    writer.write(&leader, |conn, _| Ok(insert_event(conn, section.0, Share::all_of(LEADER), "leave")?));
    match leader.resign() {
        Err(error) => result_of_error(&error),
        Ok(()) if update == Update::Done => SectionResult { outcome: Outcome::Ok, alone: true },
        Ok(()) => {
            let what = format!("{section} led to its end, and its update was {update:?}");
            Message::Violation(Violation::new(Kind::FalseOk, what)).send();
            SectionResult { outcome: Outcome::WorkFailed, alone: true }
        }
    }
}

/// Increments the leader's counter, unless this section has already done so. That makes it safe to retry when the
/// outcome of a commit is unknown.
fn update(
    conn: &mut MysqlConnection,
    leader: &Leadership<MysqlConnection>,
    section: SectionId,
) -> Result<(), FenceError> {
    fence::check(conn, LEADER, leader.term().expect("the table is there"))?;
    let query = format!("SELECT IF(section = {}, -1, value) AS value FROM counters WHERE name = ?", section.0);
    let Value { value } = sql_query(query).bind::<Text, _>(LEADER).get_result(conn)?;
    if value >= 0 { Ok(write_counter(conn, LEADER, section.0, value + 1)?) } else { Ok(()) }
}

/// The connection on which a leader writes. It is separate from the connection that holds the lock.
struct Writer<'d> {
    url: &'d str,
    conn: Option<MysqlConnection>,
}

impl Writer<'_> {
    /// Retries `write` until it succeeds, the fence refuses it, or the leader steps down. Each retry uses a new
    /// connection.
    fn write(
        &mut self,
        leader: &Leadership<MysqlConnection>,
        write: impl Fn(&mut MysqlConnection, &Leadership<MysqlConnection>) -> Result<(), FenceError>,
    ) -> Update {
        while leader.is_leader() {
            let Ok(mut conn) = self.conn.take().map_or_else(|| self.connect(), Ok) else { continue };
            match write(&mut conn, leader) {
                Ok(()) => {
                    self.conn = Some(conn);
                    return Update::Done;
                }
                Err(FenceError::Stale { .. }) => return Update::Refused,
                Err(_) => {}
            }
        }
        Update::SteppedDown
    }

    fn connect(&self) -> Result<MysqlConnection, ConnectionError> {
        MysqlConnection::establish(self.url)
    }
}
