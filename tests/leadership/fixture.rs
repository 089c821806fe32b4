//! Candidates.

use std::time::{Duration, Instant};

use diesel::{Connection, ConnectionError};
use diesel_named_lock::leadership::{LeaderElection, Leadership};

use testkit::{backend::DbConnection, world::*};

pub type Candidate = LeaderElection<DbConnection>;
pub type Leader = Leadership<DbConnection>;

/// For a leader that is to lead on. On a busy machine, its pings, which come three times as often, may be seconds late.
pub const LIMIT: Duration = PATIENCE;

/// For a leader whose session is killed, which it must notice within `SOON`.
pub const LIMIT_IF_KILLED: Duration = Duration::from_secs(15);

/// For a leader that becomes unreachable.
pub const SHORT_LIMIT: Duration = Duration::from_secs(5);

/// With the default pauses, so many failed attempts take far longer than `SOON`.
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
    candidate(name).campaign(SOON).expect("nobody else leads")
}

/// A candidate that tells the session of each attempt.
pub fn reporting_candidate(url: &str, name: &str, report: impl Fn(u64) + Send + Sync + 'static) -> Candidate {
    let url = url.to_owned();
    candidate_with_connector(name, move || {
        let mut conn = DbConnection::establish(&url)?;
        report(id(&mut conn));
        Ok(conn)
    })
}

/// Far less than any pause between two attempts.
#[track_caller]
pub fn assert_soon_after(start: Instant) {
    assert!(start.elapsed() < SOON / 2, "{:?}", start.elapsed());
}
