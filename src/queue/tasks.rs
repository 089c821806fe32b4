//! The queue for tasks.

use std::{hash::Hash, sync::Arc};

use tokio::{sync::Notify, time::timeout_at};

use super::line::{Queue, Turn, WaiterKind};
use crate::time::Deadline;

/// A task in line awaits its turn, and leaves the line if its future is dropped.
///
/// Each entry is independent: a task may run several sections concurrently, so one of them does not necessarily wait
/// for another.
pub(crate) struct Tasks;

impl WaiterKind for Tasks {
    type Id = ();
    type Notifier = Notify;

    fn wake(notifier: &Notify) {
        notifier.notify_one();
    }
}

/// Waits for the turn, with which a hand-off may come. Returns `None` if it did not come in time.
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
    // Also if time is up: a task that is called at the last moment has the turn.
    entry.take_turn()
}
