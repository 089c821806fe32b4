//! Tests how migrations affect their session and its pool, including after interruptions, failures and panics.

use std::{
    assert_matches, fs,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use diesel::{
    connection::{AnsiTransactionManager, BoxableConnection, SimpleConnection, TransactionManager},
    migration::{Migration, MigrationMetadata, MigrationName, MigrationSource, Result as AnyResult},
    prelude::*,
};
use diesel_migrations::MigrationHarness;
use diesel_named_lock::{
    NamedLockExt,
    migration::{self, MigrationError, MigrationExt},
};
use testkit::{
    backend::{Db, DbConnection},
    common::*,
    interrupting::InterruptingProxy,
};

use crate::{fixture::*, prices::refusal};

/// Replaces the default idle limit in tests that have to wait until the limit has passed.
const SHORT_IDLE_LIMIT: Duration = Duration::from_secs(5);

/// `KILL QUERY` interrupts a batch of sixty short statements, each of which commits separately. The client then
/// sometimes waits for a response that never comes, while the server waits for the next statement. The idle limit must
/// end that wait.
#[test]
fn a_batch_interrupted_by_kill_query_returns_and_frees_the_lock() {
    const THREADS: u64 = 6;
    const ROUNDS: u64 = 8;
    // Start the server first, so that its startup doesn't count towards the time limit.
    server();
    let (outcomes, ended) = mpsc::channel();
    let ([hung, interrupted], start) = ([0; 2].map(|count| Arc::new(AtomicU32::new(count))), Instant::now());
    let mut threads = Vec::new();
    for first in 0..THREADS {
        let (outcomes, hung, interrupted) = (outcomes.clone(), Arc::clone(&hung), Arc::clone(&interrupted));
        threads.push(thread::spawn(move || {
            // On MySQL 8.0, few of the kills make a batch fail, so continue past the last round until one has.
            let should_continue = |&round: &u64| {
                (round < ROUNDS && hung.load(Ordering::SeqCst) == 0)
                    || (interrupted.load(Ordering::SeqCst) == 0 && start.elapsed() < LONG_PATIENCE)
            };
            for round in (0..).take_while(should_continue) {
                let (outcome, took) = interrupt_batch(Duration::from_micros(60 * (round % ROUNDS * THREADS + first)));
                hung.fetch_add(u32::from(took >= SHORT_IDLE_LIMIT), Ordering::SeqCst);
                outcomes.send(outcome).expect("a test that listens");
            }
        }));
    }
    drop(outcomes);
    loop {
        match ended.recv_timeout(SHORT_IDLE_LIMIT + PATIENCE) {
            Ok(Ok(ran)) => assert_eq!(ran, ["1"]),
            Ok(Err(MigrationError::Failed { .. })) => _ = interrupted.fetch_add(1, Ordering::SeqCst),
            Ok(Err(other)) => panic!("{other:?}"),
            Err(mpsc::RecvTimeoutError::Disconnected) => break,
            Err(mpsc::RecvTimeoutError::Timeout) => panic!("a migration hangs"),
        }
    }
    threads.into_iter().for_each(|thread| thread.join().expect("no assertion failed"));
    let interrupted = interrupted.load(Ordering::SeqCst);
    println!("{interrupted} batches were interrupted, {} waited in vain until the bound", hung.load(Ordering::SeqCst));
    assert!(interrupted > 0);
}

/// Runs a migration that consists of one long batch, and sends `KILL QUERY` once its inserts have run for `after`.
/// Returns the migration's result and how long it took.
fn interrupt_batch(after: Duration) -> (Result<Vec<String>, MigrationError>, Duration) {
    let (database, gate, end) = (database(), unique_name("gate"), unique_name("end"));
    let mut gate_holder = hold_elsewhere(&gate);
    assert_eq!(get_lock(&mut gate_holder.conn, &end, 0), Some(1));
    let inserts = "INSERT INTO short VALUES (1);\n".repeat(60);
    // `CREATE TABLE` implicitly commits Diesel's transaction. The final `GET_LOCK` keeps the batch running until the
    // test has sent `KILL QUERY`. Otherwise the kill could hit the release of the migration lock.
    let create = "CREATE TABLE short AS SELECT @@wait_timeout AS seconds";
    let up = format!("{create};\nDO GET_LOCK('{gate}', 60);\n{inserts}DO GET_LOCK('{end}', 60);\n");
    let migrations = migrations(&[("1_short", &up, "")]);
    let mut conn = database.connect();
    let own = id(&mut conn);
    let lock = migration::database_lock(&mut conn).unwrap().timeout(AMPLE_TIME).idle_limit(SHORT_IDLE_LIMIT);
    let killer = thread::spawn(move || {
        wait_until_waiting(own);
        release_lock(&mut gate_holder.conn, &gate);
        // The kill may hit any statement of the batch, so there is no condition to wait for.
        thread::sleep(after);
        gate_holder.conn.batch_execute(&format!("KILL QUERY {own}")).unwrap();
        release_lock(&mut gate_holder.conn, &end);
    });
    let start = Instant::now();
    let outcome = lock.run(&mut conn, |conn| migration::run_pending(conn, source(&migrations)));
    let took = start.elapsed();
    if took >= SHORT_IDLE_LIMIT {
        // The server has closed the connection, and its session may live on for a moment.
        wait_until("the lock to be free", || holder(&lock_name(&database)).is_none());
    }
    assert_eq!(holder(&lock_name(&database)), None, "{outcome:?}");
    killer.join().unwrap();
    // Only some batches hang, so also check that the idle limit would have ended a hang of this batch.
    let limit = number(&mut database.connect(), "SELECT CAST(MAX(seconds) AS SIGNED) AS number FROM short");
    assert_eq!(limit, Some(SHORT_IDLE_LIMIT.as_secs() as i64), "the batch ran without the idle limit");
    (outcome.map(version_strings), took)
}

#[test]
fn a_statement_may_run_for_longer_than_the_idle_limit() {
    let database = database();
    let longer = format!("CREATE TABLE slow AS SELECT SLEEP({}) AS slept", SHORT_IDLE_LIMIT.as_secs() + 2);
    let (migrations, mut conn) = (migrations(&[("1_slow", &longer, "")]), database.connect());
    let lock = migration::database_lock(&mut conn).unwrap().idle_limit(SHORT_IDLE_LIMIT);
    let ran = lock.run(&mut conn, |conn| migration::run_pending(conn, source(&migrations)));
    assert_eq!(version_strings(ran.unwrap()), ["1"]);
    assert_eq!(number(&mut database.connect(), "SELECT CAST(slept AS SIGNED) AS number FROM slow"), Some(0));
}

/// Both MySQL and MariaDB have a default `wait_timeout` of 8 hours, which is longer than `migration::IDLE_LIMIT`.
#[test]
fn wait_timeout_is_shortened_during_migrations_and_restored_afterwards() {
    let database = database();
    let migrations = migrations(&[("1_bound", "CREATE TABLE bound AS SELECT @@wait_timeout AS seconds", "")]);
    let mut conn = database.connect();
    let timeout = |conn: &mut DbConnection| number(conn, "SELECT CAST(@@wait_timeout AS SIGNED) AS number");
    let before = timeout(&mut conn);
    conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    let bound = number(&mut conn, "SELECT CAST(seconds AS SIGNED) AS number FROM bound");
    assert_eq!(bound, Some(migration::IDLE_LIMIT.as_secs() as i64));
    assert_eq!(timeout(&mut conn), before);
}

const LEAVES_AUTOCOMMIT_OFF: &str = "SET autocommit = 0; CREATE TABLE t (id INT)";

#[test]
fn the_pool_keeps_a_connection_on_which_migrations_ran_or_were_reverted() {
    let database = database();
    let pool = database.pool_of_one();
    let migrations = migrations(&[("1_one", LEAVES_AUTOCOMMIT_OFF, "SET autocommit = 0; DROP TABLE t")]);
    let first = id(&mut pool.get().unwrap());
    pool.get().unwrap().run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    let second = id(&mut pool.get().unwrap());
    pool.get().unwrap().batch_execute("INSERT INTO t VALUES (1)").unwrap();
    assert_eq!(number(&mut database.connect(), "SELECT COUNT(*) AS number FROM t"), Some(1));
    pool.get().unwrap().redo_last_migration_locked(source(&migrations), AMPLE_TIME).unwrap();
    let third = id(&mut pool.get().unwrap());
    pool.get().unwrap().revert_last_migration_locked(source(&migrations), AMPLE_TIME).unwrap();
    let fourth = id(&mut pool.get().unwrap());
    assert_eq!([second, third, fourth], [first; 3]);
}

#[test]
fn migrations_inside_another_section_succeed_and_keep_the_connection() {
    let (database, migrations, name) = (database(), three_tables(), unique_name("around"));
    let pool = database.pool_of_one();
    let mut conn = pool.get().unwrap();
    let before = id(&mut conn);
    let ran = conn
        .with_named_lock(&name, AMPLE_TIME, |conn| conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME));
    assert_eq!(version_strings(ran.unwrap()).len(), 3);
    drop(conn);
    assert_eq!(id(&mut pool.get().unwrap()), before);
}

