//! Tests how a quorum chooses and monitors the *home*, the node whose connection the closure uses.

use std::{
    assert_matches, thread,
    time::{Duration, Instant},
};

use diesel::{
    connection::{InstrumentationEvent, LoadConnection, SimpleConnection, TransactionManager},
    prelude::*,
};
use diesel_named_lock::{NamedLockError, quorum::QuorumError};
use rustix::process::Signal;
use test_server::Server;
use testkit::{
    backend::Db,
    clusters::{WITHOUT_INNODB, kill_9, start, stop},
    common::{
        Manager, NEVER, PATIENCE, begin, id, is_mysql, number, panic_on_purpose, release_lock, skip, unique_name,
        wait_until,
    },
    hooks::before_statement,
    round_trips::session_status,
    unfinished::Unfinished,
};

use crate::fixture::*;

type Outcome<T = ()> = Result<T, QuorumError>;

/// Starts three servers, of which only the first is writable. Also returns their ports.
fn primary_and_two_read_only_servers() -> ([Server; 3], [Option<i64>; 3]) {
    let servers = start_three_servers();
    servers[1..].iter().for_each(|server| set_read_only(server, "ON"));
    let ports = servers.each_ref().map(|server| port(&mut connect_to(server)));
    (servers, ports)
}

/// Makes the third server the only writable one.
fn promote_third_server(servers: &[Server; 3]) {
    set_read_only(&servers[0], "ON");
    set_read_only(&servers[2], "OFF");
}

fn port<C: LoadConnection<Backend = Db>>(conn: &mut C) -> Option<i64> {
    number(conn, "SELECT @@port AS number")
}

fn commit<C: Connection>(conn: &mut C) -> QueryResult<()> {
    C::TransactionManager::commit_transaction(conn)
}

#[test]
fn a_writable_server_without_innodb_is_chosen_as_home_over_one_with_innodb_read_only() {
    if is_mysql() {
        return skip("MariaDB");
    }
    let mut servers = [start(&[]), start(WITHOUT_INNODB), start(WITHOUT_INNODB)];
    let _ = connect_to(&servers[0]).batch_execute("SHUTDOWN");
    assert!(servers[0].ends_within(PATIENCE));
    servers[0].start_again_with(&["--innodb-read-only=ON", "--init-file=/dev/null"]).unwrap();
    set_read_only(&servers[1], "ON");
    let quorum = patient_quorum_of(&servers);
    for _ in 0..2 {
        let home: Outcome<_> = quorum.run(&unheld_lock(), |conn| Ok(port(conn)));
        assert_eq!(home.unwrap(), port(&mut connect_to(&servers[2])));
    }
}

#[test]
fn a_section_that_waited_during_a_promotion_runs_on_the_promoted_server() {
    let (servers, ports) = primary_and_two_read_only_servers();
    let (quorum, name) = (patient_quorum_of(&servers), unique_name("waited"));
    let mut first = hold_on_first_node(&servers, &name);
    thread::scope(|scope| {
        let waiting = scope.spawn(|| quorum.run(&lock(&name), |conn| Outcome::Ok(port(conn))));
        wait_until_waiting_on(&servers[0]);
        promote_third_server(&servers);
        wait_until_server_info_expires();
        assert_eq!(release_lock(&mut first, &name), Some(1));
        assert_eq!(waiting.join().unwrap().unwrap(), ports[2]);
    });
    assert_free(&servers, &name);
}

