//! Tests planned switchovers, during which no node is writable.

use std::panic::{AssertUnwindSafe, catch_unwind};

use diesel::r2d2::Pool;
use diesel_named_lock::{
    fence::{self, FenceError},
    quorum::QuorumBuilder,
};
use testkit::{
    clusters::replicas::{pause_replication, primary_and_replicas, promote, resume_replication},
    common::{PATIENCE, panic_on_purpose},
};

use self::recipe::{home_was_read_only, import_next_batch};
use super::*;

pub mod recipe {
    // This shadows the type in Diesel's prelude, so that the recipe also runs on the MariaDB backend.
    use testkit::backend::DbConnection as MysqlConnection;

    fn import_batch(_: &mut MysqlConnection, _: i64) -> QueryResult<()> {
        Ok(())
    }

    include!("import_recipe.rs");
}

pub fn next_batch(server: &Server) -> Option<i64> {
    number(&mut connect_to(server), "SELECT next_batch AS number FROM test.imports")
}

/// Builds a quorum with the guide's pools, and with an account that `read_only` applies to.
pub fn client(servers: &[Server; 3]) -> TestQuorum {
    client_builder(servers).build().unwrap()
}

fn client_builder(servers: &[Server; 3]) -> QuorumBuilder<Manager> {
    let pool =
        |url: &str| Pool::builder().min_idle(Some(0)).build_unchecked(Manager::new(url.replacen("root", "app", 1)));
    builder_for_pools(&urls(servers).map(pool)).answer_within(PATIENCE)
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
fn during_a_switchover_no_closure_runs_on_a_lagging_replica_unless_that_was_asked_for() {
    let [primary, lagging, other] = start_replicated_imports(&[]);
    let servers = [lagging, other, primary];
    let [lagging, _, primary] = &servers;
    let (quorum, name) = (client(&servers), "shop:import");
    pause_replication(lagging);
    import_next_batch(&quorum).unwrap();
    assert_eq!((next_batch(lagging), next_batch(primary)), (Some(0), Some(1)));

    let demoted = quorum.run(&unheld_lock(), |conn| {
        set_read_only(primary, "ON");
        Outcome::Ok(conn.batch_execute("DELETE FROM imports")?)
    });
    assert!(home_was_read_only(&demoted.unwrap_err()));

    let read = |conn: &mut Conn| Outcome::Ok(number(conn, "SELECT next_batch AS number FROM imports"));
    let mut guard = quorum.acquire(&unheld_lock()).expect("a guard alone needs no home");
    for refused in [
        quorum.run(&unheld_lock().timeout(Duration::from_millis(200)), read).unwrap_err(),
        quorum.try_run(&unheld_lock(), read).unwrap_err(),
        guard.with_conn(read).unwrap_err(),
    ] {
        assert_no_home(&refused, "is read-only");
    }
    let on_replica = client_builder(&servers).home("a").build().unwrap();
    assert_eq!(on_replica.run(&unheld_lock(), read).unwrap(), Some(0));
    assert_eq!(quorum.run(&unheld_lock().allow_read_only(), read).unwrap(), Some(0));

    assert_free(&servers, name);
    thread::scope(|scope| {
        let waiting = scope.spawn(|| quorum.run(&lock(name), |conn| add_one(conn, "imports", "next_batch")));
        wait_until("the section to hold the lock", || holders(&servers, name).iter().all(Option::is_some));
        resume_replication(lagging);
        wait_until("the replica to catch up", || next_batch(lagging) == Some(1));
        promote(lagging);
        waiting.join().unwrap().unwrap();
    });
    assert_eq!(guard.with_conn(read).unwrap().unwrap(), Some(2));
    guard.release().unwrap();
}

/// The home moves from `a` to `b` and back, so the guard has to use a connection again that a refusal has broken.
#[test]
fn a_guard_follows_the_primary_after_a_refused_token_or_check_and_rolls_back_after_a_panic() {
    let (servers, name) = (start_three_servers(), "shop:import");
    for server in &servers {
        let setup = format!("CREATE USER app; GRANT ALL ON test.* TO app; CREATE TABLE written (n INT); {FENCES}");
        connect_to(server).batch_execute(&setup).unwrap();
    }
    let mut guard = client(&servers).acquire(&lock(name)).unwrap();
    for (refuse_check, promoted) in [(false, 1), (true, 0)] {
        let refused = guard.with_conn(|conn| {
            let token = fence::next_token(conn, name).unwrap();
            servers.iter().for_each(|server| set_read_only(server, "ON"));
            match refuse_check {
                true => conn.transaction(|conn| fence::check(conn, name, token)),
                false => fence::next_token(conn, name).map(drop),
            }
        });
        match (refuse_check, refused.unwrap()) {
            (false, Err(FenceError::NoToken { source, .. })) | (true, Err(FenceError::Database(source))) => {
                assert!(source.to_string().contains("-read-only"), "{source}");
            }
            (_, other) => panic!("{other:?}"),
        }

        set_read_only(&servers[promoted], "OFF");
        let write = guard.with_home(|home, conn| {
            assert_eq!(home, NAMES[promoted]);
            let token = fence::next_token(conn, name)?;
            conn.transaction(|conn| fence::check(conn, name, token))
        });
        write.unwrap().unwrap();
    }

    let write_and_panic =
        |conn: &mut Conn| -> QueryResult<()> { write(conn, "written", 1).map(|()| panic_on_purpose()) };
    catch_unwind(AssertUnwindSafe(|| guard.with_conn(|conn| conn.transaction(write_and_panic)))).unwrap_err();
    guard.with_conn(|conn| write(conn, "written", 2)).unwrap().unwrap();
    let stored = number(&mut connect_to(&servers[0]), "SELECT CAST(SUM(n) AS SIGNED) AS number FROM written");
    assert_eq!(stored, Some(2));

    let sessions = holders(&servers, name);
    guard.release().unwrap();
    for (server, session) in servers.iter().zip(sessions).take(2) {
        let count = format!("SELECT COUNT(*) AS number FROM {} WHERE ID = {}", process_list(), session.unwrap());
        wait_until("the broken connection to be closed", || number(&mut connect_to(server), &count) == Some(0));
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
