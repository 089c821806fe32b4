//! Drops a section's future at a planned point, and records the sessions that are killed or closed as a result.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    future::poll_fn,
    pin::Pin,
    task::Poll,
    thread,
};

use tokio::{runtime::Runtime, time::timeout};

use crate::workload::DropPoint;

pub type Section<'s, T> = Pin<Box<dyn Future<Output = T> + Send + 's>>;

thread_local! {
    static IS_DROPPING: Cell<bool> = const { Cell::new(false) };
    static GIVEN_UP: RefCell<BTreeSet<u64>> = const { RefCell::new(BTreeSet::new()) };
}

/// If this thread is dropping a future or is panicking, records that a drop ended `session` and returns `true`. The
/// observer calls this when a session kills itself or is closed.
pub fn record_if_dropping(session: u64) -> bool {
    let is_dropping = IS_DROPPING.get() || thread::panicking();
    is_dropping && {
        GIVEN_UP.with_borrow_mut(|given_up| given_up.insert(session));
        true
    }
}

/// Returns the sessions that [`record_if_dropping`] has recorded on this thread since the last call.
pub fn take_given_up() -> BTreeSet<u64> {
    GIVEN_UP.take()
}

/// Runs `section` until it completes or reaches `drop_point`, and then drops the future. Returns `None` if the section
/// didn't complete.
pub fn run<T>(
    runtime: &Runtime,
    mut section: Section<'_, T>,
    drop_point: Option<DropPoint>,
    drop_outside_runtime: bool,
) -> Option<T> {
    let ended = runtime.block_on(async {
        match drop_point {
            None => Some(section.as_mut().await),
            Some(DropPoint::After(time)) => timeout(time, section.as_mut()).await.ok(),
            Some(DropPoint::Wait(last)) => until_wait(section.as_mut(), last).await,
        }
    });
    let _inside = (!drop_outside_runtime).then(|| runtime.enter());
    IS_DROPPING.set(true);
    drop(section);
    IS_DROPPING.set(false);
    ended
}

async fn until_wait<T>(mut future: Pin<&mut (dyn Future<Output = T> + Send + '_)>, last: u32) -> Option<T> {
    let mut waits = 0;
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(value) => Poll::Ready(Some(value)),
        Poll::Pending if waits == last => Poll::Ready(None),
        Poll::Pending => {
            waits += 1;
            Poll::Pending
        }
    })
    .await
}
