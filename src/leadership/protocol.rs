//! What blocking and async candidates do to get away from a server that has failed or was demoted.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use super::error::CampaignError;
use crate::{driver::Driver, error::NamedLockError, name::LockName, section::ask::is_primary};

/// How long connecting may take, and issuing a term. That is longer than a checkout of r2d2 or bb8, whose own error says more.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(35);

pub(crate) fn unanswered(limit: Duration) -> CampaignError {
    CampaignError::NoConnection(format!("the server or the pool did not answer within {limit:.0?}").into())
}

pub(crate) fn lost_before_leading(name: &LockName) -> CampaignError {
    let source =
        diesel::result::Error::QueryBuilderError("the lock was lost during the wait for the old leader".into());
    NamedLockError::Broken { name: name.clone(), source }.into()
}

/// Remembers whether a candidate has ever reached a primary. From then on, a read-only server is a demoted one.
#[derive(Clone, Default)]
pub(crate) struct PrimaryCheck(Arc<AtomicBool>);

impl PrimaryCheck {
    /// Returns whether the server accepts writes. After an error, a pool closes the connection.
    pub(crate) async fn run<D: Driver<C>, C>(&self, conn: &mut C) -> Result<bool, CampaignError> {
        let is_primary = is_primary::<D, C>(conn, self.0.load(Ordering::Relaxed)).await.map_err(|error| {
            D::mark_broken(conn);
            CampaignError::NoConnection(error.into())
        })?;
        self.0.fetch_or(is_primary, Ordering::Relaxed);
        Ok(is_primary)
    }
}
