//! Tests `run`, `try_run` and `acquire` on a quorum whose three servers stay up.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::{Duration, Instant},
};

use diesel::{
    connection::{SimpleConnection, TransactionManager},
    prelude::*,
    r2d2::Pool,
    sql_query,
};
use diesel_named_lock::{
    NamedLockError,
    quorum::{NodeState, QuorumError},
};
use testkit::{
    backend::DbConnection,
    common::{
        Manager, PATIENCE, begin, during_a_panic, get_lock, id, number, panic_on_purpose, release_lock, unique_name,
        wait_until,
    },
    failing::*,
    hooks::before_each_statement,
    interrupting::{ATTEMPTS, InterruptingProxy},
};

use crate::fixture::*;

type Outcome<T = ()> = Result<T, QuorumError>;

#[test]
fn the_lock_is_held_on_all_nodes_and_the_closure_gets_the_holding_session_of_the_first() {
    let (quorum, name) = (quorum(), unique_name("held"));
    let session = quorum.run(&lock(&name), |conn| {
        let held = holders(servers(), &name);
        assert!(held.iter().all(Option::is_some), "{held:?}");
        assert_eq!(held[0], Some(id(conn)), "the home is the first node");
        Outcome::Ok(id(conn))
    });
    session.expect("a section");
    assert_free(servers(), &name);
}

#[test]
fn the_closures_error_is_returned_and_the_lock_is_released() {
    let (quorum, name) = (quorum(), unique_name("error"));
    let outcome: Outcome = quorum.run(&lock(&name), |conn| {
        sql_query("SELECT * FROM no_such_table").execute(conn)?;
        Ok(())
    });
    assert_matches!(outcome, Err(QuorumError::Lock(NamedLockError::Database(_))));
    assert_free(servers(), &name);
}

#[test]
fn a_section_in_a_destructor_during_a_panic_succeeds() {
    let (quorum, name) = (quorum(), unique_name("destructor"));
    during_a_panic(|| quorum.run(&lock(&name), |_| Outcome::Ok(()))).unwrap();
    assert_free(servers(), &name);
}

#[test]
fn a_guard_in_a_destructor_during_a_panic_runs_several_transactions() {
    let (quorum, name) = (quorum(), unique_name("destructor_guard"));
    let mut guard = quorum.acquire(&lock(&name)).unwrap();
    let transaction = |()| guard.with_conn(|conn| conn.transaction(|conn| conn.batch_execute("DO 0")));
    for result in during_a_panic(|| [(); 2].map(transaction)) {
        result.unwrap().unwrap();
    }
    guard.release().unwrap();
}

#[test]
fn the_lock_is_free_after_a_panic_in_the_closure() {
    let (quorum, name) = (quorum(), unique_name("panic"));
    let section = || quorum.run(&lock(&name), |_| -> Outcome { panic_on_purpose() });
    catch_unwind(AssertUnwindSafe(section)).expect_err("the panic");
    assert_free(servers(), &name);
    quorum.run(&lock(&name), |_| Outcome::Ok(())).expect("the turn has ended, too");
}

#[test]
fn a_transaction_that_is_left_open_is_rolled_back_before_any_node_is_released() {
    let (quorum, name, table) = (quorum(), unique_name("open"), unique_name("left_open"));
    let mut home = connect_to(&servers()[0]);
    home.batch_execute(&format!("CREATE TABLE {table} (n INT PRIMARY KEY)")).unwrap();
    let mut other = connect_to(&servers()[2]);
    let other_id = id(&mut other);
    thread::scope(|scope| {
        let next = scope.spawn(|| {
            wait_until("the section", || holders(servers(), &name)[2].is_some());
            assert_eq!(get_lock(&mut other, &name, 20), Some(1));
            let insert = format!("SET innodb_lock_wait_timeout = 1; INSERT INTO {table} VALUES (1)");
            connect_to(&servers()[0]).batch_execute(&insert)
        });
        let outcome: Outcome = quorum.run(&lock(&name), |conn| {
            begin(conn)?;
            sql_query(format!("INSERT INTO {table} VALUES (1)")).execute(conn)?;
            wait_until("the next one to wait", || waits_for_lock(&servers()[2], other_id));
            Ok(())
        });
        let left_open = outcome.expect_err("a transaction was left open");
        assert_matches!(left_open, QuorumError::Lock(NamedLockError::TransactionLeftOpen { .. }));
        next.join().unwrap().expect("nothing is locked, and no row is there, once the third node is free");
    });
}

