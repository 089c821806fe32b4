//! Runs the README's migrations, job and handler behind the real HAProxy and MySQL Router, with many callers at once.

use diesel::{prelude::*, r2d2::Pool};
use diesel_migrations::MigrationHarness;
use diesel_named_lock::{migration::MIGRATIONS, pool::NamedLockPool};
use testkit::{
    common::*,
    database::{Database, database},
    real_proxy::RealProxy,
};

use crate::{
    copied::{
        startup::{at_start, every_few_minutes},
        web_service::book,
    },
    web_service::{BUSY, HOTEL, assert_one_guest_gets_each_room, at_once, rows},
};

fn url(proxy: &RealProxy, database: &Database) -> String {
    proxy.url().replace("/test", &format!("/{}", database.name))
}

fn connections<const N: usize>(proxy: &RealProxy, database: &Database) -> [MysqlConnection; N] {
    [(); N].map(|()| MysqlConnection::establish(&url(proxy, database)).unwrap())
}

/// Starts eight instances at once, which then call the job and book the five rooms that begin at `first_room`.
fn assert_service_works(proxy: &RealProxy, database: &Database, first_room: i64) {
    // In the second round, no migration is pending and the job is not due.
    for _ in 0..2 {
        at_once(connections::<8>(proxy, database), |mut conn| at_start(&mut conn, HOTEL).unwrap());
        let pools = [(); 8].map(|()| Pool::builder().max_size(1).build(Manager::new(url(proxy, database))).unwrap());
        at_once(pools, |pool| every_few_minutes(&mut pool.get().unwrap()).unwrap());
        assert_eq!(rows(database, "clean_ups"), 1);
    }

    let url = url(proxy, database);
    let locks = NamedLockPool::new(Pool::builder().max_size(2).build(Manager::new(&url)).unwrap());
    let elsewhere = hold_elsewhere(&format!("hotel:room:{first_room}"));
    assert_eq!(at_once(0..30, |_| book(&locks, first_room, 1, 3)), [BUSY; 30]);
    drop(elsewhere);
    assert_one_guest_gets_each_room(&url, first_room..first_room + 5);
    assert_eq!(rows(database, "bookings"), 5);
}

mod haproxy {
    use super::*;

    #[test]
    fn the_readmes_service_works() {
        let Some(proxy) = RealProxy::haproxy(server(), NEVER) else { return skip_without("HAProxy") };
        assert_service_works(&proxy, &database(), 200);
    }
}

mod router {
    use super::*;

    const SHARING: &str = "connection_sharing=1\nconnection_sharing_delay=0";
    const POOL: &str = "[connection_pool]\nmax_idle_server_connections=8\n";

    fn with_router(routing: &str, others: &str, test: impl FnOnce(&RealProxy, &Database)) {
        if !is_mysql() {
            return skip("MySQL");
        }
        let database = database();
        let Some(router) = RealProxy::router(server(), routing, others) else { return skip_without("MySQL Router") };
        test(&router, &database);
    }

    #[test]
    fn the_readmes_service_works() {
        with_router("", "", |router, database| assert_service_works(router, database, 300));
    }

    #[test]
    fn with_connection_sharing_the_readmes_service_works_if_the_crates_tables_exist() {
        with_router(SHARING, POOL, |router, database| {
            database.connect().run_pending_migrations(MIGRATIONS).unwrap();
            assert_service_works(router, database, 400);
        });
    }

    /// Connection sharing forbids requests with several statements, which some of the crate's migrations are.
    #[test]
    fn with_connection_sharing_the_crates_migrations_fail_as_they_do_with_diesel_alone() {
        with_router(SHARING, POOL, |router, locked| {
            let mut errors = at_once(connections::<8>(router, locked), |mut conn| {
                at_start(&mut conn, HOTEL).unwrap_err().to_string()
            });
            let control = database();
            let [mut conn] = connections(router, &control);
            errors.push(conn.run_pending_migrations(MIGRATIONS).unwrap_err().to_string());
            assert!(errors.iter().all(|error| error.contains("Multi-Statements are forbidden")), "{errors:?}");
        });
    }
}
