//! Tests one connection that switches between databases with `USE`. Switching needs care because a prepared statement
//! keeps using the database in which it was prepared.

use diesel::{
    connection::{CacheSize, SimpleConnection},
    dsl::count_star,
    prelude::*,
};
use diesel_named_lock::{
    NamedLockError, NamedLockExt,
    fence::{self, FenceError},
    job::{JobError, JobOutcome, SingletonJob, read_ledger},
    migration::{MIGRATIONS, MigrationExt},
};
use testkit::{
    backend::{Db, DbConnection},
    common::*,
    interrupting::InterruptingProxy,
};

use crate::fixture::*;

#[test]
fn migrations_jobs_and_tokens_use_the_current_database() {
    serve_three_tenants(&mut connect());
    #[cfg(feature = "async")]
    serve_three_tenants(&mut crate::nonblocking::wrapper(server().tcp_url()));
}

/// diesel-async leaves the statements of a cleared cache open, and all sessions share the server's limit on those.
#[cfg(feature = "async")]
#[test]
fn migrating_many_databases_on_an_async_connection_does_not_accumulate_prepared_statements() {
    let conn = &mut crate::nonblocking::wrapper(server().tcp_url());
    let [first, later] = [7, 2].map(|tenants| {
        for _ in 0..tenants {
            let tenant = database();
            conn.batch_execute(&format!("USE {}", tenant.name)).unwrap();
            conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
        }
        testkit::round_trips::open_statements(conn)
    });
    assert!(later <= first, "{first}, and then {later}");
}

fn serve_three_tenants(conn: &mut impl MigrationExt<Db>) {
    let (tenants, name) = ([(); 3].map(|()| database()), unique_name("tenants"));
    for round in 1..=2 {
        for tenant in &tenants {
            conn.batch_execute(&format!("USE {}", tenant.name)).unwrap();
            conn.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
            assert_eq!(applied(tenant).len(), 4);
            assert_eq!(read_ledger(conn).unwrap().is_empty(), round == 1);
            let job = SingletonJob::new(&name).unwrap().once_for(round);
            assert_eq!(job.run(conn, |_| Ok::<_, JobError>(())).unwrap(), JobOutcome::Ran(()));
            let token = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
                let token = fence::next_token(conn, &name)?;
                conn.transaction(|conn| fence::check(conn, &name, token))?;
                Ok::<_, FenceError>(token.get())
            });
            assert_eq!(token.unwrap(), round);
            let checks = "SELECT CAST(checks AS SIGNED) AS number FROM named_lock_fences";
            assert_eq!(number(&mut tenant.connect(), checks), Some(round as i64));
        }
    }
}

diesel::table! { goods { id -> Integer } }

#[test]
fn a_failed_statement_does_not_change_whether_the_statement_cache_is_enabled() {
    let tenants = [database(), database()];
    tenants[0].connect().batch_execute("CREATE TABLE goods (id INT)").unwrap();
    tenants[1].connect().batch_execute("CREATE TABLE goods AS SELECT 1 AS id").unwrap();
    // With the cache on, the application's prepared query keeps reading from the first database after `USE`.
    for (size, expected) in [(CacheSize::Disabled, [0, 1]), (CacheSize::Unbounded, [0, 0])] {
        for statement in ["GET_LOCK(", "RELEASE_LOCK("] {
            let proxy = InterruptingProxy::to(&tenants[0].tcp_url());
            let mut conn = DbConnection::establish(proxy.url()).unwrap();
            conn.set_prepared_statement_cache_size(size);
            proxy.interrupt(1, statement);
            let _ = conn.with_named_lock(unique_name("cache"), AMPLE_TIME, |_| Ok::<_, NamedLockError>(()));
            assert_eq!(proxy.interrupted(), 1);
            let counts = tenants.each_ref().map(|tenant| {
                conn.batch_execute(&format!("USE {}", tenant.name)).unwrap();
                goods::table.select(count_star()).get_result::<i64>(&mut conn).unwrap()
            });
            assert_eq!(counts, expected, "{size:?}, {statement}");
        }
    }
}
