//! Tests how `named_locks` groups the locks that make up a set of permits or a shared lock. Such a group is called a
//! family.

use std::thread::{self, JoinHandle};

use diesel_named_lock::{
    NamedLock, NamedLockError, NamedLockGuard, SessionInfo,
    operator::{FamilyHolder, FamilyKind, GroupedLocks, LockFamily, break_lock, named_locks},
    permits::{Permits, SharedLock},
};
use test_server::Server;

use testkit::{backend::DbConnection, clusters::connect_to, common::*};

use crate::fixture::*;

type Guard = NamedLockGuard<DbConnection>;

fn hold(server: &Server, lock: NamedLock) -> (u64, Guard) {
    let guard = lock.acquire(connect_to(server)).unwrap_or_else(|failed| panic!("{}", failed.error));
    (guard.connection_id().get(), guard)
}

/// Spawns a thread that waits for `lock` and then releases it. Also returns the thread's connection ID.
fn spawn_section(server: &Server, lock: &NamedLock) -> (u64, JoinHandle<Result<(), NamedLockError>>) {
    let mut conn = connect_to(server);
    let (id, lock) = (id(&mut conn), lock.clone().timeout(PATIENCE));
    (id, thread::spawn(move || lock.run(&mut conn, |_| Ok(()))))
}

fn grouped(conn: &mut DbConnection) -> GroupedLocks {
    named_locks(conn).unwrap().grouped()
}

fn family(conn: &mut DbConnection, name: &str) -> Option<LockFamily> {
    grouped(conn).families.into_iter().find(|family| family.name.as_str().eq_ignore_ascii_case(name))
}

/// Waits until the family `name` is listed and satisfies `shows`, and returns it.
#[track_caller]
fn wait_for_family(conn: &mut DbConnection, name: &str, shows: impl Fn(&LockFamily) -> bool) -> LockFamily {
    wait_for_some(&format!("{name} to be listed so"), || family(conn, name).filter(&shows))
}

fn ids_and_numbers(holders: &[FamilyHolder]) -> Vec<(u64, &[u32])> {
    holders.iter().map(|holder| (holder.session.connection_id.get(), &*holder.numbers)).collect()
}

fn first_in_line(family: &LockFamily) -> Option<u64> {
    family.first_in_line.as_ref().map(|first| first.session.connection_id.get())
}

/// Returns the connection IDs of the sessions that wait behind the first in line. A section first tries to acquire
/// without waiting, and may briefly be listed as a waiter during that attempt. We filter out those sessions, which we
/// recognize by `FIELD(` in their statement.
fn waiters(family: &LockFamily) -> Vec<u64> {
    let waits = |waiter: &&SessionInfo| waiter.statement.as_ref().is_some_and(|text| !text.contains("FIELD("));
    family.waiters.iter().filter(waits).map(|waiter| waiter.connection_id.get()).collect()
}

#[test]
fn permits_are_listed_with_their_holders_the_first_in_line_and_the_other_waiters() {
    let server = with_performance_schema();
    let (mut conn, name) = (connect_to(server), unique_name("Mail"));
    let permits = Permits::new(&name, 3).unwrap();
    let (one, one_guard) = hold(server, permits.permit());
    let (two, two_guard) = hold(server, permits.permits(2).unwrap());
    let (first, first_thread) = spawn_section(server, &permits.permit());
    wait_for_family(&mut conn, &name, |family| first_in_line(family) == Some(first));
    let mut behind = Vec::new();
    let mut threads = vec![first_thread];
    for _ in 0..3 {
        let (id, thread) = spawn_section(server, &permits.permit());
        behind.push(id);
        threads.push(thread);
        wait_for_family(&mut conn, &name, |family| waiters(family).len() == behind.len());
    }

    let family = wait_for_family(&mut conn, &name, |family| waiters(family).len() == behind.len());
    assert_eq!(family.kind, FamilyKind::Permits);
    assert!(family.name.as_str().eq_ignore_ascii_case(&name), "{family}");
    assert_eq!(ids_and_numbers(&family.holders), [(one, &[1][..]), (two, &[2, 3])]);
    assert!(family.holders.iter().all(|holder| !holder.is_exclusive && holder.session.user.as_deref() == Some("root")));
    assert_eq!((first_in_line(&family), waiters(&family)), (Some(first), behind));

    drop((one_guard, two_guard));
    threads.into_iter().for_each(|thread| thread.join().unwrap().unwrap());
    wait_until("the permits to be free", || self::family(&mut conn, &name).is_none());
}