#[test]
fn a_timeout_error_reports_the_holder_on_each_node() {
    let (one, other, name) = (quorum(), quorum(), unique_name("busy"));
    let held = one.acquire(&lock(&name)).unwrap();
    let expected = holders(servers(), &name);
    let started = Instant::now();
    let outcome = other.run(&lock(&name).timeout(Duration::from_millis(300)), |_| Outcome::Ok(()));
    let error = outcome.expect_err("a timeout");
    assert!(started.elapsed() >= Duration::from_millis(300));
    assert!(error.is_timeout() && error.is_transient() && !error.work_ran());
    let QuorumError::Timeout { nodes, .. } = error else { panic!("{error}") };
    for (node, holder) in nodes.iter().zip(expected) {
        let NodeState::HeldBy(session) = &node.state else { panic!("{node}") };
        assert_eq!(Some(session.connection_id.get()), holder, "{node}");
    }
    held.release().unwrap();
    assert_free(servers(), &name);
}

#[test]
fn with_two_busy_nodes_try_run_releases_the_first_node_and_acquire_waits_for_the_second() {
    let (quorum, name) = (quorum(), unique_name("minority"));
    let [mut second, _third] = [1, 2].map(|node| hold_on(&servers()[node], &name));
    assert_eq!(quorum.try_run(&lock(&name), |_| Outcome::Ok(())).unwrap(), None);
    assert_eq!(holders(servers(), &name)[0], None);
    thread::scope(|scope| {
        let section = scope.spawn(|| quorum.acquire(&lock(&name)).unwrap().nodes() == ["a", "b"]);
        wait_until("the wait on the second node", || waiters(&servers()[1]) > 0);
        release_lock(&mut second, &name);
        assert!(section.join().unwrap());
    });
    wait_until("both to be free", || holders(servers(), &name)[..2] == [None; 2]);
}

/// If the quorum did not kill the session, its connection could return to the pool with shortened timeouts, or still
/// holding the lock.
#[test]
fn a_session_is_killed_if_setting_its_timeouts_acquiring_or_releasing_fails() {
    for (times, sql) in [(ATTEMPTS, "SET SESSION wait_timeout"), (1, "GET_LOCK("), (1 + ATTEMPTS, "RELEASE_LOCK(")] {
        let (name, proxy) = (unique_name("interrupted"), InterruptingProxy::to(servers()[2].tcp_url()));
        let [a, b, _] = urls(servers());
        let pools = [a, b, proxy.url()].map(pool_to);
        let session = id(&mut pools[2].get().unwrap());
        proxy.interrupt(times, sql);
        let quorum = builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap();
        quorum.run(&lock(&name), |_| Outcome::Ok(())).expect("two of three");
        let count_sessions = format!("SELECT COUNT(*) AS number FROM {} WHERE ID = {session}", process_list());
        wait_until("the session to be gone", || number(&mut connect_to(&servers()[2]), &count_sessions) == Some(0));
        assert_free(servers(), &name);
    }
}

#[test]
fn a_section_that_does_not_wait_runs_only_if_the_lock_is_free() {
    let (one, other, name) = (quorum(), quorum(), unique_name("try"));
    assert_eq!(other.try_run(&lock(&name), |_| Outcome::Ok(7)).unwrap(), Some(7));
    let held = one.acquire(&lock(&name)).unwrap();
    assert_eq!(other.try_run(&lock(&name), |_| Outcome::Ok(7)).unwrap(), None);
    assert_eq!(one.try_run(&lock(&name), |_| Outcome::Ok(7)).unwrap(), None, "in the queue of the process");
    drop(held);
    assert_free(servers(), &name);
    assert_eq!(other.try_run(&lock(&name), |_| Outcome::Ok(7)).unwrap(), Some(7));
}