#[test]
fn a_guard_moves_its_home_to_the_promoted_server_unless_a_transaction_is_open() {
    let (servers, ports) = primary_and_two_read_only_servers();
    let (quorum, name) = (patient_quorum_of(&servers), unique_name("promoted"));
    let mut guard = quorum.acquire(&lock(&name)).unwrap();
    for is_raw in [false, true] {
        set_read_only(&servers[0], "OFF");
        let begun = guard.with_conn(|conn| if is_raw { conn.batch_execute("BEGIN") } else { begin(conn) });
        begun.unwrap().unwrap();
        promote_third_server(&servers);
        assert_eq!(guard.with_conn(port).unwrap(), ports[0], "raw: {is_raw}");
        let committed = guard.with_conn(|conn| if is_raw { conn.batch_execute("COMMIT") } else { commit(conn) });
        committed.unwrap().unwrap();
    }
    assert_eq!(guard.with_conn(port).unwrap(), ports[2]);
    guard.with_home(|node, conn| assert_eq!((node, port(conn)), ("c", ports[2]))).unwrap();

    set_read_only(&servers[2], "ON");
    assert_no_home(&guard.with_conn(port).unwrap_err(), "node `c` is read-only");

    kill_9(&servers[0]);
    set_read_only(&servers[1], "OFF");
    assert_eq!(guard.with_conn(port).unwrap(), ports[1], "the next one");
    guard.release().expect("two of three");
}

#[test]
fn a_guard_does_not_continue_a_transaction_whose_session_is_gone() {
    // The second half either finds the old session dead, or finds a new session on the same node.
    for (is_raw, waits_for_rejoin) in [(false, true), (true, false)] {
        let (tables, name) = (servers().each_ref().map(Unfinished::on), unique_name("spanning"));
        let lock = if waits_for_rejoin { lock(&name).idle_limit(IDLE_LIMIT) } else { lock(&name) };
        let quorum = quorum();
        let mut guard = quorum.acquire(&lock).unwrap();
        let first_half = guard.with_conn(|conn| {
            if is_raw { conn.batch_execute("BEGIN") } else { begin(conn) }.unwrap();
            conn.batch_execute(&tables[0].insert()).unwrap();
            id(conn)
        });
        let session = first_half.unwrap();
        kill_session(&servers()[0], session);
        wait_until("the session to be gone", || holders(servers(), &name)[0] != Some(session));
        if waits_for_rejoin {
            wait_until("a new session to count", || holders(servers(), &name)[0].is_some() && guard.nodes() == NAMES);
        }
        let mut second_half = || {
            let table_on = |node: &str| &tables[NAMES.iter().position(|name| *name == node).unwrap()];
            guard.with_home(|node, conn| conn.batch_execute(&table_on(node).insert()))
        };
        // A caller that tries again must be refused too.
        let results = [second_half(), second_half()];
        assert_eq!(tables.each_ref().map(Unfinished::stored), [0; 3], "raw: {is_raw}, {results:?}");
        for error in results.map(Result::unwrap_err) {
            assert!(!error.is_transient() && error.to_string().contains("repeat the whole transaction"), "{error}");
        }
        let released = guard.release();
        assert_matches!(released, Err(QuorumError::Lock(NamedLockError::TransactionLeftOpen { .. })));
        let repeated =
            quorum.acquire(&lock).unwrap().with_conn(|conn| conn.transaction(|conn| conn.batch_execute("DO 1")));
        repeated.unwrap().unwrap();
    }
}

#[test]
fn a_call_inside_a_raw_transaction_adds_only_a_ping() {
    let mut guard = quorum().acquire(&unheld_lock().idle_limit(NEVER)).unwrap();
    guard.with_conn(|conn| conn.batch_execute("BEGIN")).unwrap().unwrap();
    let mut executed = || guard.with_conn(|conn| session_status(conn, "Com_stmt_execute")).unwrap();
    let (before, after) = (executed(), executed());
    assert_eq!(after - before, 2, "the ping and the closure's query");
    guard.with_conn(|conn| conn.batch_execute("COMMIT")).unwrap().unwrap();
    guard.release().unwrap();
}

