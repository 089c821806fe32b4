//! Tests pools with `test_on_check_out(false)`. Such a pool hands out dead connections, so the quorum must discard each
//! dead connection that it finds.

use std::time::Duration;

use diesel::{connection::SimpleConnection, r2d2::Pool};
use diesel_named_lock::quorum::QuorumError;
use testkit::{
    common::{Manager, PATIENCE, id},
    proxy::Proxy,
};

use crate::fixture::*;

fn pool_without_checkout_test(url: &str) -> Pool<Manager> {
    pool_builder().test_on_check_out(false).build_unchecked(Manager::new(url))
}

#[test]
fn a_node_is_used_again_after_its_idle_connection_was_closed() {
    let ([a, _, c], proxy) = (urls(servers()), Proxy::to(&servers()[1]));
    let pools = [a, proxy.url(), c].map(pool_without_checkout_test);
    let quorum = builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap();
    drop(pools[1].get().unwrap());
    proxy.close();
    wait_until_all_nodes_are_used(&quorum);
}

#[test]
fn a_node_marked_as_down_is_used_again_although_its_probe_found_a_dead_connection() {
    let ([a, _, c], proxy) = (urls(servers()), Proxy::to(&servers()[1]));
    let pools = [a, proxy.url(), c].map(pool_without_checkout_test);
    let quorum = builder_for_pools(&pools).answer_within(ANSWER_WITHIN).build().unwrap();
    // Open two idle connections. After the partition, the section hangs on one of them, and the probe on the other.
    drop([(); 2].map(|()| pools[1].get().unwrap()));
    proxy.partition();
    quorum.acquire(&unheld_lock()).unwrap().release().unwrap();
    proxy.close();
    wait_until_all_nodes_are_used(&quorum);
}

/// While the closure runs, the quorum checks the home node on a spare connection from the same pool.
#[test]
fn a_dead_spare_connection_does_not_end_a_section_that_outlasts_the_idle_limit() {
    let pools = urls(servers()).map(pool_without_checkout_test);
    let quorum = builder_for_pools(&pools).answer_within(PATIENCE).build().unwrap();
    let outcome = quorum.run(&unheld_lock().idle_limit(Duration::from_secs(18)), |conn| {
        let spare = id(&mut pools[0].get().unwrap());
        kill_session(&servers()[0], spare);
        Ok::<_, QuorumError>(conn.batch_execute("DO SLEEP(25)")?)
    });
    outcome.unwrap();
}
