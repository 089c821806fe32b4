//! Tests that an operation without the required privilege fails with a `GRANT` statement, and that executing this
//! statement fixes the problem.

use std::time::{Duration, Instant};

use diesel::connection::{Connection, InstrumentationEvent, SimpleConnection};
use diesel_named_lock::operator::{OperatorError, break_lock, named_locks};

use testkit::common::*;

use crate::fixture::*;

#[track_caller]
fn grant_of<T: std::fmt::Debug>(outcome: Result<T, OperatorError>) -> String {
    match outcome {
        Err(OperatorError::Denied { grant, .. }) => grant,
        other => panic!("not denied: {other:?}"),
    }
}

/// The account's name contains `'` and `@`, to check that the `GRANT` statement quotes it.
#[test]
fn listing_without_the_privilege_fails_with_a_grant_statement_that_fixes_it() {
    if lacks_plugin() {
        return skip_without(PLUGIN);
    }
    let account = unique_name("o'x@y");
    let mut conn = connect_as(&account, &[]);
    let (name, _) = scoped("unseen");
    let _elsewhere = hold_elsewhere(name.as_str());

    let grant = grant_of(named_locks(&mut conn));
    assert_eq!(id(&mut conn), id(&mut conn), "the connection stays good");
    operator().batch_execute(&grant).unwrap_or_else(|error| panic!("{grant}: {error}"));
    let mut conn = reconnect_as(&account);
    let lock = listed_state(&named_locks(&mut conn).unwrap(), &name).expect("the lock is listed");
    assert_eq!(lock.holder.and_then(|holder| holder.user).as_deref(), Some("root"));
}

#[test]
fn one_lock_can_be_queried_without_any_privilege() {
    let mut conn = connect_as(&unique_name("nobody"), &[]);
    let (name, _) = scoped("asked");
    let elsewhere = hold_elsewhere(name.as_str());
    assert!(!name.is_free(&mut conn).unwrap());
    let holder = name.holder(&mut conn).unwrap().expect("a holder");
    assert_eq!((holder.connection_id.get(), holder.user), (elsewhere.id, None));
}

#[test]
fn breaking_without_the_privilege_fails_with_a_grant_statement_that_fixes_it() {
    let (account, (name, _)) = (unique_name("weak"), scoped("unbroken"));
    let mut conn = connect_as(&account, &[]);
    let mut holding = connect_as(&unique_name("app"), &[]);
    get_lock(&mut holding, name.as_str(), 0);
    let own = id(&mut holding);

    let mut grant = String::new();
    wait_until("a refusal that takes less than the wait for a session that is slow to die", || {
        let start = Instant::now();
        grant = grant_of(break_lock(&mut conn, &name));
        start.elapsed() < Duration::from_secs(9)
    });
    assert_eq!(holder(name.as_str()), Some(own));
    operator().batch_execute(&grant).unwrap_or_else(|error| panic!("{grant}: {error}"));
    let ended = break_lock(&mut reconnect_as(&account), &name).unwrap();
    assert_eq!(ended.map(|holder| holder.connection_id.get()), Some(own));
    assert_free(name.as_str());
}

#[test]
fn break_lock_returns_none_if_the_holder_releases_the_lock_after_a_denied_kill() {
    let (mut conn, mut holding) = (connect_as(&unique_name("weak"), &[]), connect_as(&unique_name("app"), &[]));
    let (name, _) = scoped("released");
    get_lock(&mut holding, name.as_str(), 0);
    let (own, released) = (id(&mut holding), name.clone());
    conn.set_instrumentation(move |event: InstrumentationEvent<'_>| match event {
        InstrumentationEvent::FinishQuery { query, error: Some(_), .. } if query.to_string().contains("KILL") => {
            release_lock(&mut holding, released.as_str());
        }
        _ => {}
    });
    assert_eq!(break_lock(&mut conn, &name).unwrap(), None);
    assert!(is_alive(own));
    assert_free(name.as_str());
}

/// On MySQL, some accounts, such as root, have the `SYSTEM_USER` privilege. Only an account that also has this
/// privilege may kill their sessions. See "Account Categories" in the MySQL manual.
#[test]
fn a_denied_kill_of_a_system_user_session_names_that_privilege() {
    let right = match is_mysql() {
        true if is_mysql_5_7() => "SUPER ON *.*",
        true => "CONNECTION_ADMIN ON *.*",
        false => "CONNECTION ADMIN ON *.*",
    };
    let mut conn = connect_as(&unique_name("admin"), &[right]);
    let (name, _) = scoped("system");
    let elsewhere = hold_elsewhere(name.as_str());
    match break_lock(&mut conn, &name) {
        Err(error @ OperatorError::Denied { .. }) if is_mysql() => {
            assert!(error.to_string().contains("SYSTEM_USER"), "{error}");
            assert!(is_alive(elsewhere.id));
        }
        outcome => assert_eq!(outcome.unwrap().map(|holder| holder.connection_id.get()), Some(elsewhere.id)),
    }
}

#[test]
fn sessions_of_the_same_account_can_be_killed_without_any_privilege() {
    let account = unique_name("self");
    let mut conn = connect_as(&account, &[]);
    let (name, _) = scoped("same");
    let mut holding = reconnect_as(&account);
    get_lock(&mut holding, name.as_str(), 0);
    let ended = break_lock(&mut conn, &name).unwrap().expect("a holder");
    assert_eq!(ended.user.as_deref(), Some(&*account));
    assert_free(name.as_str());
}
