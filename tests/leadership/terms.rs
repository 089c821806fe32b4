//! Tests a leader's term, which is a fencing token.

use std::{assert_matches, sync::mpsc};

use diesel::{Connection, connection::SimpleConnection};
use diesel_named_lock::fence::{self, FenceError};

use testkit::{backend::DbConnection, common::*, database::database};

use crate::fixture::*;

const UP: &str = include_str!("../../migrations/00000000000001-namedlock_create_named_lock_fences/up.sql");

#[test]
fn terms_increase_and_a_deposed_leaders_term_is_stale() {
    let (database, name) = (database(), unique_name("term"));
    let mut writer = database.connect();
    writer.batch_execute(UP).unwrap();
    let mut check = |term| writer.transaction(|conn| fence::check(conn, &*name, term));
    let candidate = candidate_at(&database.url, &name);
    let deposed = candidate.campaign(AMPLE_TIME).unwrap();
    let first = deposed.term().unwrap();
    check(first).expect("it leads");
    kill(deposed.connection_id().get());
    let next = candidate.campaign(AMPLE_TIME).unwrap();
    assert!(next.term().unwrap() > first);
    // The old term is refused whether or not the old leader has noticed that it was deposed.
    let refused = check(first);
    assert_matches!(refused, Err(FenceError::Stale { .. }));
    check(next.term().unwrap()).expect("it leads");
}

#[test]
fn a_leader_without_the_table_has_no_term() {
    let (database, name) = (database(), unique_name("no_term"));
    let leader = candidate_at(&database.url, &name).campaign(AMPLE_TIME).unwrap();
    assert_eq!(leader.term(), None);
    leader.resign().unwrap();
}

#[test]
fn a_leader_without_a_grant_has_no_term_and_leaves_the_old_term_valid() {
    let (database, name) = (database(), unique_name("no_grant"));
    let mut writer = database.connect();
    writer.batch_execute(UP).unwrap();
    let old = candidate_at(&database.url, &name).campaign(AMPLE_TIME).unwrap().term().unwrap();
    let url = database.url_with_grants(&["SELECT ON named_lock_fences"]);
    let leader = candidate_at(&url, &name).campaign(AMPLE_TIME).unwrap();
    assert_eq!(leader.term(), None);
    writer.transaction(|conn| fence::check(conn, &*name, old)).unwrap();
}

/// A transaction that has checked the previous term locks the token's row, so the next term can't be issued until that
/// transaction ends.
#[test]
fn a_term_that_can_not_be_issued_is_requested_again() {
    let (database, name) = (database(), unique_name("term_held_up"));
    let mut writer = database.connect();
    writer.batch_execute(UP).unwrap();
    let candidate = candidate_at(&database.url, &name);
    let leader = candidate.campaign(AMPLE_TIME).unwrap();
    let first = leader.term().unwrap();
    leader.resign().unwrap();
    let (report, reports) = mpsc::channel();
    let impatient = {
        let url = database.url.clone();
        candidate_with_connector(&name, move || {
            let mut conn = DbConnection::establish(&url)?;
            conn.batch_execute("SET SESSION innodb_lock_wait_timeout = 1").unwrap();
            report.send(()).unwrap();
            Ok(conn)
        })
    };
    std::thread::scope(|scope| {
        let next = writer.transaction(|conn| {
            fence::check(conn, &*name, first)?;
            let next = scope.spawn(move || impatient.campaign(AMPLE_TIME).unwrap());
            reports.recv().expect("the first attempt");
            reports.recv().expect("the second one, after the end of the first");
            Ok::<_, FenceError>(next)
        });
        let next = next.unwrap().join().unwrap();
        assert!(next.term().unwrap() > first);
    });
    assert_free(&name);
}
