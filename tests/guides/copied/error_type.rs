use diesel_named_lock::{NamedLockError, job::JobError};

#[derive(Debug, thiserror::Error)]
pub enum ShopError {
    #[error("the shop is busy, so try again later")]
    Busy(#[source] NamedLockError),
    #[error(transparent)]
    Lock(NamedLockError),
    #[error(transparent)]
    Job(#[from] JobError),
    #[error(transparent)]
    Database(#[from] diesel::result::Error),
}

impl From<NamedLockError> for ShopError {
    fn from(error: NamedLockError) -> Self {
        if error.is_transient() { Self::Busy(error) } else { Self::Lock(error) }
    }
}
