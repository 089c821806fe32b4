//! Tests the events that a `NamedLockPool` reports to the application's handler.

use std::{
    any::Any,
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use diesel_named_lock::{
    NamedLockError,
    pool::{HandedOffEvent, HandleLockEvent, HeldEvent, LostEvent, NamedLockPool, TimedOutEvent, WaitedEvent},
};

use testkit::common::*;

use crate::fixture::*;

#[derive(Debug, Default)]
pub struct EventLog(std::sync::Mutex<Vec<String>>);

impl EventLog {
    fn record(&self, what: String) {
        self.0.lock().unwrap().push(what);
    }

    pub fn all(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }
}

/// An event handler that records each event in an `EventLog`, which the test can read.
#[derive(Debug)]
pub struct Handler(pub Arc<EventLog>);

impl HandleLockEvent for Handler {
    fn handle_waited(&self, event: WaitedEvent<'_>) {
        let by_hand_off = event.in_checkout + event.on_server == Duration::ZERO;
        self.0.record(format!("waited{}", if by_hand_off { " in the process" } else { "" }));
    }

    fn handle_held(&self, event: HeldEvent<'_>) {
        assert!(event.held > Duration::ZERO);
        self.0.record("held".into());
    }

    fn handle_handed_off(&self, event: HandedOffEvent<'_>) {
        self.0.record(format!("handed off {}", event.count));
    }

    fn handle_timed_out(&self, event: TimedOutEvent<'_>) {
        assert!(event.error.is_timeout());
        self.0.record("timed out".into());
    }

    fn handle_lost(&self, event: LostEvent<'_>) {
        assert_matches!(event.error, NamedLockError::Lost { .. });
        self.0.record("lost".into());
    }
}

fn locks() -> (Locks, Arc<EventLog>) {
    let event_log = Arc::new(EventLog::default());
    let locks = NamedLockPool::builder(pool_without_ping(2)).max_hand_off_time(AMPLE_TIME * 10);
    (locks.event_handler(Box::new(Handler(event_log.clone()))).build(), event_log)
}

#[test]
fn a_section_reports_a_waited_event_and_then_a_held_event() {
    let (locks, event_log) = locks();
    let name = lock_name("told");
    locks
        .with_named_lock(&name, AMPLE_TIME, |_| {
            assert_eq!(event_log.all(), ["waited"]);
            Outcome::Ok(())
        })
        .unwrap();
    assert_eq!(event_log.all(), ["waited", "held"]);
}

#[test]
fn a_hand_off_is_reported_with_its_count() {
    let (locks, event_log) = locks();
    let name = lock_name("told_hand_off");
    assert_all_ok(run_queued(&locks, &name, 2, |_| (), |_, _| ()));
    let mut event_log = event_log.all();
    assert_eq!(event_log[0], "waited");
    event_log.sort();
    let expected = [
        "handed off 1",
        "handed off 2",
        "held",
        "held",
        "held",
        "waited",
        "waited in the process",
        "waited in the process",
    ];
    assert_eq!(event_log, expected);
}

/// A section that has waited on the server for longer than `max_hand_off_time` must still hand off its lock.
#[test]
fn max_hand_off_time_counts_from_the_grant_of_the_lock() {
    /// This is long enough for the hand-off to happen in time, even on a busy machine.
    const MAX_HAND_OFF_TIME: Duration = Duration::from_secs(3);
    let event_log = Arc::new(EventLog::default());
    let handler = Box::new(Handler(event_log.clone()));
    let locks = NamedLockPool::builder(pool(2)).max_hand_off_time(MAX_HAND_OFF_TIME).event_handler(handler).build();
    let name = lock_name("since_the_grant");
    let elsewhere = hold_elsewhere(name.as_str());
    let start = Instant::now();
    thread::scope(|scope| {
        let section = || locks.with_named_lock(&name, AMPLE_TIME, |_| Outcome::Ok(()));
        let sections = [scope.spawn(section), scope.spawn(section)];
        wait_until_queued(&locks, &name, 1);
        wait_until("the time for hand-offs to be over", || start.elapsed() > MAX_HAND_OFF_TIME);
        drop(elsewhere);
        sections.into_iter().for_each(|section| section.join().unwrap().unwrap());
    });
    assert!(event_log.all().contains(&"handed off 1".to_owned()), "{:?}", event_log.all());
}

#[test]
fn a_timeout_is_reported() {
    let (locks, event_log) = locks();
    let name = lock_name("told_timeout");
    let _elsewhere = hold_elsewhere(name.as_str());
    let outcome: Outcome<()> =
        locks.with_named_lock(&name, Duration::from_millis(1), |_| unreachable!("held elsewhere"));
    assert!(outcome.is_err_and(|error| error.is_timeout()));
    let tried: Outcome<Option<()>> = locks.try_with_named_lock(&name, |_| unreachable!("held elsewhere"));
    assert_eq!(tried.unwrap(), None);
    assert_eq!(event_log.all(), ["timed out", "timed out"]);
}

#[test]
fn a_lost_lock_is_reported() {
    let (locks, event_log) = locks();
    let name = lock_name("told_lost");
    let outcome: Outcome<()> = locks.with_named_lock(&name, AMPLE_TIME, |conn| {
        release_lock(conn, name.as_str());
        Ok(())
    });
    assert!(outcome.is_err());
    assert_eq!(event_log.all(), ["waited", "lost"]);
}

#[derive(Debug)]
struct PanicsAtHandOffs;

impl HandleLockEvent for PanicsAtHandOffs {
    fn handle_handed_off(&self, _: HandedOffEvent<'_>) {
        panic_on_purpose();
    }
}

#[test]
fn the_next_thread_holds_the_lock_although_the_hand_off_handler_panics() {
    let locks = NamedLockPool::builder(pool(1)).max_hand_off_time(AMPLE_TIME * 10);
    let locks = locks.event_handler(Box::new(PanicsAtHandOffs)).build();
    let name = lock_name("hand_off_panics");
    thread::scope(|scope| {
        let panics = || {
            locks.with_named_lock(&name, AMPLE_TIME, |_| {
                wait_until_queued(&locks, &name, 1);
                Outcome::Ok(())
            })
        };
        let panics = scope.spawn(panics);
        wait_until("the first one to have its turn", || connections_in_use(&locks) == 1);
        let next =
            locks.with_named_lock(&name, AMPLE_TIME, |conn| Outcome::Ok(holder(name.as_str()) == Some(id(conn))));
        assert!(next.unwrap(), "the next one holds the lock");
        assert_eq!(panics.join().unwrap_err().downcast_ref(), Some(&"on purpose"));
    });
    assert_free(name.as_str());
}

#[derive(Debug)]
struct PanicsAfterWaiting;

impl HandleLockEvent for PanicsAfterWaiting {
    fn handle_waited(&self, _: WaitedEvent<'_>) {
        panic_on_purpose();
    }
}

#[test]
fn a_panicking_handler_leaves_the_lock_free_and_the_queue_usable() {
    let locks = NamedLockPool::builder(pool(1)).event_handler(Box::new(PanicsAfterWaiting)).build();
    let name = lock_name("handler_panics");
    for _ in 0..2 {
        let section = || locks.with_named_lock(&name, AMPLE_TIME, |_| Outcome::Ok(()));
        let panic = std::panic::catch_unwind(std::panic::AssertUnwindSafe(section)).expect_err("it goes on");
        assert_eq!(panic.downcast_ref(), Some(&"on purpose"));
        assert_free(name.as_str());
    }
}

#[derive(Debug, Default)]
struct PanicsAtEveryThirdSection(AtomicU32);

impl HandleLockEvent for PanicsAtEveryThirdSection {
    fn handle_waited(&self, _: WaitedEvent<'_>) {
        if self.0.fetch_add(1, SeqCst) % 3 == 2 {
            // Give the previous section time to start waiting for the confirmation of its hand-off.
            thread::sleep(TIME_TO_RETURN);
            panic_on_purpose();
        }
    }
}

#[test]
fn a_panicking_handler_does_not_fail_earlier_unconfirmed_sections() {
    let locks = NamedLockPool::builder(pool(1)).max_hand_off_time(AMPLE_TIME * 10).group_confirmation();
    let (locks, name) =
        (locks.event_handler(Box::<PanicsAtEveryThirdSection>::default()).build(), lock_name("panic_behind"));
    for _ in 0..20 {
        let (quick, last) = behind_a_quick_section(&locks, &name, |_, _| unreachable!("its handler panics"));
        quick.unwrap();
        let last: Box<dyn Any + Send> = last.map(drop::<Outcome<()>>).unwrap_err();
        assert_eq!(last.downcast_ref(), Some(&"on purpose"));
        assert_free(name.as_str());
    }
}
