//! Tests `break_lock` and `kill_holder`, which kill the session that holds a lock.

use std::{
    assert_matches,
    sync::mpsc::channel,
    time::{Duration, Instant},
};

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{
    LockName, NamedLockError, NamedLockExt,
    operator::{OperatorError, break_lock, kill_holder, named_locks},
};

use testkit::{
    backend::DbConnection,
    common::*,
    hooks::before_statement,
    interrupting::{ATTEMPTS, InterruptingProxy},
    round_trips::open_statements,
};

use crate::fixture::*;

#[test]
fn break_lock_kills_and_returns_the_holder_whose_section_is_then_lost() {
    let (name, _) = scoped("broken");
    let (entered, is_held) = channel();
    let (broken, is_broken) = channel::<()>();
    let section = std::thread::spawn({
        let name = name.clone();
        move || {
            connect().with_named_lock(&name, AMPLE_TIME, |conn| {
                entered.send(id(conn)).unwrap();
                is_broken.recv().unwrap();
                Ok::<_, NamedLockError>(())
            })
        }
    });
    let holding = is_held.recv().unwrap();

    let ended = break_lock(&mut operator(), &name).unwrap().expect("a holder");
    assert_eq!((ended.connection_id.get(), ended.user.as_deref()), (holding, Some("root")));
    assert_free(name.as_str());
    broken.send(()).unwrap();
    let outcome = section.join().unwrap();
    assert_matches!(outcome, Err(NamedLockError::Lost { connection_id, .. }) if connection_id == holding);
}

#[test]
fn kill_holder_kills_a_session_only_if_it_still_holds_the_lock() {
    let name = scoped("looked_up").0;
    let gone = hold_elsewhere(name.as_str()).id;
    assert_free_soon(name.as_str());
    let elsewhere = hold_elsewhere(name.as_str());
    assert!(!kill_holder(&mut operator(), &name, gone.into()).unwrap(), "it no longer holds the lock");
    assert_eq!(holder(name.as_str()), Some(elsewhere.id));
    assert!(kill_holder(&mut operator(), &name, elsewhere.id.into()).unwrap());
    assert_free(name.as_str());
}

#[test]
fn the_transaction_of_a_killed_holder_is_rolled_back_before_the_lock_is_free() {
    let (name, _) = scoped("uncommitted");
    let (table, mut elsewhere) = (unique_name("broken"), hold_elsewhere(name.as_str()));
    elsewhere.conn.batch_execute(&format!("CREATE TABLE {table} (n INT) ENGINE = InnoDB")).unwrap();
    begin(&mut elsewhere.conn).unwrap();
    elsewhere.conn.batch_execute(&format!("INSERT INTO {table} VALUES (1)")).unwrap();
    // Double the table to 8,192 rows, so that the rollback takes much longer than the next holder's query.
    elsewhere.conn.batch_execute(&format!("INSERT INTO {table} SELECT n FROM {table};").repeat(13)).unwrap();

    // The next holder needs `READ UNCOMMITTED` to notice an unfinished rollback. A locking read would wait for the
    // rollback, and a consistent read would hide the uncommitted rows.
    let mut next = connect();
    next.batch_execute("SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED").unwrap();
    let (waiter, has_rows) = (id(&mut next), format!("SELECT EXISTS (SELECT * FROM {table}) AS number"));
    assert_eq!(number(&mut next, &has_rows), Some(1));
    let section = std::thread::spawn({
        let name = name.clone();
        move || next.with_named_lock(&name, PATIENCE, |next| Ok::<_, NamedLockError>(number(next, &has_rows)))
    });
    wait_until_waiting(waiter);

    let mut conn = operator();
    assert!(break_lock(&mut conn, &name).unwrap().is_some());
    assert_eq!(section.join().unwrap().unwrap(), Some(0), "the next holder saw rows that were not rolled back");
    conn.batch_execute(&format!("DROP TABLE {table}")).unwrap();
}

#[test]
fn the_next_waiter_gets_the_lock_and_is_not_killed() {
    let (name, ran) = (scoped("next").0, RunOrder::default());
    let elsewhere = hold_elsewhere(name.as_str());
    let mut waiting = connect();
    let waiter = id(&mut waiting);
    let thread = spawn_waiter(waiting, &name, &ran);
    wait_until_waiting(waiter);

    let ended = break_lock(&mut operator(), &name).unwrap();
    assert_eq!(ended.map(|holder| holder.connection_id.get()), Some(elsewhere.id));
    thread.join().unwrap().expect("the waiter's section");
    assert_eq!(*ran.lock().unwrap(), [waiter]);
}

