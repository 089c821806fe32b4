//! Drops a future at a chosen point of its execution.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    task::Poll::{Pending, Ready},
    time::Duration,
};

use tokio::time::timeout;

/// The point at which a future is dropped. Two variants count polls instead of time, so that they reach every await
/// however fast the machine is.
#[derive(Debug, Clone, Copy)]
pub enum DropPoint {
    Never,
    After(Duration),
    /// Drop the future right after this many polls, when it has just sent a statement.
    Polls(u32),
    /// Drop the future when it is woken after this many polls. Its response has then arrived but is still unread.
    Unread(u32),
}

impl DropPoint {
    /// Returns a random drop point for a future that needs about `polls` polls to complete.
    pub fn random(polls: u32) -> Self {
        match fastrand::u8(..8) {
            0 | 1 => Self::Never,
            2 | 3 => Self::After(Duration::from_micros(fastrand::u64(..200 * u64::from(polls)))),
            4 | 5 => Self::Polls(fastrand::u32(1..polls)),
            _ => Self::Unread(fastrand::u32(1..polls)),
        }
    }

    /// Runs `future` up to this drop point. If the future hasn't completed by then, calls `before_drop`, drops the
    /// future and returns `None`.
    pub async fn apply<F: Future>(self, future: F, before_drop: impl FnOnce()) -> Option<F::Output> {
        let mut future = pin!(future);
        let ended = match self {
            Self::Never => return Some(future.await),
            Self::After(time) => timeout(time, future.as_mut()).await.ok(),
            Self::Polls(polls) => poll(future.as_mut(), polls, true).await,
            Self::Unread(polls) => poll(future.as_mut(), polls, false).await,
        };
        if ended.is_none() {
            before_drop();
        }
        ended
    }
}

async fn poll<F: Future>(mut future: Pin<&mut F>, mut polls: u32, drop_at_once: bool) -> Option<F::Output> {
    poll_fn(|cx| {
        if polls == 0 {
            return Ready(None);
        }
        polls -= 1;
        match future.as_mut().poll(cx) {
            Ready(output) => Ready(Some(output)),
            Pending if polls == 0 && drop_at_once => Ready(None),
            Pending => Pending,
        }
    })
    .await
}
