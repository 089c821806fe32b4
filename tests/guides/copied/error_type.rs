use diesel_named_lock::NamedLockError;

#[derive(Debug, thiserror::Error)]
pub enum ShopError {
    #[error("the shop is busy, so try again later")]
    Busy,
    #[error(transparent)]
    Lock(NamedLockError),
    #[error(transparent)]
    Database(#[from] diesel::result::Error),
}

impl From<NamedLockError> for ShopError {
    fn from(error: NamedLockError) -> Self {
        if error.is_timeout() { Self::Busy } else { Self::Lock(error) }
    }
}