#[test]
fn without_galera_a_lock_can_be_broken_inside_a_transaction_which_stays_open() {
    let (name, table, mut conn) = (scoped("inside").0, unique_name("unfinished"), operator());
    let _elsewhere = hold_elsewhere(name.as_str());
    conn.batch_execute(&format!("CREATE TABLE {table} (n INT); BEGIN; INSERT INTO {table} VALUES (1)")).unwrap();
    assert!(break_lock(&mut conn, &name).unwrap().is_some());
    conn.batch_execute("ROLLBACK").unwrap();
    assert_eq!(number(&mut conn, &format!("SELECT COUNT(*) AS number FROM {table}")), Some(0));
}

#[test]
fn no_session_is_killed_for_a_free_lock() {
    let (name, _) = scoped("free");
    let bystander = hold_elsewhere(&unique_name("bystander"));
    assert_eq!(break_lock(&mut operator(), &name).unwrap(), None);
    assert!(is_alive(bystander.id));
}

#[test]
fn a_session_cannot_break_its_own_lock() {
    let (name, _) = scoped("own");
    let mut conn = operator();
    let own = id(&mut conn);
    get_lock(&mut conn, name.as_str(), 0);
    let another = id(&mut connect());
    for refused in [break_lock(&mut conn, &name).err(), kill_holder(&mut conn, &name, another.into()).err()] {
        assert_matches!(refused, Some(OperatorError::HeldHere { connection_id, .. }) if connection_id == own);
    }
    assert_eq!(holder(name.as_str()), Some(own));
    conn.transaction(|conn| diesel::sql_query("SELECT 1").execute(conn)).expect("a working connection");
}

#[test]
fn control_characters_in_a_name_are_escaped_in_an_error_and_in_the_list() {
    let (prefix, mut conn) = (unique_name("escaped"), operator());
    let name = LockName::new(format!("{prefix}\nb")).unwrap();
    get_lock(&mut conn, name.as_str(), 0);
    for text in [break_lock(&mut conn, &name).unwrap_err().to_string(), named_locks(&mut conn).unwrap().to_string()] {
        assert!(text.contains(&format!(r"{prefix}\nb")), "{text}");
    }
}

#[test]
fn break_lock_fails_after_ten_seconds_if_the_holder_does_not_die() {
    let (name, proxy) = (scoped("slow").0, InterruptingProxy::to(server().tcp_url()));
    let (_elsewhere, start) = (hold_elsewhere(name.as_str()), Instant::now());
    proxy.interrupt_silently(u32::MAX, "KILL");
    let error = break_lock(&mut DbConnection::establish(proxy.url()).unwrap(), &name).unwrap_err();
    assert!(error.to_string().contains("still holds") && start.elapsed() > Duration::from_secs(9), "{error}");
}

/// Each `KILL` has a different SQL text. If these statements were cached, they would accumulate until the server's
/// limit on prepared statements was reached.
#[test]
fn breaking_locks_leaves_no_statements_prepared() {
    let mut conn = operator();
    let [first, second] = [(); 2].map(|()| {
        let name = scoped("prepared").0;
        let elsewhere = hold_elsewhere(name.as_str());
        assert!(kill_holder(&mut conn, &name, elsewhere.id.into()).unwrap());
        open_statements(&mut conn)
    });
    assert_eq!(first, second);
}

/// If a `KILL` fails, the crate retries it with `wsrep_dirty_reads` enabled, because a Galera node that has lost its
/// majority requires that setting.
#[test]
fn wsrep_dirty_reads_does_not_stay_enabled_after_a_retried_kill() {
    if is_mysql() {
        return skip("MariaDB");
    }
    for interrupts in [0, ATTEMPTS] {
        let (name, proxy) = (scoped("dirty").0, InterruptingProxy::to(server().tcp_url()));
        let (elsewhere, mut conn) = (hold_elsewhere(name.as_str()), DbConnection::establish(proxy.url()).unwrap());
        proxy.interrupt(1, "KILL");
        conn.set_instrumentation(before_statement(2, "KILL", move || proxy.interrupt(interrupts, "wsrep_dirty_reads")));
        let _ = kill_holder(&mut conn, &name, elsewhere.id.into());
        let setting = diesel::dsl::sql::<diesel::sql_types::Bool>("SELECT @@wsrep_dirty_reads").get_result(&mut conn);
        assert_eq!(setting.ok(), (interrupts == 0).then_some(false), "it is restored, or the session is killed");
    }
}
