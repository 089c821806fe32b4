//! Tests the blocking API on an async connection that is wrapped in `AsyncConnectionWrapper`.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
};

use diesel::{
    Connection, QueryResult, RunQueryDsl,
    connection::{InstrumentationEvent, SimpleConnection},
    result::Error,
    sql_query,
};
use diesel_async::async_connection_wrapper::AsyncConnectionWrapper;
use diesel_named_lock::{NamedLock, NamedLockError, NamedLockExt};
use testkit::{
    backend::AsyncDbConnection,
    common::{
        AMPLE_TIME, assert_free, assert_free_soon, holder, id, kill, number, panic_on_purpose, server, unique_name,
    },
    interrupting::InterruptingProxy,
    nonblocking::polling::async_driver_url,
};
use tokio::task::spawn_blocking;

type Wrapper = AsyncConnectionWrapper<AsyncDbConnection>;

fn connect() -> Wrapper {
    Wrapper::establish(&async_driver_url(server().tcp_url())).expect("a wrapped connection")
}

#[test]
fn several_locks_and_a_nested_section_are_held_by_the_same_session() {
    let (names, inner, mut conn) = ([unique_name("b"), unique_name("a")], unique_name("inner"), connect());
    NamedLock::all_of(names.clone())
        .unwrap()
        .run(&mut conn, |conn| {
            let own = id(conn);
            assert_eq!(names.each_ref().map(|name| holder(name)), [Some(own); 2]);
            let failed: QueryResult<()> = conn.with_named_lock_transaction(&*inner, AMPLE_TIME, |conn| {
                sql_query("DO 1").execute(conn)?;
                assert_eq!(holder(&inner), Some(own));
                Err(Error::NotFound)
            });
            assert_eq!(failed, Err(Error::NotFound));
            Ok::<_, NamedLockError>(())
        })
        .unwrap();
    names.iter().chain([&inner]).for_each(|name| assert_free(name));
}

#[test]
fn a_panic_in_the_closure_releases_the_lock_and_the_connection_stays_usable() {
    let (name, mut conn) = (unique_name("panic"), connect());
    let section = || conn.with_named_lock(&*name, AMPLE_TIME, |_| -> Result<(), NamedLockError> { panic_on_purpose() });
    assert!(catch_unwind(AssertUnwindSafe(section)).is_err());
    assert_free(&name);
    conn.with_named_lock(&*name, AMPLE_TIME, |_| Ok::<_, NamedLockError>(())).unwrap();
}

/// diesel-async sends no `ROLLBACK` after a failed `COMMIT`, so this crate has to send one.
#[test]
fn a_transaction_whose_commit_is_interrupted_is_rolled_back() {
    let (proxy, table) = (InterruptingProxy::to(server().tcp_url()), unique_name("commit"));
    let mut conn = Wrapper::establish(&async_driver_url(proxy.url())).expect("a wrapped connection");
    conn.batch_execute(&format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).unwrap();
    let written: Result<(), NamedLockError> =
        conn.with_named_lock_transaction(&*unique_name("commit"), AMPLE_TIME, |conn| {
            conn.batch_execute(&format!("INSERT INTO {table} VALUES (1)"))?;
            proxy.interrupt(1, "COMMIT");
            Ok(())
        });
    assert_matches!(written, Err(NamedLockError::Database(_)));
    conn.transaction(|conn| {
        assert_eq!(number(conn, &format!("SELECT COUNT(*) AS number FROM {table}")), Some(0));
        QueryResult::Ok(())
    })
    .unwrap();
}

#[test]
fn a_section_whose_session_is_killed_is_lost() {
    let (name, mut conn) = (unique_name("killed"), connect());
    let outcome = conn.with_named_lock(&*name, AMPLE_TIME, |conn| {
        kill(id(conn));
        Ok::<_, NamedLockError>(())
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
    assert_free_soon(&name);
}

#[tokio::test]
async fn connecting_panics_on_a_runtime_thread_but_a_section_works_in_spawn_blocking() {
    assert!(catch_unwind(connect).is_err());
    let name = unique_name("spawn_blocking");
    let section = move || {
        connect().with_named_lock(&*name, AMPLE_TIME, |_| Ok::<_, NamedLockError>(())).unwrap();
        assert_free(&name);
    };
    spawn_blocking(section).await.unwrap();
}

/// diesel-async never closes a statement that it has cached, so caching a statement again would leak one on the server.
#[test]
fn no_statement_is_cached_again_after_a_failed_statement() {
    let (database, name) = (testkit::database::database(), unique_name("no_table"));
    let mut conn = Wrapper::establish(&async_driver_url(&database.tcp_url())).unwrap();
    let fail = |conn: &mut Wrapper| {
        conn.with_named_lock(&name, AMPLE_TIME, |conn| diesel_named_lock::fence::next_token(conn, &name)).unwrap_err()
    };
    fail(&mut conn);
    let (cached, was_cached) = std::sync::mpsc::channel();
    conn.set_instrumentation(move |event: InstrumentationEvent<'_>| {
        if let InstrumentationEvent::CacheQuery { sql, .. } = event {
            cached.send(sql.to_owned()).unwrap();
        }
    });
    fail(&mut conn);
    assert_eq!(was_cached.try_recv().ok(), None);
}
