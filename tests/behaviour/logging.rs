//! Tests what a section logs.

use std::assert_matches;

use diesel::result::Error;
use diesel_named_lock::{NamedLockError, NamedLockExt};
use log::Level;

use testkit::{common::*, logged::logged};

#[test]
fn acquired_and_released_are_logged_at_debug_with_their_times_and_the_connection() {
    let (mut conn, name) = (connect(), unique_name("log"));
    let own_id = id(&mut conn);
    let entries = logged(|| {
        conn.with_named_lock(&name, AMPLE_TIME, |_| Ok::<_, NamedLockError>(())).unwrap();
    });
    let [acquired, released] = entries.as_slice() else { panic!("{entries:?}") };
    assert_eq!((acquired.level, released.level), (Level::Debug, Level::Debug));
    // The times and the connection id must also be in the message text, because most loggers don't show key-value
    // pairs.
    let times = acquired.text.strip_prefix(&format!("acquired named lock `{name}` on connection {own_id}: waited "));
    assert!(times.is_some_and(|times| times.ends_with('s')), "{acquired:?}");
    let times = released.text.strip_prefix(&format!("released named lock `{name}` on connection {own_id}: waited "));
    assert!(times.is_some_and(|times| times.contains("s, held ")), "{released:?}");
    assert_eq!(acquired.keys, ["waited", "connection"]);
    assert_eq!(released.keys, ["waited", "held", "connection"]);
}

#[test]
fn a_lock_error_hidden_by_the_closures_error_is_logged_at_warn() {
    let (mut conn, name) = (connect(), unique_name("log_hidden"));
    let entries = logged(|| {
        let outcome: Result<(), NamedLockError> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
            release_lock(conn, &name);
            Err(Error::NotFound.into())
        });
        assert_matches!(outcome, Err(NamedLockError::Database(Error::NotFound)));
    });
    let warning = entries.iter().find(|entry| entry.level == Level::Warn).unwrap_or_else(|| panic!("{entries:?}"));
    assert!(warning.text.contains(&format!("named lock `{name}` was lost")), "{warning:?}");
}

#[test]
fn a_lost_lock_and_a_transaction_left_open_are_both_logged_at_warn() {
    let (mut conn, name) = (connect(), unique_name("log_left_open"));
    let entries = logged(|| {
        let outcome: Result<(), NamedLockError> = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
            release_lock(conn, &name);
            Ok(begin(conn)?)
        });
        assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
    });
    let texts = ["left a transaction open", "was lost"];
    for text in texts {
        assert!(entries.iter().any(|entry| entry.level == Level::Warn && entry.text.contains(text)), "{entries:?}");
    }
}

#[test]
fn a_lost_lock_logs_exactly_one_warning() {
    let (mut conn, name) = (connect(), unique_name("log_marked"));
    let own_id = id(&mut conn);
    let entries = logged(|| {
        let outcome: Result<(), NamedLockError> = conn.with_named_lock(&name, AMPLE_TIME, |_| {
            kill(own_id);
            wait_until("the killed session to be gone", || !is_alive(own_id));
            Ok(())
        });
        assert!(outcome.is_err());
    });
    let warnings: Vec<_> = entries.iter().filter(|entry| entry.level == Level::Warn).collect();
    assert!(warnings.len() == 1 && warnings[0].text.contains("was lost"), "{entries:?}");
    assert!(warnings[0].text.contains(&format!(" (connection {own_id}: waited ")), "{entries:?}");
}

#[test]
fn trying_a_busy_lock_logs_no_warning() {
    let (mut conn, name) = (connect(), unique_name("log_busy"));
    let _elsewhere = hold_elsewhere(&name);
    let entries = logged(|| {
        let outcome: Result<Option<()>, NamedLockError> = conn.try_with_named_lock(&name, |_| Ok(()));
        assert_matches!(outcome, Ok(None));
    });
    assert!(entries.iter().all(|entry| entry.level == Level::Debug), "{entries:?}");
}
