//! Tests how many round trips and temporary tables a section needs, according to the servers' status counters.

use std::time::{Duration, Instant};

use diesel::r2d2::{Builder, Pool};
use diesel_named_lock::{
    IdleLimit,
    quorum::{Quorum, QuorumError},
};
use testkit::{
    common::{AMPLE_TIME, Manager, PATIENCE, unique_name, wait_until},
    round_trips::{session_status, statement_counts, warm_up},
};

use crate::fixture::*;

/// If acquiring the lock takes this long, the quorum reads the home's settings again, which adds a round trip.
const SERVER_INFO_TTL: Duration = Duration::from_millis(10);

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
    let limit = IdleLimit::new(Quorum::<Manager>::DEFAULT_IDLE_LIMIT).unwrap();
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

/// Some statements depend on time. A long wait needs further ones, and on MySQL, the quorum periodically checks again
/// whether a node is in a group. So this function repeats a series of sections until one series has none of those
/// statements.
fn assert_round_trips(expected: i64, builder: impl Fn() -> Builder<Manager>, result: Result<(), ()>) {
    let pool = |url| builder().max_size(1).connection_timeout(AMPLE_TIME).build(Manager::new(url)).unwrap();
    let pools = urls(servers()).map(pool);
    let (quorum, lock) = (
        builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap(),
        lock(&unique_name("counted")).wait_forever(),
    );
    let section = || {
        let returned = quorum.run(&lock, |_| result.map_err(|()| anyhow::anyhow!("sold out")));
        assert_eq!(returned.map_err(|error| error.to_string()), result.map_err(|()| "sold out".to_owned()));
    };
    let read_counts = || {
        wait_until("the connections to be back", || pools.iter().all(|pool| pool.state().idle_connections == 1));
        pools.each_ref().map(|pool| statement_counts(&mut pool.get().unwrap()))
    };
    warm_up(section);
    wait_until(&format!("sections with {expected} round trips and no preparation on each node"), || {
        let [first, second] = [read_counts(), read_counts()];
        // If the check for a group is due, let this section make it.
        section();
        let (before, mut slow_sections) = (read_counts(), 0);
        for _ in 0..SERIES {
            let start = Instant::now();
            section();
            slow_sections += i64::from(start.elapsed() >= SERVER_INFO_TTL);
        }
        let after = read_counts();
        (0..NAMES.len()).all(|node| {
            // Reading the counters also increases them. Subtract that overhead, which is `second - first`.
            let added = |which: fn(&(i64, i64)) -> i64| {
                let [first, second, before, after] = [first, second, before, after].map(|counts| which(&counts[node]));
                after - before - (second - first)
            };
            // The first node is the home.
            let allowed = SERIES * expected..=SERIES * expected + if node == 0 { slow_sections } else { 0 };
            let (round_trips, prepared) = (added(|counts| counts.0), added(|counts| counts.1));
            println!("{round_trips} round trips and {prepared} preparations in {SERIES} sections on {}", NAMES[node]);
            allowed.contains(&round_trips) && prepared == 0
        })
    });
}