#[test]
fn a_guard_whose_calls_end_their_transactions_moves_on_after_its_home_is_killed() {
    for sql in ["BEGIN; COMMIT", "SET completion_type = CHAIN; BEGIN; COMMIT", "SET autocommit = 0; BEGIN; COMMIT"] {
        let mut guard = quorum().acquire(&unheld_lock()).unwrap();
        let home = guard.with_conn(|conn| conn.batch_execute(sql).map(|()| (id(conn), port(conn))));
        let (session, home) = home.unwrap().unwrap();
        kill_session(&servers()[0], session);
        wait_until("the session to be gone", || holders(servers(), guard.name().as_str())[0] != Some(session));
        assert_ne!(guard.with_conn(port).unwrap(), home, "{sql}");
        guard.release().unwrap();
    }
}

/// A closure may succeed and still leave its connection marked as broken. For example, migrations do that if they can't
/// restore the session's settings.
#[test]
fn a_section_that_marks_its_connection_broken_is_ok_if_no_transaction_is_open() {
    fn mark_broken<C: Connection>(conn: &mut C) {
        C::TransactionManager::transaction_manager_status_mut(conn).set_in_error();
    }
    let outcome = quorum().run(&unheld_lock(), |conn| {
        mark_broken(conn);
        Outcome::Ok(())
    });
    outcome.expect("all nodes held the lock to the end");
}