#[test]
fn a_nested_section_is_refused_for_the_same_lock_but_runs_for_another_lock() {
    let (quorum, name) = (quorum(), unique_name("inner"));
    let inner = quorum.run(&lock(&name), |_| {
        quorum.run(&lock(&unique_name("another")), |_| Outcome::Ok(()))?;
        quorum.run(&lock(&name), |_| Outcome::Ok(()))
    });
    let refused = inner.expect_err("it would wait for itself");
    assert_matches!(refused, QuorumError::Lock(NamedLockError::AlreadyHeld { .. }));
}

#[test]
fn sections_of_several_quorums_and_threads_never_overlap() {
    const PROCESSES: u32 = 4;
    const THREADS: u32 = 2;
    const ROUNDS: u32 = 8;

    let (name, inside, sum) = (unique_name("contended"), AtomicU32::new(0), AtomicU32::new(0));
    thread::scope(|scope| {
        for _ in 0..PROCESSES {
            let quorum = quorum();
            for _ in 0..THREADS {
                let (quorum, name, inside, sum) = (quorum.clone(), &name, &inside, &sum);
                scope.spawn(move || {
                    for _ in 0..ROUNDS {
                        let section = quorum.run(&lock(name), |_| {
                            assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two at once");
                            sum.fetch_add(1, Ordering::SeqCst);
                            inside.fetch_sub(1, Ordering::SeqCst);
                            Outcome::Ok(())
                        });
                        section.expect("a section");
                    }
                });
            }
        }
    });
    assert_eq!(sum.into_inner(), PROCESSES * THREADS * ROUNDS);
    assert_free(servers(), &name);
}

#[test]
fn sessions_return_to_their_pools_with_their_original_wait_timeout() {
    let name = unique_name("timeouts");
    let pools = urls(servers()).map(pool_to);
    let timeouts = || {
        let wait = "SELECT @@session.wait_timeout AS number";
        pools.each_ref().map(|pool| number(&mut pool.get().unwrap(), wait))
    };
    let before = timeouts();
    let quorum = builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap();
    let inside = quorum.run(&lock(&name), |conn| Outcome::Ok(number(conn, "SELECT @@session.wait_timeout AS number")));
    assert_eq!(inside.unwrap(), Some(30));
    wait_until("the connections to be back", || pools.iter().all(|pool| pool.state().idle_connections > 0));
    assert_eq!(timeouts(), before);
}

#[test]
fn an_exhausted_pool_is_reported_and_its_node_is_not_marked_as_down() {
    let pools = urls(servers()).map(|url| Pool::builder().max_size(1).build_unchecked(Manager::new(url)));
    let quorum_with_limit = |within| builder_for_pools(&pools).answer_within(within).build().unwrap();
    let guard = quorum_with_limit(PATIENCE).acquire(&lock(&unique_name("first"))).unwrap();
    let (second, mut reporting_quorum) = (lock(&unique_name("second")).timeout(Duration::ZERO), None);
    // A worker has only the last tenth of the response time limit to report an exhausted pool. On a busy machine, the
    // worker may be too late, and its node then counts as silent. Retry in that case.
    wait_until("all nodes to be told as without a connection", || {
        let quorum = quorum_with_limit(ANSWER_WITHIN);
        let error = quorum.run(&second, |_| Outcome::Ok(())).expect_err("no connection");
        assert_matches!(error, QuorumError::NoMajority { .. });
        let reports_full_pool =
            |node| matches!(node_state(&error, node), NodeState::Failed(why) if why.contains("make the pool larger"));
        reporting_quorum = NAMES.into_iter().all(reports_full_pool).then_some(quorum);
        reporting_quorum.is_some()
    });
    guard.release().unwrap();
    reporting_quorum.unwrap().run(&second, |_| Outcome::Ok(())).expect("no node was taken for down");
}

