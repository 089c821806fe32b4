//! Defines the idle limits for the tests, and helpers that create candidates and leaders.

use std::time::{Duration, Instant};

use diesel::{Connection, ConnectionError};
use diesel_named_lock::leadership::{LeaderElection, Leadership};

use testkit::{backend::DbConnection, common::*};

pub type Candidate = LeaderElection<DbConnection>;
pub type Leader = Leadership<DbConnection>;

/// The idle limit for a leader that must keep its lock. The leader pings three times per limit, and a busy machine may
/// delay a ping by several seconds.
pub const LIMIT: Duration = PATIENCE;

/// The idle limit for a leader whose session is killed. The limit is short enough for the leader to notice the loss
/// within `AMPLE_TIME`.
pub const LIMIT_IF_KILLED: Duration = Duration::from_secs(15);

/// The idle limit for a leader that becomes unreachable.
pub const SHORT_LIMIT: Duration = Duration::from_secs(5);

/// With the default pauses between attempts, this many failed attempts would take far longer than `AMPLE_TIME`.
pub const FAILED_ATTEMPTS: u32 = 50;

pub fn candidate(name: &str) -> Candidate {
    candidate_at(server().url(), name)
}

pub fn candidate_at(url: &str, name: &str) -> Candidate {
    let url = url.to_owned();
    candidate_with_connector(name, move || DbConnection::establish(&url))
}

pub fn candidate_with_connector(
    name: &str,
    connect: impl Fn() -> Result<DbConnection, ConnectionError> + Send + Sync + 'static,
) -> Candidate {
    LeaderElection::new(name, connect).expect("a valid name").idle_limit(LIMIT)
}

pub fn elected(name: &str) -> Leader {
    candidate(name).campaign(AMPLE_TIME).expect("nobody else leads")
}

/// Returns a candidate that calls `report` with the id of each connection that it opens.
pub fn reporting_candidate(url: &str, name: &str, report: impl Fn(u64) + Send + Sync + 'static) -> Candidate {
    let url = url.to_owned();
    candidate_with_connector(name, move || {
        let mut conn = DbConnection::establish(&url)?;
        report(id(&mut conn));
        Ok(conn)
    })
}

/// Asserts that less than half of `AMPLE_TIME` has passed since `start`. This shows that a call with a timeout or pause
/// of `AMPLE_TIME` returned early.
#[track_caller]
pub fn assert_soon_after(start: Instant) {
    assert!(start.elapsed() < AMPLE_TIME / 2, "{:?}", start.elapsed());
}