#[test]
fn a_home_that_is_lost_because_a_hook_panics_is_acquired_again() {
    let (quorum, name) = (quorum(), unique_name("hook"));
    let mut guard = quorum.acquire(&lock(&name).idle_limit(SHORT_IDLE_LIMIT)).unwrap();
    let home = guard.with_conn(|conn| {
        let home = port(conn);
        conn.set_instrumentation(|_: InstrumentationEvent<'_>| panic_on_purpose());
        home
    });
    assert_ne!(guard.with_conn(port).unwrap(), home.unwrap(), "the home is asked again, which calls the hook");
    wait_until("the node to count again", || guard.nodes() == NAMES);
    guard.release().expect("all three");
    assert_free(servers(), &name);
}

#[test]
fn a_home_that_is_unreachable_for_the_idle_limit_frees_the_other_nodes() {
    let (servers, name) = (start_three_servers(), unique_name("stopped"));
    let (quorum, lock) = (quorum_of(&servers), lock(&name).idle_limit(Duration::from_secs(12)));
    let (stopped, is_stopped) = std::sync::mpsc::channel();
    thread::scope(|scope| {
        let hung = scope.spawn(|| {
            quorum.run(&lock, |conn| {
                stop(&servers[0]);
                stopped.send(()).unwrap();
                let _ = conn.batch_execute("DO 1");
                Outcome::Ok(())
            })
        });
        is_stopped.recv_timeout(PATIENCE).expect("the home to be stopped");
        let next = quorum.run(&lock.clone().timeout(Duration::from_secs(90)), |_| Outcome::Ok(()));
        signal(&servers[0], Signal::CONT);
        next.expect("the other two nodes are a majority");
        let hung = hung.join().unwrap();
        assert_matches!(hung, Err(QuorumError::Lost { .. }));
    });
    assert_free(&servers, &name);
}

#[test]
fn a_statement_that_outlasts_the_idle_limit_on_a_healthy_home_does_not_lose_the_lock() {
    let lock = unheld_lock().idle_limit(SHORT_IDLE_LIMIT);
    // The guard checks the home three times per idle limit. Sleep until the idle limit has passed and one more check
    // has run.
    let statement = format!("DO SLEEP({})", SHORT_IDLE_LIMIT.as_secs() * 4 / 3 + 1);
    quorum().run(&lock, |conn| Outcome::Ok(conn.batch_execute(&statement)?)).unwrap();
}

#[test]
fn a_hundred_callers_on_pools_of_eight_all_run_on_the_home() {
    let (quorum, home) = (quorum(), port(&mut connect_to(&servers()[0])));
    let call = || quorum.run(&unheld_lock(), |conn| Outcome::Ok(number(conn, "SELECT @@port + SLEEP(0.05) AS number")));
    let ports =
        thread::scope(|scope| [(); 100].map(|()| scope.spawn(call)).map(|caller| caller.join().unwrap().unwrap()));
    assert_eq!(ports, [home; 100]);
}

#[test]
fn pools_of_eight_connections_allow_eight_guards_and_refuse_a_ninth() {
    let quorum = quorum_of(servers());
    let _guards = [(); 8].map(|()| quorum.acquire(&unheld_lock().no_wait()).unwrap());
    assert_node_failed(&quorum.acquire(&unheld_lock().no_wait()).unwrap_err(), "a", "make the pool larger");
}

#[test]
fn pools_of_different_sizes_allow_as_many_guards_as_a_majority_of_them_can_serve() {
    let [a, b, c] = urls(servers());
    let pool = |url, size| pool_builder().max_size(size).build_unchecked(Manager::new(url));
    let quorum = builder_for_pools(&[pool(a, 2), pool(b, 1), pool(c, 3)]).answer_within(ANSWER_WITHIN).build().unwrap();
    let guards = [(); 2].map(|()| quorum.acquire(&unheld_lock()).unwrap());
    for guard in guards {
        guard.release().unwrap();
    }
}

#[test]
fn if_other_code_has_exhausted_the_homes_pool_a_section_waits_for_a_connection() {
    /// A checkout from an exhausted pool times out after nine tenths of this limit. The home counts as silent unless
    /// that timeout is reported within the last tenth, so the limit has to be long.
    const LONG_ANSWER_WITHIN: Duration = Duration::from_secs(30);

    let pools = urls(servers()).map(pool_to);
    let quorum = builder_for_pools(&pools).answer_within(LONG_ANSWER_WITHIN).build().unwrap();
    let (mut taken, start) = ([(); 8].map(|()| pools[0].get().unwrap()), Instant::now());
    let home = port(&mut taken[0]);
    let section = thread::spawn(move || quorum.run(&unheld_lock(), |conn| Outcome::Ok(port(conn))));
    wait_until("the response time limit to pass", || start.elapsed() > LONG_ANSWER_WITHIN);
    drop(taken);
    assert_eq!(section.join().unwrap().unwrap(), home);
}

#[test]
fn if_the_homes_pool_stays_exhausted_wait_forever_continues_without_the_home_after_the_idle_limit() {
    let pools = urls(servers()).map(pool_to);
    let _taken = [(); 8].map(|()| pools[0].get().unwrap());
    // The short limits keep the test fast. A healthy node may miss them on a busy machine, but `wait_forever` then
    // retries. The lock may also be lost soon after it is acquired, so the test does not check the release.
    let quorum = builder_for_pools(&pools).answer_within(Duration::from_secs(1)).build().unwrap();
    let lock = unheld_lock().wait_forever().idle_limit(Duration::from_secs(3));
    let caller = thread::spawn(move || quorum.acquire(&lock).map(drop));
    wait_until("the lock to be acquired without the home", || caller.is_finished());
    caller.join().unwrap().expect("the other two nodes are a majority");
}

/// The home is slow to roll back, so the other two nodes confirm a majority long before it reports the transaction.
#[test]
fn a_raw_transaction_that_the_closure_leaves_open_is_rolled_back_and_fails_the_section() {
    for (node, begin) in [(0, "BEGIN"), (2, "SET autocommit = 0")] {
        let table = Unfinished::on(&servers()[node]);
        let quorum = builder_for_urls(urls(servers())).answer_within(PATIENCE).home(NAMES[node]).build().unwrap();
        let section = quorum.run(&unheld_lock(), |conn| {
            conn.batch_execute(&format!("{begin}; {}", table.insert()))?;
            conn.set_instrumentation(before_statement(1, "ROLLBACK", || thread::sleep(Duration::from_millis(200))));
            Outcome::Ok(())
        });
        assert_matches!(section, Err(QuorumError::Lock(NamedLockError::TransactionLeftOpen { .. })));
        assert_eq!(table.stored(), 0);
    }
}
