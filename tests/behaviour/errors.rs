//! Tests the contents, messages and conversions of `NamedLockError`.

use std::{assert_matches, error::Error as _, thread, time::Duration};

use diesel::{prelude::*, result::Error as Diesel, sql_query};
use diesel_named_lock::{NamedLockError, NamedLockExt, SessionInfo};
use url::Url;

use testkit::{backend::DbConnection, common::*};

fn timeout_error(conn: &mut DbConnection, name: &str) -> NamedLockError {
    let outcome: Result<(), NamedLockError> =
        conn.with_named_lock(name, Duration::ZERO, |_| unreachable!("it is held elsewhere"));
    outcome.unwrap_err()
}

fn holder_in(error: &NamedLockError) -> &SessionInfo {
    match error {
        NamedLockError::Timeout { holder: Some(holder), .. } => holder,
        other => panic!("{other:?}"),
    }
}

/// Provokes timeouts until the error includes the holder's database. The retries are needed because MariaDB may omit a
/// session's database and statement while other tests read the [`process_list`].
fn timeout_error_with_details(name: &str) -> NamedLockError {
    wait_for_some("the holder's details", || {
        Some(timeout_error(&mut connect(), name)).filter(|error| holder_in(error).database.is_some())
    })
}

#[test]
fn a_timeout_names_the_holder_with_user_host_and_database() {
    let name = unique_name("who");
    let elsewhere = hold_elsewhere(&name);
    wait_until_idle(elsewhere.id);
    let error = timeout_error_with_details(&name);
    let holder = holder_in(&error);
    let url = Url::parse(server().url()).unwrap();
    assert_eq!(holder.connection_id, elsewhere.id);
    assert_eq!(holder.user.as_deref(), Some(url.username()));
    assert_eq!(holder.database.as_deref(), Some(url.path().trim_start_matches('/')));
    assert!(holder.host.is_some());
    assert_eq!(holder.statement, None, "it is idle");
    assert!(holder.state_for.is_some());

    let message = error.to_string();
    assert!(message.contains(&format!("`{name}`")), "{message}");
    assert!(message.contains(&format!("held by connection {} (", elsewhere.id)), "{message}");
    assert!(message.contains("try again later"), "{message}");
}

/// MySQL's `information_schema.PROCESSLIST` can't be read while any session runs a statement with an emoji.
#[test]
fn a_timeout_names_the_holder_although_a_session_runs_a_statement_with_an_emoji() {
    let name = unique_name("emoji");
    let elsewhere = hold_elsewhere(&name);
    let mut other = connect();
    let id = id(&mut other);
    thread::scope(|scope| {
        // The `kill` below ends this `SLEEP` early.
        let busy = scope.spawn(move || drop(sql_query("SELECT SLEEP(60) /* 🔒 */").execute(&mut other)));
        wait_until("the statement to run", || is_in_state(id, "User sleep"));
        let error = timeout_error(&mut connect(), &name);
        let holder = holder_in(&error);
        assert_eq!(holder.connection_id, elsewhere.id);
        assert!(holder.user.is_some() && holder.state_for.is_some(), "{holder:?}");
        kill(id);
        busy.join().unwrap();
    });
}

#[test]
fn a_timeout_reports_the_holders_current_statement() {
    let name = unique_name("runs");
    let mut elsewhere = hold_elsewhere(&name);
    let id = elsewhere.id;
    thread::scope(|scope| {
        // The `kill` below ends this `SLEEP` early.
        let busy = scope.spawn(move || drop(sql_query("SELECT SLEEP(60) AS slept").execute(&mut elsewhere.conn)));
        wait_until("the holder to run its statement", || is_in_state(id, "User sleep"));
        let error = timeout_error_with_details(&name);
        assert_eq!(holder_in(&error).statement.as_deref(), Some("SELECT SLEEP(…"));
        assert!(error.to_string().contains("running `SELECT SLEEP(…`"), "{error}");
        kill(id);
        busy.join().unwrap();
    });
}

#[test]
fn a_timeout_shows_the_holders_statement_on_one_line_and_without_control_characters() {
    const START: &str = "SELECT NULL AS `a\r\nERROR \u{1b}[J`, SLEEP(";
    let name = unique_name("control");
    let mut elsewhere = hold_elsewhere(&name);
    let id = elsewhere.id;
    let error = thread::scope(|scope| {
        // The `kill` below ends this `SLEEP` early.
        scope.spawn(move || drop(sql_query(format!("{START}60)")).execute(&mut elsewhere.conn)));
        wait_until("the holder to run its statement", || is_in_state(id, "User sleep"));
        let error = timeout_error_with_details(&name);
        kill(id);
        error
    });
    assert_eq!(holder_in(&error).statement, Some(format!("{START}…")));
    let message = error.to_string();
    assert!(message.contains(r"running `SELECT NULL AS `a ERROR \u{1b}[J`, SLEEP(…`"), "{message:?}");
}

