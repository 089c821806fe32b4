//! Tests the guide's recipe for a planned switchover, during which the home is a lagging replica that is then promoted.

use std::{cell::Cell, rc::Rc};

use diesel::r2d2::Pool;
use diesel_named_lock::{
    NamedLockError,
    fence::{self, FenceError},
};
use testkit::{
    clusters::replicas::{pause_replication, primary_and_replicas, promote, resume_replication},
    common::PATIENCE,
};

use self::recipe::{home_was_read_only, import_next_batch, imports};
use super::*;

pub mod recipe {
    // This shadows the type in Diesel's prelude, so that the recipe also runs on the MariaDB backend.
    use testkit::backend::DbConnection as MysqlConnection;

    fn import_batch(_: &mut MysqlConnection, _: i64) -> QueryResult<()> {
        super::finish_switchover();
        Ok(())
    }

    include!("import_recipe.rs");
}

thread_local! {
    /// The servers of a switchover that has begun. The recipe's work finishes that switchover, so that the promotion
    /// falls between the recipe's read and its write.
    static SWITCHOVER: Cell<Option<Rc<[Server; 3]>>> = const { Cell::new(None) };
}

/// Lets the first node catch up and promotes it, if a switchover has begun.
fn finish_switchover() {
    if let Some(servers) = SWITCHOVER.take() {
        resume_replication(&servers[0]);
        wait_until("the replica to catch up", || next_batch(&servers[0]) == next_batch(&servers[2]));
        promote(&servers[0]);
    }
}

pub fn next_batch(server: &Server) -> Option<i64> {
    number(&mut connect_to(server), "SELECT next_batch AS number FROM test.imports")
}

/// Builds a quorum with the guide's pools, and with an account that `read_only` applies to.
pub fn client(servers: &[Server; 3]) -> TestQuorum {
    let pool =
        |url: &str| Pool::builder().min_idle(Some(0)).build_unchecked(Manager::new(url.replacen("root", "app", 1)));
    builder_for_pools(&urls(servers).map(pool)).answer_within(PATIENCE).build().unwrap()
}

/// Starts a primary and two replicas, in that order, with the account `app` and the recipe's table. `more_setup` is SQL
/// that runs first on the primary. Returns once all of that has been replicated.
pub fn start_replicated_imports(more_setup: &[&str]) -> [Server; 3] {
    let servers = primary_and_replicas();
    let setup = "CREATE USER app; GRANT ALL ON test.* TO app;
        CREATE TABLE test.imports (id INT PRIMARY KEY, next_batch BIGINT NOT NULL);
        INSERT INTO test.imports VALUES (1, 0)";
    for sql in more_setup.iter().chain([&setup]) {
        connect_to(&servers[0]).batch_execute(sql).unwrap();
    }
    wait_for_table(&servers, "imports");
    servers.iter().for_each(|server| wait_for_rows(server, "imports", 1));
    servers
}

#[test]
fn a_switchover_refuses_a_read_for_update_but_loses_an_update_after_a_plain_read() {
    let [primary, lagging, other] = start_replicated_imports(&[]);
    let servers = Rc::new([lagging, other, primary]);
    let [lagging, _, primary] = &*servers;
    pause_replication(lagging);
    import_next_batch(&client(&servers)).unwrap();
    assert_eq!((next_batch(lagging), next_batch(primary)), (Some(0), Some(1)));

    set_read_only(primary, "ON");
    SWITCHOVER.set(Some(servers.clone()));
    let quorum = client(&servers);
    let assert_refused = |quorum: &TestQuorum| {
        let error = import_next_batch(quorum).expect_err("the stale number must not be written back");
        assert!(home_was_read_only(&error) && !error.is_transient(), "{error:?}");
    };
    assert_refused(&quorum);
    // A retry repeats the failed query on the same pooled connection.
    assert_refused(&quorum);
    let read_of_no_rows = |quorum: &TestQuorum| {
        quorum.run(&lock("shop:import"), |conn| {
            Outcome::Ok(imports::table.select(imports::id).limit(0).for_update().load::<i32>(conn)?)
        })
    };
    assert!(home_was_read_only(&read_of_no_rows(&quorum).unwrap_err()));
    if !lagging.product().is_mariadb() {
        connect_to(lagging).batch_execute("SET GLOBAL super_read_only = ON").unwrap();
        assert_refused(&patient_quorum_of(&servers));
    }

    let with_plain_read = quorum.run(&lock("shop:import"), |conn| {
        conn.batch_execute("DO (SELECT next_batch FROM imports LOCK IN SHARE MODE)").expect("a replica allows it");
        // With `innodb_snapshot_isolation`, which is on by default in MariaDB 11.8, the stale write fails instead.
        conn.batch_execute("SET /*M!100618 innodb_snapshot_isolation = 0, */ autocommit = 1")?;
        conn.transaction(|conn| {
            let batch: i64 = imports::table.select(imports::next_batch).first(conn)?;
            finish_switchover();
            Outcome::Ok(diesel::update(imports::table).set(imports::next_batch.eq(batch + 1)).execute(conn)?)
        })
    });
    with_plain_read.unwrap();
    assert_eq!(next_batch(lagging), Some(1), "two sections returned `Ok`, but one increment is lost");

    import_next_batch(&quorum).unwrap();
    assert_eq!(next_batch(lagging), Some(2));
    assert!(read_of_no_rows(&quorum).unwrap().is_empty());

    connect_to(lagging).batch_execute("DROP TABLE test.imports").unwrap();
    assert!(!home_was_read_only(&import_next_batch(&quorum).unwrap_err()));
}