#[test]
fn an_exclusive_holder_is_listed_once_with_its_waiters() {
    let server = with_performance_schema();
    let (mut conn, name) = (connect_to(server), unique_name("index"));
    let lock = SharedLock::new(&name).unwrap();
    let (alone, guard) = hold(server, lock.exclusive());
    let (waiter, thread) = spawn_section(server, &lock.shared());
    let family = wait_for_family(&mut conn, &name, |family| !waiters(family).is_empty());
    assert_eq!((family.kind, family.holders.len(), &family.first_in_line), (FamilyKind::Shared, 1, &None));
    let holder = &family.holders[0];
    assert_eq!((holder.session.connection_id.get(), holder.is_exclusive, holder.numbers.len()), (alone, true, 64));
    assert_eq!(waiters(&family), [waiter]);
    // The `Display` output must also mention the holder only once.
    let text = named_locks(&mut conn).unwrap().to_string();
    assert_eq!(text.matches(&format!("connection {alone} ")).count(), 1, "{text}");

    drop(guard);
    thread.join().unwrap().unwrap();
}

#[test]
fn a_waiting_exclusive_section_is_listed_as_first_in_line_with_the_slots_it_already_holds() {
    let server = with_performance_schema();
    let (mut conn, name) = (connect_to(server), unique_name("writer"));
    let lock = SharedLock::new(&name).unwrap();
    let (one, one_guard) = hold(server, lock.shared());
    let (two, two_guard) = hold(server, lock.shared());
    let (writer, writer_thread) = spawn_section(server, &lock.exclusive());
    wait_for_family(&mut conn, &name, |family| first_in_line(family) == Some(writer));
    let (reader, reader_thread) = spawn_section(server, &lock.shared());
    let family = wait_for_family(&mut conn, &name, |family| !waiters(family).is_empty());
    assert_eq!(ids_and_numbers(&family.holders), [(one, &[1][..]), (two, &[2])]);
    assert_eq!((first_in_line(&family), waiters(&family)), (Some(writer), vec![reader]));

    drop(one_guard);
    let has_some = |first: &FamilyHolder| first.numbers.contains(&1);
    let family = wait_for_family(&mut conn, &name, |family| {
        family.first_in_line.as_ref().is_some_and(has_some) && !waiters(family).is_empty()
    });
    assert_eq!(ids_and_numbers(&family.holders), [(two, &[2][..])]);
    assert_eq!(family.first_in_line.as_ref().map(|first| &*first.numbers), Some(&[1, 64][..]));
    assert_eq!((first_in_line(&family), waiters(&family)), (Some(writer), vec![reader]));
    drop(two_guard);
    writer_thread.join().unwrap().unwrap();
    reader_thread.join().unwrap().unwrap();
}

#[test]
fn the_first_in_line_is_identified_even_if_the_server_does_not_report_the_locks_of_waiters() {
    if lacks_plugin() {
        return skip_without(PLUGIN);
    }
    let (mut conn, name) = (operator(), unique_name("unassigned"));
    let permits = Permits::new(&name, 1).unwrap();
    let (holder, guard) = hold(server(), permits.permit());
    let (first, first_thread) = spawn_section(server(), &permits.permit());
    wait_for_family(&mut conn, &name, |family| first_in_line(family) == Some(first));
    let (behind, behind_thread) = spawn_section(server(), &permits.permit());
    wait_until_waiting(behind);

    // Poll, because the server briefly interrupts a wait once per second to check that the client is still connected.
    // During that check, the session is not listed as waiting.
    let mut list = GroupedLocks::default();
    wait_until("the one behind it to be listed", || {
        list = grouped(&mut conn);
        list.to_string().contains(&format!("awaited by connection {behind} "))
    });
    let unassigned: Vec<u64> = list.unassigned_waiters.iter().map(|waiter| waiter.connection_id.get()).collect();
    assert!(!unassigned.contains(&first), "{list}");
    let family = family(&mut conn, &name).unwrap();
    assert_eq!(ids_and_numbers(&family.holders), [(holder, &[1][..])]);
    assert_eq!(first_in_line(&family), Some(first));
    match is_mysql() {
        true => assert_eq!(waiters(&family), [behind]),
        false => assert!(waiters(&family).is_empty() && unassigned.contains(&behind), "{list}"),
    }
    drop(guard);
    first_thread.join().unwrap().unwrap();
    behind_thread.join().unwrap().unwrap();
}