#[test]
fn without_privileges_a_timeout_reports_only_the_holders_id() {
    let (name, user) = (unique_name("unseen"), format!("u{}", std::process::id()));
    let elsewhere = hold_elsewhere(&name);
    let mut url = Url::parse(server().url()).unwrap();
    let mut admin = connect();
    for host in ["localhost", "%"] {
        for grant in ["CREATE USER", "GRANT SELECT ON performance_schema.* TO"] {
            let statement = format!("{grant} '{user}'@'{host}'");
            let created = sql_query(&statement).execute(&mut admin);
            created.unwrap_or_else(|error| panic!("{statement}: {error}"));
        }
    }
    url.set_username(&user).unwrap();
    url.set_password(None).unwrap();
    url.set_path("/performance_schema");
    let error = timeout_error(&mut DbConnection::establish(url.as_str()).unwrap(), &name);
    let holder = holder_in(&error);
    assert_eq!(holder.connection_id, elsewhere.id);
    assert_eq!((&holder.user, &holder.host, &holder.database), (&None, &None, &None));
    assert!(error.to_string().contains(&format!("held by connection {}:", elsewhere.id)), "{error}");
    for host in ["localhost", "%"] {
        sql_query(format!("DROP USER '{user}'@'{host}'")).execute(&mut admin).unwrap();
    }
}

#[test]
fn errors_can_be_sent_to_other_threads_and_boxed() {
    fn assert_error<E: std::error::Error + Send + Sync + 'static>() {}
    assert_error::<NamedLockError>();
    let name = unique_name("boxed");
    let _elsewhere = hold_elsewhere(&name);
    let outcome: Result<(), Box<dyn std::error::Error + Send + Sync>> =
        connect().with_named_lock(&name, Duration::ZERO, |_| Ok(()));
    assert!(outcome.unwrap_err().downcast_ref::<NamedLockError>().is_some_and(NamedLockError::is_timeout));
}

#[test]
fn a_lock_error_is_wrapped_in_query_builder_error_for_a_query_result() {
    let name = unique_name("query_result");
    let _elsewhere = hold_elsewhere(&name);
    let outcome: QueryResult<()> = connect().with_named_lock(&name, Duration::ZERO, |_| Ok(()));
    match outcome.unwrap_err() {
        Diesel::QueryBuilderError(inner) => {
            assert!(inner.downcast_ref::<NamedLockError>().unwrap().is_timeout());
            assert!(inner.to_string().contains(&name));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_lock_error_survives_conversion_to_a_diesel_error_and_back() {
    let name = unique_name("travelled");
    let _elsewhere = hold_elsewhere(&name);
    let busy = |conn: &mut DbConnection| -> QueryResult<()> { conn.with_named_lock(&name, Duration::ZERO, |_| Ok(())) };
    let outcome: Result<(), NamedLockError> = busy(&mut connect()).map_err(NamedLockError::from);
    assert!(outcome.unwrap_err().is_timeout());
}

#[test]
fn a_diesel_error_survives_conversion_to_a_lock_error_and_back() {
    let back = Diesel::from(NamedLockError::from(Diesel::NotFound));
    assert_eq!(back, Diesel::NotFound);
}

#[test]
fn the_servers_own_error_is_kept_as_the_source() {
    let (mut conn, name) = (connect(), unique_name("source"));
    let own_id = id(&mut conn);
    kill(own_id);
    wait_until("the killed session to be gone", || !is_alive(own_id));
    let outcome: Result<(), NamedLockError> = conn.with_named_lock(&name, AMPLE_TIME, |_| Ok(()));
    let error = outcome.unwrap_err();
    assert_matches!(
        error.source().and_then(|source| source.downcast_ref()),
        Some(Diesel::DatabaseError(..)),
        "{error:?}"
    );
    assert!(error.to_string().contains(&name), "{error}");
}

#[test]
fn a_timeout_is_transient_but_an_invalid_name_and_not_found_are_not() {
    let transient = |error: &NamedLockError| (error.is_timeout(), error.is_transient());
    let mut conn = connect();
    let name = unique_name("transient");
    let elsewhere = hold_elsewhere(&name);
    assert_eq!(transient(&timeout_error(&mut conn, &name)), (true, true));
    drop(elsewhere);
    let invalid: Result<(), NamedLockError> = conn.with_named_lock("", AMPLE_TIME, |_| Ok(()));
    assert_eq!(transient(&invalid.unwrap_err()), (false, false));
    assert_eq!(transient(&Diesel::NotFound.into()), (false, false));
}
