//! Hooks with which a test acts between two statements of the crate.

use diesel::connection::{Instrumentation, InstrumentationEvent};

/// Returns a hook that calls `act` with the SQL of each statement, before that is sent.
pub fn before_each_statement(mut act: impl FnMut(&str) + Send + 'static) -> impl Instrumentation {
    move |event: InstrumentationEvent<'_>| {
        if let InstrumentationEvent::StartQuery { query, .. } = event {
            act(&query.to_string());
        }
    }
}

/// Returns a hook that calls `act` once, before the statement of this number, from 1, among those that contain `sql`.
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