#[test]
fn after_a_read_only_home_has_refused_a_token_or_its_check_a_new_guard_works_on_the_promoted_server() {
    let (servers, name) = (start_three_servers(), "shop:import");
    for server in &servers {
        let setup = format!("CREATE USER app; GRANT ALL ON test.* TO app; {FENCES}");
        connect_to(server).batch_execute(&setup).unwrap();
    }
    for (refuse_check, promoted, new_home) in [(false, 1, "b"), (true, 2, "c")] {
        let quorum = client(&servers);
        let mut guard = quorum.acquire(&lock(name)).unwrap();
        let token = guard.with_conn(|conn| fence::next_token(conn, name)).unwrap().unwrap();
        servers.iter().for_each(|server| set_read_only(server, "ON"));
        let refused = guard.with_conn(|conn| match refuse_check {
            true => conn.transaction(|conn| fence::check(conn, name, token)),
            false => fence::next_token(conn, name).map(drop),
        });
        match (refuse_check, refused.unwrap()) {
            (false, Err(FenceError::NoToken { source, .. })) | (true, Err(FenceError::Database(source))) => {
                assert!(source.to_string().contains("-read-only"), "{source}");
            }
            (_, other) => panic!("{other:?}"),
        }

        set_read_only(&servers[promoted], "OFF");
        wait_until_server_info_expires();
        // The old guard stays on the read-only home, because the refusal has marked that connection as broken.
        guard.with_home(|home, _| assert_ne!(home, new_home)).unwrap();
        match (refuse_check, guard.release()) {
            (false, Ok(())) | (true, Err(QuorumError::Lock(NamedLockError::TransactionLeftOpen { .. }))) => {}
            other => panic!("{other:?}"),
        }
        assert_free(&servers, name);

        let mut guard = quorum.acquire(&lock(name)).unwrap();
        let write = guard.with_home(|home, conn| {
            assert_eq!(home, new_home);
            let token = fence::next_token(conn, name)?;
            conn.transaction(|conn| fence::check(conn, name, token))
        });
        write.unwrap().unwrap();
        guard.release().unwrap();
    }
}

#[test]
fn error_1836_counts_as_a_refusal_but_a_duplicate_of_the_value_read_only_does_not() {
    let is_refusal = |sql: &str| {
        let failed = quorum().run(&unheld_lock(), |conn| {
            conn.batch_execute("CREATE TEMPORARY TABLE roles (name VARCHAR(20) PRIMARY KEY)")?;
            Outcome::Ok(diesel::sql_query(sql).execute(conn)?)
        });
        let error = failed.unwrap_err();
        assert!(error.to_string().contains("read-only"), "{error}");
        home_was_read_only(&error)
    };
    assert!(!is_refusal("INSERT INTO roles VALUES ('read-only'), ('read-only')"));

    // We can't run Aurora, so a procedure raises the error with the server's usual text.
    let refuse = unique_name("refuse");
    let signal = "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1836, MESSAGE_TEXT = 'Running in read-only mode'";
    for server in servers() {
        connect_to(server).batch_execute(&format!("CREATE PROCEDURE {refuse}() {signal}")).unwrap();
    }
    assert!(is_refusal(&format!("CALL {refuse}()")));
}

#[test]
fn the_guide_shows_the_tested_recipe_verbatim() {
    assert!(include_str!("../../../docs/quorum.md").contains(include_str!("import_recipe.rs")));
}
