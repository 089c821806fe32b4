//! Tests that the connection type of `diesel-tracing` works like any other MySQL connection.

use std::sync::mpsc;

use diesel::{Connection, connection::InstrumentationEvent, r2d2::ConnectionManager, r2d2::Pool};
use diesel_named_lock::{NamedLock, NamedLockError, pool::NamedLockPool};
use diesel_tracing::mysql::InstrumentedMysqlConnection;
use testkit::{
    common::{AMPLE_TIME, assert_free, holder, id, server, unique_name},
    failing::*,
};

#[test]
fn diesel_tracing_runs_a_section_with_several_locks() {
    let names = [unique_name("a"), unique_name("b")];
    let mut conn = InstrumentedMysqlConnection::establish(server().url()).unwrap();
    let section = NamedLock::all_of(names.clone()).unwrap().run(&mut conn, |conn| {
        let session = id(conn);
        assert_eq!(names.each_ref().map(|name| holder(name)), [Some(session); 2]);
        Ok::<_, NamedLockError>(())
    });
    section.unwrap();
    names.iter().for_each(|name| assert_free(name));
}

#[test]
fn diesel_tracing_works_in_a_named_lock_pool() {
    let name = unique_name("pool");
    let manager = ConnectionManager::<InstrumentedMysqlConnection>::new(server().url());
    let locks = NamedLockPool::new(Pool::builder().max_size(1).build(manager).unwrap());
    let held =
        locks.with_named_lock(&*name, AMPLE_TIME, |conn| Ok::<_, NamedLockError>(holder(&name) == Some(id(conn))));
    assert!(held.unwrap());
    assert_free(&name);
}

#[test]
fn diesel_tracing_recovers_from_a_failed_statement_and_keeps_a_custom_hook() {
    assert_no_hang(|| {
        let lock = NamedLock::new(unique_name("hook")).unwrap();
        let [mut plain, mut hooked] = [(); 2].map(|()| InstrumentedMysqlConnection::establish(server().url()).unwrap());
        assert!(lock.section(&mut plain, failing_query).unwrap().value.is_err());
        assert_eq!(lock.run(&mut plain, succeeding_query), Ok(1.0));

        let (failure, failures) = mpsc::channel();
        hooked.set_instrumentation(move |event: InstrumentationEvent<'_>| {
            if let InstrumentationEvent::FinishQuery { error: Some(_), .. } = event {
                failure.send(()).unwrap();
            }
        });
        assert!(lock.run(&mut hooked, failing_query).is_err());
        assert_eq!(lock.run(&mut hooked, succeeding_query), Ok(1.0));
        assert_eq!(failures.try_iter().count(), 1);
    });
}