#[test]
fn breaking_the_listed_lock_of_a_holder_kills_only_that_holder() {
    let (mut conn, name) = (operator(), unique_name("broken"));
    let permits = Permits::new(&name, 2).unwrap();
    let (one, one_guard) = hold(server(), permits.permit());
    let (two, two_guard) = hold(server(), permits.permit());
    let listed = family(&mut conn, &name).unwrap();
    let broken = break_lock(&mut conn, &listed.holders[1].lock).unwrap();
    assert_eq!(broken.map(|session| session.connection_id.get()), Some(two));
    // Poll, because the server may still list a lock for a moment after the lock has become free.
    let left = wait_for_family(&mut conn, &name, |family| family.holders.len() == 1);
    assert_eq!(ids_and_numbers(&left.holders), [(one, &[1][..])]);
    two_guard.release().map(drop).unwrap_err();
    one_guard.release().unwrap();

    let (alone, guard) = hold(server(), SharedLock::new(&name).unwrap().exclusive());
    let listed = family(&mut conn, &name).unwrap();
    let broken = break_lock(&mut conn, &listed.holders[0].lock).unwrap();
    assert_eq!(broken.map(|session| session.connection_id.get()), Some(alone));
    guard.release().map(drop).unwrap_err();
}

#[test]
fn a_lock_whose_name_only_resembles_a_permit_or_shared_lock_is_not_grouped() {
    let (mut conn, scope) = (operator(), unique_name("similar"));
    let names = ["order#1", "a:permit#x", "a:permit#0", "a:permit#65", "a:permit", "a:shared#01"];
    let names = names.map(|name| format!("{scope}:{name}"));
    for name in &names {
        get_lock(&mut conn, name, 0);
    }
    let list = grouped(&mut conn);
    let is_here = |name: &str| name.to_lowercase().starts_with(&scope.to_lowercase());
    assert_eq!(list.locks.iter().filter(|lock| is_here(&lock.name)).count(), names.len(), "{list}");
    assert!(!list.families.iter().any(|family| is_here(family.name.as_str())), "{list}");
}

#[test]
fn holders_needs_no_privilege_and_excludes_the_first_in_line() {
    let (mut conn, name) = (connect_as(&unique_name("nobody"), &[]), unique_name("asked"));
    let permits = Permits::new(&name, 3).unwrap();
    let mut holder_ids = |lock: &NamedLock| -> Vec<u64> {
        lock.holders(&mut conn).unwrap().iter().map(|holder| holder.connection_id.get()).collect()
    };
    let permit = permits.permit();
    assert!(holder_ids(&permit).is_empty());
    let (one, one_guard) = hold(server(), permit.clone());
    let (two, two_guard) = hold(server(), permits.permits(2).unwrap());
    let (first, thread) = spawn_section(server(), &permits.permits(2).unwrap());
    wait_until("the first in line", || holder(&format!("{name}:permit#wait")) == Some(first));
    assert_eq!(holder_ids(&permit), [one, two]);
    drop(one_guard);
    wait_until("the first in line to have a permit", || holder(&format!("{name}:permit#1")) == Some(first));
    assert_eq!(holder_ids(&permit), [two]);
    drop(two_guard);
    thread.join().unwrap().unwrap();

    let lock = SharedLock::new(&name).unwrap();
    let (alone, guard) = hold(server(), lock.exclusive());
    assert_eq!((holder_ids(&lock.shared()), holder_ids(&permit)), (vec![alone], vec![]));
    drop(guard);

    let both = NamedLock::all_of([format!("{name}2"), format!("{name}1")]).unwrap();
    let (one, _one) = hold(server(), NamedLock::new(format!("{name}1")).unwrap());
    assert_eq!(holder_ids(&both), [one]);
    let (two, _two) = hold(server(), NamedLock::new(format!("{name}2")).unwrap());
    assert_eq!(holder_ids(&both), [one, two]);
}
