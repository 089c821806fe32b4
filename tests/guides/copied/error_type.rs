use diesel_named_lock::{NamedLockError, job::JobError};

#[derive(Debug, thiserror::Error)]
pub enum ShopError {
    #[error(transparent)]
    Lock(#[from] NamedLockError),
    #[error(transparent)]
    Job(#[from] JobError),
    #[error(transparent)]
    Database(#[from] diesel::result::Error),
}

impl ShopError {
    pub fn may_retry(&self) -> bool {
        match self {
            Self::Lock(error) => error.is_transient(),
            Self::Job(error) => error.is_transient(),
            Self::Database(_) => false,
        }
    }
}
