//! Diesel instrumentation hooks that let a test observe the crate's statements, or act between two of them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use diesel::connection::{Connection, Instrumentation, InstrumentationEvent};

use crate::common::{AMPLE_TIME, skip};

/// Records whether a stress test has interrupted any statement. The test's results don't show this, because the crate
/// retries most statements that `KILL QUERY` interrupts.
pub struct Interruptions {
    was_interrupted: Arc<AtomicBool>,
    start: Instant,
}

impl Interruptions {
    /// Starts recording interrupted statements on `conn`. This replaces the connection's instrumentation, and keeps the
    /// crate from installing its own hook.
    pub fn on(conn: &mut impl Connection) -> Self {
        let interruptions = Self { was_interrupted: Arc::default(), start: Instant::now() };
        interruptions.also_on(conn);
        interruptions
    }

    pub fn also_on(&self, conn: &mut impl Connection) {
        let was_interrupted = Arc::clone(&self.was_interrupted);
        conn.set_instrumentation(move |event: InstrumentationEvent<'_>| {
            // Diesel does not expose the error number, and a hook can't query it. So match the text of error 1317. On a
            // server with another language, the test is reported as skipped.
            if let InstrumentationEvent::FinishQuery { error: Some(error), .. } = event
                && error.to_string().contains("Query execution was interrupted")
            {
                was_interrupted.store(true, Ordering::Relaxed);
            }
        });
    }

    /// Returns `true` until a statement has been interrupted or [`AMPLE_TIME`] has passed. The time limit is needed
    /// because, on a busy machine or on MariaDB 10.5, `KILL QUERY` may never hit a short statement.
    pub fn should_keep_trying(&self) -> bool {
        !self.was_interrupted.load(Ordering::Relaxed) && self.start.elapsed() < AMPLE_TIME
    }

    /// Reports the test as skipped if no statement was interrupted, because the test has then proved nothing.
    pub fn skip_if_none(self) {
        if !self.was_interrupted.load(Ordering::Relaxed) {
            skip("a `KILL QUERY` that hits a short statement");
        }
    }
}

/// Counts the statements that fail, as an application's trace would show them.
#[derive(Default)]
pub struct Failures(Arc<AtomicU32>);

impl Failures {
    pub fn hook(&self) -> impl Instrumentation + use<> {
        let count = Arc::clone(&self.0);
        move |event: InstrumentationEvent<'_>| {
            if let InstrumentationEvent::FinishQuery { query, error: Some(error), .. } = event {
                println!("{:.70}: {error}", query.to_string());
                count.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    pub fn count(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Detects whether a ping loop counts its interval from the sending of a ping, rather than from the response.
///
/// The hook makes each ping take a whole interval, so the next ping is already due when the response arrives. A loop
/// that counts from the response always pauses for another interval. A busy machine can only lengthen a pause, so a
/// test can wait for the first short one.
#[derive(Default)]
pub struct SlowPings {
    has_skipped_pause: Arc<AtomicBool>,
}

impl SlowPings {
    /// The ping interval that the test must use.
    pub const INTERVAL: Duration = Duration::from_millis(200);

    pub fn hook(&self) -> impl Instrumentation + use<> {
        let has_skipped_pause = Arc::clone(&self.has_skipped_pause);
        let (mut statements, mut delay_ended) = (0, Instant::now());
        before_each_statement(move |_| {
            statements += 1;
            // A guard's first two statements, the query of `wait_timeout` and the first ping, never follow a pause.
            if statements > 2 && delay_ended.elapsed() < Self::INTERVAL {
                has_skipped_pause.store(true, Ordering::Relaxed);
            }
            if !has_skipped_pause.load(Ordering::Relaxed) {
                thread::sleep(Self::INTERVAL);
            }
            delay_ended = Instant::now();
        })
    }

    /// Returns whether a ping has followed a slow ping's response by less than the interval.
    pub fn has_skipped_pause(&self) -> bool {
        self.has_skipped_pause.load(Ordering::Relaxed)
    }
}

/// Returns a hook that calls `act` with the SQL of each statement before the statement is sent.
pub fn before_each_statement(mut act: impl FnMut(&str) + Send + 'static) -> impl Instrumentation {
    move |event: InstrumentationEvent<'_>| {
        if let InstrumentationEvent::StartQuery { query, .. } = event {
            act(&query.to_string());
        }
    }
}

/// Returns a hook that calls `act` just before a chosen statement is sent. `number` chooses among the statements that
/// contain `sql`, counting from 1.
pub fn before_statement(
    mut number: u32,
    sql: &'static str,
    act: impl FnOnce() + Send + 'static,
) -> impl Instrumentation {
    let mut act = Some(act);
    before_each_statement(move |sent| {
        number = number.saturating_sub(sent.contains(sql).into());
        if let Some(act) = act.take_if(|_| number == 0) {
            act();
        }
    })
}
