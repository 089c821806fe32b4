//! Tests what `named_locks`, `is_free` and `holder` report about locks and their sessions.

use std::time::Duration;

use diesel::connection::SimpleConnection;
use diesel_named_lock::{
    LockName,
    operator::{LockState, named_locks},
};

use testkit::{backend::DbConnection, clusters::connect_to, common::*};

use crate::fixture::*;

#[test]
fn a_held_lock_is_listed_with_its_holder() {
    let (name, _) = scoped("held");
    let elsewhere = hold_elsewhere(name.as_str());

    let mut conn = operator();
    // Poll, because the server may still show a statement for a moment after it has sent the response.
    let lock = wait_for_state(&mut conn, &name, "the holder to be idle in its database", |lock| {
        lock.holder.as_ref().is_some_and(|holder| holder.statement.is_none() && holder.database.is_some())
    });
    assert_eq!(lock.name, name.as_str());
    assert_eq!(lock.waiters, []);
    let holder = lock.holder.expect("a holder");
    assert_eq!(holder.connection_id.get(), elsewhere.id);
    assert_eq!(holder.user.as_deref(), Some("root"));
    assert_eq!(holder.host.as_deref(), Some("localhost"));
    assert_eq!(holder.database.as_deref(), Some("test"));
    assert!(holder.state_for.is_some_and(|idle| idle < AMPLE_TIME), "{holder}");
}

#[test]
fn a_free_lock_is_not_listed() {
    let (name, scope) = scoped("freed");
    let gone = hold_elsewhere(name.as_str()).id;
    // Wait for the session to end too, because the server may still list a lock for a moment after it is free.
    wait_until("its session to end", || holder(name.as_str()).is_none() && !is_alive(gone));
    let list = named_locks(&mut operator()).unwrap();
    assert_eq!(list.in_scope(&scope).collect::<Vec<_>>(), Vec::<&LockState>::new());
}

#[test]
fn a_lock_held_by_the_listing_session_is_listed() {
    let (name, _) = scoped("own");
    let mut conn = operator();
    get_lock(&mut conn, name.as_str(), 0);
    let statement = wait_for_some("the holder's statement", || {
        let lock = listed_state(&named_locks(&mut conn).unwrap(), &name).expect("the lock is listed");
        let holder = lock.holder.expect("a holder");
        assert_eq!(holder.connection_id.get(), id(&mut conn));
        holder.statement
    });
    assert!(statement.contains("User lock") || statement.contains("USER LEVEL"), "{statement}");
}

#[test]
fn names_with_special_characters_are_listed_unchanged() {
    let scope = unique_name("odd");
    let names = ["it's", "100%_", "ä ö", "a\\b", "`;--"].map(|name| LockName::scoped(&scope, name).unwrap());
    let mut conn = operator();
    for name in &names {
        get_lock(&mut conn, name.as_str(), 0);
    }
    let list = named_locks(&mut conn).unwrap();
    let mut listed: Vec<&str> = list.in_scope(&scope).map(|lock| lock.name.as_str()).collect();
    let mut expected = names.each_ref().map(LockName::as_str);
    listed.sort_unstable();
    expected.sort_unstable();
    assert_eq!(listed, expected);
}

#[test]
fn the_list_is_filtered_by_prefix_and_by_scope_ignoring_case() {
    let scope = unique_name("Filter");
    let mut conn = operator();
    for name in ["Import-1", "import-2", "export"] {
        get_lock(&mut conn, &format!("{scope}:{name}"), 0);
    }
    get_lock(&mut conn, &format!("{scope}x:import-3"), 0);

    let list = named_locks(&mut conn).unwrap();
    assert_eq!(list.in_scope(&scope).count(), 3);
    assert_eq!(list.in_scope(&scope.to_lowercase()).count(), 3);
    assert_eq!(list.with_prefix(&format!("{scope}:Import-")).count(), 2);
    assert_eq!(list.with_prefix(&scope).count(), 4);
    assert_eq!(list.with_prefix("").count(), list.locks.len());
}