#[test]
fn the_pool_keeps_a_connection_on_which_there_was_nothing_to_run() {
    let (database, migrations) = (database(), three_tables());
    database.connect().run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    let pool = database.pool_of_one();
    let first = id(&mut pool.get().unwrap());
    assert_eq!(
        version_strings(pool.get().unwrap().run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap()),
        [""; 0]
    );
    assert_eq!(id(&mut pool.get().unwrap()), first);
}

struct PanickingMigration;

impl MigrationSource<Db> for PanickingMigration {
    fn migrations(&self) -> AnyResult<Vec<Box<dyn Migration<Db>>>> {
        Ok(vec![Box::new(Self)])
    }
}

impl Migration<Db> for PanickingMigration {
    fn run(&self, conn: &mut dyn BoxableConnection<Db>) -> AnyResult<()> {
        conn.batch_execute("SET foreign_key_checks = 0")?;
        panic_on_purpose()
    }

    fn revert(&self, _: &mut dyn BoxableConnection<Db>) -> AnyResult<()> {
        Ok(())
    }

    fn metadata(&self) -> &dyn MigrationMetadata {
        &PanickingMetadata
    }

    fn name(&self) -> &dyn MigrationName {
        &PanickingMetadata
    }
}

struct PanickingMetadata;

impl MigrationMetadata for PanickingMetadata {}

