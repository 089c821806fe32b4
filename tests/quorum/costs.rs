//! Tests how many round trips and temporary tables a section needs, according to the servers' status counters.

use std::{
    thread,
    time::{Duration, Instant},
};

use diesel::r2d2::{Builder, Pool};
use diesel_named_lock::{IdleLimit, quorum::QuorumError};
use testkit::{
    common::{AMPLE_TIME, Manager, NEVER, PATIENCE, is_mysql, unique_name, wait_until},
    round_trips::{session_status, statement_counts, warm_up},
};

use crate::fixture::*;

/// If acquiring the lock takes this long, the quorum reads the home's settings again, which adds a round trip.
const SERVER_INFO_TTL: Duration = Duration::from_millis(10);

/// On MySQL, a quorum checks again whether a node is in a group once its last check is this old.
const GROUP_NAME_TTL: Duration = Duration::from_secs(1);

/// How many sections are counted together, so that the count includes a statement that only some of them send.
const SERIES: i64 = 4;

/// The first round trip is the pool's connection test. The other five read the server's identity, set the idle limit,
/// acquire the lock, release the lock, and restore the timeouts.
#[test]
fn an_uncontended_section_takes_six_round_trips_on_each_node_and_prepares_no_statement() {
    assert_round_trips(6, Pool::builder, Ok(()));
}

#[test]
fn a_closure_error_without_a_failed_statement_adds_no_round_trip() {
    assert_round_trips(6, Pool::builder, Err(()));
}

#[test]
fn pools_that_already_have_the_idle_limit_save_two_round_trips() {
    let limit = IdleLimit::new(NEVER).unwrap();
    assert_round_trips(4, || Pool::builder().connection_customizer(Box::new(limit)), Ok(()));
}

/// A query of `information_schema` would slow down each section on MariaDB. This test detects such a query by the
/// temporary table that it creates.
#[test]
fn a_section_makes_no_temporary_table() {
    let pools = urls(servers()).map(|url| Pool::builder().max_size(1).build(Manager::new(url)).unwrap());
    let quorum = builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap();
    let count = || session_status(&mut pools[0].get().unwrap(), "Created_tmp_tables");
    let [first, second] = [count(), count()];
    quorum.run(&unheld_lock(), |_| Ok::<_, QuorumError>(())).unwrap();
    assert_eq!(count() - second, second - first);
}

/// Two statements depend on time, and the result must not depend on the machine's speed. So this function counts the
/// checks for a group separately, and allows one more round trip on the home for each slow section.
fn assert_round_trips(expected: i64, builder: impl Fn() -> Builder<Manager>, result: Result<(), ()>) {
    let pool = |url| builder().max_size(1).connection_timeout(AMPLE_TIME).build(Manager::new(url)).unwrap();
    let pools = urls(servers()).map(pool);
    let (quorum, lock) = (
        builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap(),
        lock(&unique_name("counted")).wait_forever().idle_limit(NEVER),
    );
    let section = || {
        let returned = quorum.run(&lock, |_| result.map_err(|()| anyhow::anyhow!("sold out")));
        assert_eq!(returned.map_err(|error| error.to_string()), result.map_err(|()| "sold out".to_owned()));
    };
    let read_counts = || {
        wait_until("the connections to be back", || pools.iter().all(|pool| pool.state().idle_connections == 1));
        pools.each_ref().map(|pool| {
            let conn = &mut pool.get().unwrap();
            let (round_trips, prepared) = statement_counts(conn);
            // The check for a group is the only statement of a section that reads a table. The counter rises when the
            // table is locked, and again when it is unlocked.
            [round_trips, prepared, session_status(conn, "Handler_external_lock") / 2]
        })
    };
    warm_up(section);
    // The first section has cleared the statement cache. Let a check for a group prepare its statement again.
    thread::sleep(GROUP_NAME_TTL);
    section();

    let [first, before] = [read_counts(), read_counts()];
    let (series_start, mut slow_sections) = (Instant::now(), 0);
    for _ in 0..SERIES {
        let start = Instant::now();
        section();
        slow_sections += i64::from(start.elapsed() >= SERVER_INFO_TTL);
    }
    let due_checks = if is_mysql() { 1 + series_start.elapsed().div_duration_f64(GROUP_NAME_TTL) as i64 } else { 0 };
    let after = read_counts();
    for (node, name) in NAMES.iter().enumerate() {
        // Reading the counters also increases them. Subtract that overhead, which is `before - first`.
        let [round_trips, prepared, checks] =
            [0, 1, 2].map(|counter| after[node][counter] - 2 * before[node][counter] + first[node][counter]);
        // The first node is the home.
        let allowed = SERIES * expected..=SERIES * expected + if node == 0 { slow_sections } else { 0 };
        assert!(allowed.contains(&(round_trips - checks)), "{round_trips} round trips and {checks} checks on {name}");
        assert!(checks <= due_checks, "{checks} checks for a group on {name}");
        assert_eq!(prepared, 0, "on {name}");
    }
}