/// The newest connection starts waiting first, and all waits begin within about a second. So the crate can't derive the
/// expected order from the connection IDs or from the whole seconds waited.
#[test]
fn waiters_are_listed_in_the_order_in_which_they_get_the_lock() {
    let server = with_performance_schema();
    let (name, ran) = (LockName::new(unique_name("queue")).unwrap(), RunOrder::default());
    let mut holding = connect_to(server);
    get_lock(&mut holding, name.as_str(), 0);

    let mut conn = connect_to(server);
    let mut waiting: Vec<DbConnection> = (0..4).map(|_| connect_to(server)).collect();
    let mut expected = Vec::new();
    let mut threads = Vec::new();
    // Put one waiter inside a transaction. This connection starts waiting last.
    waiting[0].batch_execute("SET autocommit = 0; BEGIN").unwrap();
    while let Some(mut last) = waiting.pop() {
        expected.push(id(&mut last));
        threads.push(spawn_waiter(last, &name, &ran));
        wait_for_state(&mut conn, &name, "one more waiter", |lock| lock.waiters.len() == expected.len());
    }

    let lock = wait_for_state(&mut conn, &name, "the waiters' statements", |lock| {
        lock.waiters.iter().all(|waiter| waiter.statement.is_some())
    });
    assert_eq!(lock.holder.as_ref().map(|holder| holder.connection_id.get()), Some(id(&mut holding)));
    assert!(
        lock.waiters.iter().all(|waiter| waiter.statement.as_ref().is_some_and(|text| text.contains("GET_LOCK"))),
        "{lock:?}"
    );
    let listed: Vec<u64> = lock.waiters.iter().map(|waiter| waiter.connection_id.get()).collect();
    assert_eq!(listed, expected);

    drop(holding);
    threads.into_iter().for_each(|thread| thread.join().unwrap().unwrap());
    assert_eq!(*ran.lock().unwrap(), listed);
}

#[test]
fn waiters_are_listed_as_unassigned_if_the_server_does_not_report_their_lock() {
    if lacks_plugin() {
        return skip_without(PLUGIN);
    }
    if is_mysql() {
        return skip("MariaDB"); // MySQL always reports which lock a session waits for.
    }
    let (name, ran) = (LockName::new(unique_name("unassigned_waiters")).unwrap(), RunOrder::default());
    let holding = hold_elsewhere(name.as_str());
    let mut waiting = connect();
    let waiter = id(&mut waiting);
    let thread = spawn_waiter(waiting, &name, &ran);
    wait_until_waiting(waiter);

    let mut conn = operator();
    // Poll, because the server briefly interrupts a wait once per second to check that the client is still connected.
    // During that check, the session is not listed as waiting.
    wait_until("the waiter to be listed apart", || {
        let list = named_locks(&mut conn).unwrap();
        assert_eq!(listed_state(&list, &name).expect("the lock is listed").waiters, []);
        list.unassigned_waiters.iter().any(|session| session.connection_id == waiter)
    });
    drop(holding);
    thread.join().unwrap().unwrap();
}

#[test]
fn the_hold_time_is_listed_if_mariadbs_plugin_reports_it() {
    if lacks_plugin() {
        return skip_without(PLUGIN);
    }
    // Install the plugin before acquiring the lock, because the plugin reports no hold time for locks that were
    // acquired earlier.
    let mut conn = operator();
    let (name, _) = scoped("since");
    let mut elsewhere = hold_elsewhere(name.as_str());
    // MySQL has no `METADATA_LOCK_INFO` table, and in MariaDB 10.5 the table has no `LOCK_TIME_MS` column.
    let has_time = "SELECT COUNT(*) AS number FROM information_schema.COLUMNS \
                    WHERE TABLE_NAME = 'METADATA_LOCK_INFO' AND COLUMN_NAME = 'LOCK_TIME_MS'";
    let has_time = number(&mut conn, has_time) == Some(1);
    let mut held_for = || listed_state(&named_locks(&mut conn).unwrap(), &name).expect("the lock is listed").held_for;
    if !has_time {
        assert_eq!(held_for(), None);
    } else {
        wait_until("the time to pass", || held_for().expect("a time") > Duration::from_millis(100));
        // A new statement of the holder must not reset the hold time.
        elsewhere.conn.batch_execute("SELECT 1").unwrap();
        assert!(held_for() > Some(Duration::from_millis(100)));
        assert!(held_for() < Some(AMPLE_TIME));
    }
}

#[test]
fn a_lock_reports_whether_it_is_free_and_who_holds_it() {
    let (name, _) = scoped("asked");
    let mut conn = connect();
    assert!(name.is_free(&mut conn).unwrap());
    assert_eq!(name.holder(&mut conn).unwrap(), None);

    let elsewhere = hold_elsewhere(name.as_str());
    assert!(!name.is_free(&mut conn).unwrap());
    let holder = name.holder(&mut conn).unwrap().expect("a holder");
    assert_eq!((holder.connection_id.get(), holder.user.as_deref()), (elsewhere.id, Some("root")));

    get_lock(&mut conn, &format!("{name}2"), 0);
    let own = LockName::new(format!("{name}2")).unwrap();
    assert_eq!(own.holder(&mut conn).unwrap().map(|holder| holder.connection_id.get()), Some(id(&mut conn)));
}