impl MigrationName for PanickingMetadata {
    fn version(&self) -> diesel::migration::MigrationVersion<'_> {
        "1".into()
    }
}

impl std::fmt::Display for PanickingMetadata {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("1_panics")
    }
}

/// The failing migration locks a table, which stays locked until its session ends.
#[test]
fn the_pool_closes_a_connection_on_which_a_migration_failed_or_panicked() {
    let database = database();
    let pool = database.pool_of_one();
    database.connect().batch_execute("CREATE TABLE written (id INT)").unwrap();
    let failing = migrations(&[("1_fails", "LOCK TABLES written WRITE; USE mysql; NONSENSE", "")]);
    let first = id(&mut pool.get().unwrap());
    let failed = pool.get().unwrap().run_pending_migrations_locked(source(&failing), AMPLE_TIME);
    assert_matches!(failed, Err(MigrationError::Failed { .. }));
    let mut other = database.connect();
    other.batch_execute("SET SESSION lock_wait_timeout = 20; INSERT INTO written VALUES (1)").unwrap();
    let second = id(&mut pool.get().unwrap());
    assert_ne!(first, second);
    let clear = refusal(other.run_pending_migrations_locked(source(&failing), AMPLE_TIME));
    other.batch_execute(&clear).unwrap();

    let panicked = catch_unwind(AssertUnwindSafe(|| {
        let mut conn = pool.get().unwrap();
        let panicked =
            catch_unwind(AssertUnwindSafe(|| conn.run_pending_migrations_locked(PanickingMigration, AMPLE_TIME)));
        assert!(panicked.is_err());
        // Return the connection after the panic was caught. During a panic, r2d2 would discard the connection anyway.
        drop(conn);
    }));
    panicked.unwrap();
    assert_ne!(id(&mut pool.get().unwrap()), second);
    assert_free(&lock_name(&database));
}

/// Migrations run during a panic if, for example, a test fails and its fixture reverts them in `Drop`.
#[test]
fn migrations_in_a_destructor_during_a_panic_leave_the_connection_usable() {
    let (database, migrations) = (database(), three_tables());
    let mut conn = database.connect();
    let session = id(&mut conn);
    conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME).unwrap();
    let reverted = during_a_panic(|| conn.revert_all_migrations_locked(source(&migrations), AMPLE_TIME));
    assert_eq!(version_strings(reverted.unwrap()), ["3", "2", "1"]);
    assert_eq!(id(&mut conn), session);
    assert!(!is_marked_as_broken(&mut conn));
}

