//! The error for a connection whose responses no longer match its queries.

use diesel::result::Error;
use thiserror::Error as ThisError;

/// The reason why no further response on a connection can be trusted. A statement is never retried after this error.
#[derive(Debug, Clone, Copy, ThisError)]
#[cfg_attr(not(feature = "async"), expect(dead_code))]
pub(crate) enum OutOfSync {
    #[error(
        "the connection returned the response to an earlier statement: a future that used it was probably dropped inside the section"
    )]
    OtherResponse,
    #[error("the server did not respond within {seconds} s")]
    NoResponse { seconds: u64 },
}

impl OutOfSync {
    pub(crate) fn is(error: &Error) -> bool {
        matches!(error, Error::QueryBuilderError(source) if source.is::<Self>())
    }
}

impl From<OutOfSync> for Error {
    fn from(reason: OutOfSync) -> Self {
        Self::QueryBuilderError(Box::new(reason))
    }
}
