//! The error of a campaign.

use std::{error::Error, time::Duration};

use crate::error::NamedLockError;
#[cfg(feature = "fence")]
use crate::fence::error::FenceError;

/// The reason why a campaign failed. This is either the last error before the campaign's timeout expired, or an error
/// that retrying can't fix. The candidate does not hold the lock.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CampaignError {
    /// The lock was not acquired. A [`Timeout`](NamedLockError::Timeout) means that another candidate is the leader,
    /// and its `holder` field describes that leader's session.
    #[error(transparent)]
    Lock(#[from] NamedLockError),

    /// The candidate had no usable connection. Either connecting failed, or the server did not respond.
    #[error("no connection for a campaign: {0}")]
    NoConnection(Box<dyn Error + Send + Sync>),

    /// The lock was acquired, but the fencing token that numbers the new leader's term could not be issued.
    #[cfg(feature = "fence")]
    #[error(transparent)]
    NoTerm(FenceError),
}

impl CampaignError {
    /// Returns whether another attempt may succeed later.
    pub(crate) fn is_transient(&self) -> bool {
        !matches!(self, Self::Lock(error) if !error.is_transient())
    }

    /// Makes a `Timeout` error report the duration of the whole `campaign`, instead of only the last wait. Returns any
    /// other error unchanged.
    pub(crate) fn with_total_wait(mut self, campaign: Duration) -> Self {
        if let Self::Lock(NamedLockError::Timeout { waited, .. }) = &mut self {
            *waited = campaign;
        }
        self
    }

    /// Returns whether the campaign timed out because another candidate held the lock.
    #[must_use]
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Lock(error) if error.is_timeout())
    }
}