fn is_marked_as_broken(conn: &mut DbConnection) -> bool {
    AnsiTransactionManager::is_broken_transaction_manager(conn)
}

#[test]
fn a_plain_connection_is_marked_as_broken_only_after_a_migration_fails() {
    let database = database();
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&three_tables()), AMPLE_TIME).unwrap();
    assert!(!is_marked_as_broken(&mut conn));
    conn.revert_last_migration_locked(source(&three_tables()), AMPLE_TIME).unwrap();
    let unplanned = conn.revert_last_migration_locked(source(&migrations(&[])), AMPLE_TIME);
    assert_matches!(unplanned, Err(MigrationError::Unplanned { .. }));
    assert!(!is_marked_as_broken(&mut conn));
    let failed = conn.run_pending_migrations_locked(source(&migrations(&[("4_four", "NONSENSE", "")])), AMPLE_TIME);
    assert_matches!(failed, Err(MigrationError::Failed { .. }));
    assert!(is_marked_as_broken(&mut conn));
}

#[test]
fn migrations_outside_of_transactions_are_recorded_without_autocommit() {
    let database = database();
    let folder = migrations(&[
        ("1_one", "CREATE TABLE one (id INT); INSERT INTO one VALUES (1)", "DROP TABLE one"),
        ("2_two", "SET autocommit = 0; CREATE TABLE two (id INT); INSERT INTO two VALUES (1)", "DROP TABLE two"),
        ("3_fails", "NONSENSE", ""),
    ]);
    for name in ["1_one", "2_two", "3_fails"] {
        fs::write(folder.path().join(name).join("metadata.toml"), "run_in_transaction = false").unwrap();
    }
    let mut conn = database.connect();
    conn.batch_execute("SET autocommit = 0").unwrap();
    let failed = conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME);
    assert_matches!(&failed, Err(MigrationError::Failed { done, .. }) if done.len() == 2);
    drop(conn);
    assert_eq!(applied(&database), ["2", "1"]);
    let rows = "SELECT (SELECT COUNT(*) FROM one) + (SELECT COUNT(*) FROM two) AS number";
    assert_eq!(number(&mut database.connect(), rows), Some(2));

    let mut conn = database.connect();
    conn.batch_execute("SET autocommit = 0").unwrap();
    conn.revert_last_migration_locked(source(&folder), AMPLE_TIME).unwrap();
    drop(conn);
    assert_eq!(applied(&database), ["1"]);
}

#[test]
fn migrations_run_although_the_crates_statements_are_interrupted_repeatedly() {
    for (statement, times) in
        ["DATABASE()", "COMMIT AND NO CHAIN", "SHOW SESSION", "UNLOCK"].iter().flat_map(|s| [1, 2, 9].map(|t| (s, t)))
    {
        let (database, migrations) = (database(), three_tables());
        let proxy = InterruptingProxy::to(&database.tcp_url());
        let mut conn = DbConnection::establish(proxy.url()).unwrap();
        proxy.interrupt(times, statement);
        let ran = conn.run_pending_migrations_locked(source(&migrations), AMPLE_TIME);
        let ran = ran.unwrap_or_else(|error| panic!("{statement} interrupted {times} times: {error}"));
        assert_eq!((version_strings(ran).len(), proxy.interrupted()), (3, times), "{statement}");
    }
}

#[test]
fn a_setting_reaches_the_later_migrations_of_the_same_call_as_with_diesel_alone() {
    let folder = migrations(&[
        ("1_set", "SET foreign_key_checks = 0", ""),
        ("2_read", "CREATE TABLE seen AS SELECT @@foreign_key_checks AS number", ""),
    ]);
    let (locked, control) = (database(), database());
    locked.connect().run_pending_migrations_locked(source(&folder), AMPLE_TIME).unwrap();
    control.connect().run_pending_migrations(source(&folder)).unwrap();
    for database in [locked, control] {
        assert_eq!(number(&mut database.connect(), "SELECT number FROM seen"), Some(0));
    }
}
