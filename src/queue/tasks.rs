//! Lets an async task wait in the queue.

use std::{hash::Hash, sync::Arc};

use tokio::{sync::Notify, time::timeout_at};

use super::line::{Queue, Turn, WaiterKind};
use crate::time::Deadline;

/// The `WaiterKind` for async tasks. A task awaits its turn, and leaves the line if its future is dropped.
///
/// A task may run several sections concurrently, so it can wait for a turn that it already owns without being
/// deadlocked. The queue therefore does not track which task a waiter belongs to, and detects no deadlocks among tasks.
pub(crate) struct Tasks;

impl WaiterKind for Tasks {
    type Id = ();
    type Notifier = Notify;

    fn wake(notifier: &Notify) {
        notifier.notify_one();
    }
}

/// Waits for the turn for `key`. Returns the turn, together with the hand-off if the previous owner passed one. Returns
/// `None` if the turn did not come before the deadline.
pub(crate) async fn enter<K: Eq + Hash + Clone, H>(
    queue: &Queue<K, H, Tasks>,
    key: &K,
    deadline: Deadline,
    takes_hand_off: bool,
) -> Option<(Turn<K, H, Tasks>, Option<H>)> {
    let notifier = Arc::new(Notify::new());
    let entry = match queue.enqueue(key, (), takes_hand_off, notifier.clone()) {
        Ok(turn) => return Some((turn, None)),
        Err(entry) => entry,
    };
    match deadline.instant() {
        Some(deadline) => {
            let _ = timeout_at(deadline.into(), notifier.notified()).await;
        }
        None => notifier.notified().await,
    }
    // Check for the turn even after a timeout, because the task may have been given the turn at the last moment.
    entry.take_turn()
}
