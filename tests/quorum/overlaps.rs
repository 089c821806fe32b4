//! Tests what protects the data when a section loses its majority, but its session on the home stays alive.

use std::{assert_matches, time::Duration};

use diesel::connection::SimpleConnection;
use diesel_named_lock::quorum::QuorumError;
use test_server::Server;
use testkit::{
    backend::DbConnection,
    common::{PATIENCE, number, unique_name, wait_until},
};

use crate::fixture::*;

type Outcome<T = ()> = Result<T, QuorumError>;

/// Runs `work` in a section on the home `b`, after killing that section's sessions on the other two nodes. The home is
/// not the first node, because other clients queue on that one.
pub fn run_without_majority(
    servers: &[Server; 3],
    quorum: &TestQuorum,
    name: &str,
    work: impl FnOnce(&mut DbConnection),
) {
    // The long idle limit postpones the periodic checks, at which the section would try to get its nodes back.
    let outcome = quorum.run(&lock(name).idle_limit(Duration::from_hours(1)), |conn| {
        let held = holders(servers, name);
        for node in [0, 2] {
            kill_session(&servers[node], held[node].expect("a holder"));
        }
        wait_until("only the home to hold the lock", || holders(servers, name) == [None, held[1], None]);
        work(conn);
        Outcome::Ok(())
    });
    assert_matches!(outcome, Err(QuorumError::Lost { .. }));
    assert_free(servers, name);
}

#[test]
fn without_a_required_home_a_section_can_write_on_its_connection_while_the_next_section_runs() {
    let quorum = || builder_for_urls(urls(servers())).answer_within(PATIENCE).home("b").build().unwrap();
    let (name, mut observer) = (unique_name("late_write"), connect_to(&servers()[1]));
    observer.batch_execute("CREATE TABLE late_writes (id INT PRIMARY KEY)").unwrap();
    run_without_majority(servers(), &quorum(), &name, |conn| {
        let next = quorum().run(&lock(&name).no_wait(), |_| {
            conn.batch_execute("INSERT INTO late_writes VALUES (1)").expect("the first section's write");
            Outcome::Ok(())
        });
        next.expect("a section on another home");
    });
    assert_eq!(number(&mut observer, "SELECT COUNT(*) AS number FROM late_writes"), Some(1));
}

#[test]
fn with_a_required_home_the_next_section_does_not_run_while_the_session_on_the_home_is_alive() {
    let quorum = || builder_for_urls(urls(servers())).answer_within(PATIENCE).required_home("b").build().unwrap();
    let name = unique_name("no_late_write");
    run_without_majority(servers(), &quorum(), &name, |_| {
        let next = quorum().run(&lock(&name).no_wait(), |_| Outcome::Ok(()));
        assert_matches!(next, Err(QuorumError::Timeout { .. }));
    });
}