/// The waiting section uses the pool's only connection, so a probe has no connection on which to ping the server.
#[test]
fn a_node_does_not_count_as_silent_while_a_section_waits_on_its_only_connection() {
    let pools = urls(servers()).map(|url| Pool::builder().max_size(1).build_unchecked(Manager::new(url)));
    let name = unique_name("only_one");
    let _first = hold_on_first_node(servers(), &name);
    // During its wait of 16 seconds, the section probes the node three times. Each probe has only a tenth of the
    // response time limit to report that the pool is exhausted. That time may be too short on a busy machine, so retry.
    wait_until("a section to wait for all of its time", || {
        let quorum = builder_for_pools(&pools).answer_within(Duration::from_secs(5)).build().unwrap();
        let outcome = quorum.run(&lock(&name).timeout(Duration::from_secs(16)), |_| Outcome::Ok(()));
        outcome.is_err_and(|error| error.is_timeout())
    });
}

#[test]
fn a_quorum_error_can_be_wrapped_in_a_diesel_error_and_converted_back() {
    let (holding, name) = (quorum(), unique_name("travels"));
    let held = holding.acquire(&lock(&name)).unwrap();
    let second = lock(&name).timeout(Duration::from_millis(10));
    let outcome: QueryResult<()> = quorum().run(&second, |_| unreachable!("it is held"));
    let error = QuorumError::from(outcome.expect_err("it is held"));
    assert!(error.is_timeout(), "{error}");
    held.release().unwrap();
    let outcome: QueryResult<()> = quorum().run(&lock(&name), |_| Err(diesel::result::Error::NotFound));
    assert_eq!(outcome, Err(diesel::result::Error::NotFound), "an error of Diesel's stays one");
}

#[test]
fn all_nodes_are_members_after_a_wait_that_outlasts_the_idle_limit() {
    let quorum = builder_for_urls(urls(servers())).answer_within(Duration::from_secs(6)).build().unwrap();
    let name = unique_name("long_wait");
    let mut first = hold_on_first_node(servers(), &name);
    thread::scope(|scope| {
        let next = scope.spawn(|| {
            let guard = quorum.acquire(&lock(&name).idle_limit(Duration::from_secs(12))).unwrap();
            assert_eq!(guard.nodes(), NAMES, "the session that waited was heard of when it got the lock");
            guard.release().unwrap();
        });
        // Keep the section waiting long enough for two probes of the node. The wait also exceeds two thirds of the idle
        // limit, after which a silent member counts as lost.
        thread::sleep(Duration::from_secs(13));
        assert_eq!(release_lock(&mut first, &name), Some(1));
        next.join().unwrap();
    });
}

#[test]
fn a_guard_that_is_used_again_and_again_keeps_its_home() {
    let (quorum, name) = (quorum(), unique_name("used"));
    let mut guard = quorum.acquire(&lock(&name).idle_limit(SHORT_IDLE_LIMIT)).unwrap();
    let home = guard.with_conn(id).unwrap();
    let start = Instant::now();
    // Keep going for more than two thirds of the idle limit, after which an unchecked member would count as lost.
    while start.elapsed() < SHORT_IDLE_LIMIT * 3 / 4 {
        thread::sleep(Duration::from_millis(100));
        assert_eq!(guard.with_conn(id).unwrap(), home);
        assert_eq!(guard.nodes(), NAMES);
    }
    guard.release().unwrap();
    assert_free(servers(), &name);
}

#[test]
fn a_closure_may_leave_its_connection_unused_for_most_of_the_idle_limit() {
    let (quorum, name, limit) = (quorum(), unique_name("alone"), SHORT_IDLE_LIMIT);
    let mut guard = quorum.acquire(&lock(&name).idle_limit(limit)).unwrap();
    // A silent member counts as lost after two thirds of the idle limit, so leave the connection unused for longer than
    // that. Stay well below the whole limit, because on a busy machine the session could time out before its next
    // check.
    guard.with_conn(|_| thread::sleep(limit * 7 / 10)).unwrap();
    // The two sleeps together exceed the idle limit.
    thread::sleep(limit * 4 / 10);
    assert_eq!(guard.nodes(), NAMES);
    guard.release().unwrap();
    assert_free(servers(), &name);
}

#[test]
fn a_transaction_that_is_left_open_on_a_lost_home_is_reported() {
    let (quorum, name) = (quorum(), unique_name("open_lost"));
    let outcome: Outcome = quorum.run(&lock(&name), |conn| {
        begin(conn)?;
        kill_session(&servers()[0], id(conn));
        Ok(())
    });
    let left_open = outcome.expect_err("nothing was committed");
    assert_matches!(left_open, QuorumError::Lock(NamedLockError::TransactionLeftOpen { .. }));
    assert_free(servers(), &name);
}

