//! Tests that a killed session causes few failing queries, which would bury the real error in an application's trace.

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{NamedLock, NamedLockError, job::SingletonJob};
use testkit::{backend::DbConnection, common::*, database::database, hooks::Failures};

#[test]
fn a_killed_session_causes_at_most_twenty_failing_queries() {
    type Work<'a> = &'a dyn Fn(&mut DbConnection) -> QueryResult<()>;
    type Section<'a> = &'a dyn Fn(DbConnection, Work) -> QueryResult<()>;
    let database = database();
    let ledger = include_str!("../../migrations/00000000000002-namedlock_create_named_lock_ledger/up.sql");
    database.connect().batch_execute(ledger).unwrap();
    let lock = || NamedLock::new(unique_name("killed")).unwrap();
    let job = || SingletonJob::new(unique_name("killed")).unwrap().once_for(1);
    let sections: [(&str, Section); 8] = [
        ("section", &|mut conn, work| lock().run(&mut conn, work)),
        ("idle limit", &|mut conn, work| lock().idle_limit(NEVER).run(&mut conn, work)),
        ("transaction", &|mut conn, work| lock().run_transaction(&mut conn, work)),
        ("several locks", &|mut conn, work| NamedLock::all_of(["a", "b", "c"].map(unique_name))?.run(&mut conn, work)),
        ("guard", &|conn, work| {
            let mut guard = lock().acquire(conn).map_err(NamedLockError::from)?;
            guard.transaction(work).and(guard.release().map(drop).map_err(|error| NamedLockError::from(error).into()))
        }),
        ("acquire", &|mut conn, work| work(&mut conn).and(lock().run(&mut conn, |_| Ok(())))),
        ("job", &|mut conn, work| job().run(&mut conn, work).map(drop)),
        ("job's transaction", &|mut conn, work| job().run_transaction(&mut conn, work).map(drop)),
    ];
    let mut counts = Vec::new();
    for (kind, section) in sections {
        for sends_query in [false, true] {
            let (mut conn, failures) = (database.connect(), Failures::default());
            conn.set_instrumentation(failures.hook());
            let session = id(&mut conn);
            let result = section(conn, &|conn| {
                kill(session);
                wait_until("the session to be gone", || !is_alive(session));
                if sends_query { conn.batch_execute("DO 0") } else { Ok(()) }
            });
            assert!(result.is_err(), "{kind}");
            counts.push((kind, failures.count() - u32::from(sends_query)));
        }
    }
    assert!(counts.iter().all(|&(_, count)| count <= 20), "{counts:?}");
}