#[test]
fn a_transaction_that_a_later_closure_commits_is_not_reported_as_left_open() {
    let (quorum, name) = (quorum(), unique_name("ended_later"));
    let mut guard = quorum.acquire(&lock(&name)).unwrap();
    guard.with_conn(begin).unwrap().unwrap();
    let home = guard.with_conn(|conn| {
        <DbConnection as Connection>::TransactionManager::commit_transaction(&mut **conn).unwrap();
        id(conn)
    });
    kill_session(&servers()[0], home.unwrap());
    guard.release().expect("two of three");
    assert_free(servers(), &name);
}

#[test]
fn a_panic_in_the_closure_ends_the_homes_session_so_that_the_pool_cannot_reuse_it() {
    let (name, pools) = (unique_name("panic_in_transaction"), urls(servers()).map(pool_to));
    let quorum = builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap();
    let mut session = 0;
    let section = || {
        quorum.run(&lock(&name), |conn| -> Outcome {
            session = id(conn);
            conn.batch_execute("BEGIN; SET SESSION sql_mode = 'ANSI_QUOTES'")?;
            panic_on_purpose()
        })
    };
    catch_unwind(AssertUnwindSafe(section)).expect_err("the panic");
    let list = process_list();
    let count_sessions = format!("SELECT COUNT(*) AS number FROM {list} WHERE ID = {session}");
    wait_until("the session to be gone", || number(&mut connect_to(&servers()[0]), &count_sessions) == Some(0));
    assert_free(servers(), &name);
}

#[test]
fn the_first_section_can_execute_a_cached_statement_that_has_failed() {
    // Start the servers first, so that their startup does not count towards the time limit of `assert_no_hang`.
    let urls = urls(servers());
    assert_no_hang(move || {
        let pools = urls.map(|url| Pool::builder().max_size(1).build(Manager::new(url)).unwrap());
        pools.iter().for_each(|pool| assert!(failing_query(&mut pool.get().unwrap()).is_err()));
        let quorum = builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap();
        assert_eq!(quorum.run(&unheld_lock(), succeeding_query), Ok(1.0));
    });
}

#[test]
fn the_next_section_can_execute_a_cached_statement_that_has_failed() {
    // Start the servers first, so that their startup does not count towards the time limit of `assert_no_hang`.
    let urls = urls(servers());
    assert_no_hang(move || {
        let pool = |url| Pool::builder().max_size(1).build(Manager::new(url)).unwrap();
        let quorum = builder_for_pools(&urls.map(pool)).answer_within(PATIENCE).build().unwrap();
        assert!(quorum.run(&unheld_lock(), failing_query).is_err());
        assert_eq!(quorum.run(&unheld_lock(), succeeding_query), Ok(1.0));
        let under_own_hook = quorum.run(&unheld_lock(), |conn| {
            conn.set_instrumentation(before_each_statement(|_| ()));
            failing_query(conn)
        });
        assert!(under_own_hook.is_err());
        assert_eq!(quorum.run(&unheld_lock(), succeeding_query), Ok(1.0));
    });
}

#[cfg(feature = "migrations")]
#[test]
fn locked_migrations_and_a_job_run_on_the_closures_connection() {
    use diesel_named_lock::{
        job::SingletonJob,
        migration::{MIGRATIONS, MigrationExt},
    };

    let (quorum, name) = (quorum(), unique_name("nested"));
    let (job, mut runs) = (SingletonJob::new(&name).unwrap().once_for("key"), 0);
    for _ in 0..2 {
        let section = quorum.run(&unheld_lock(), |conn| {
            conn.batch_execute(&format!("CREATE DATABASE IF NOT EXISTS {name}; USE {name}"))?;
            conn.run_pending_migrations_locked(MIGRATIONS, PATIENCE)?;
            job.run(conn, |_| {
                runs += 1;
                anyhow::Ok(())
            })
        });
        let _ = section.unwrap();
    }
    assert_eq!(runs, 1);
}
