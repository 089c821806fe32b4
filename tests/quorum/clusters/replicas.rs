//! Tests a quorum on a primary and two replicas, when one of the replicas is promoted.

use std::assert_matches;

use diesel::connection::SimpleConnection;
use diesel_named_lock::{NamedLockError, NamedLockExt};
use testkit::{
    clusters::{
        kill_9,
        replicas::{primary_and_replicas, promote},
    },
    common::{AMPLE_TIME, get_lock, unique_name},
};

use super::*;

/// Three servers in the order replica, primary, replica. The `urls` use an unprivileged account, which can't write to a
/// read-only server.
struct Replicated {
    servers: [Server; 3],
    urls: [String; 3],
    table: String,
}

const PRIMARY: usize = 1;
const PROMOTED: usize = 2;

impl Replicated {
    fn start() -> Self {
        let [primary, replica, promoted] = primary_and_replicas();
        connect_to(&primary).batch_execute("CREATE USER app; GRANT ALL ON test.* TO app").unwrap();
        let servers = [replica, primary, promoted];
        let table = create_replicated_table(&servers, &servers[PRIMARY]);
        let urls = servers.each_ref().map(|server| server.url().replacen("root", "app", 1));
        Self { servers, urls, table }
    }

    /// Builds a quorum with its own pools, like a separate client process.
    fn quorum(&self) -> TestQuorum {
        builder_for_urls(self.urls.each_ref().map(String::as_str)).answer_within(ANSWER_WITHIN).build().unwrap()
    }

    /// Asserts that a section can insert the row `n`, and that the row is then on the promoted server.
    fn assert_promoted_is_home(&self, quorum: &TestQuorum, n: u32) {
        let section = quorum.run(&unheld_lock(), |conn| Outcome::Ok(write(conn, &self.table, n)?));
        section.expect("a home that can be written to");
        let written = format!("SELECT COUNT(*) AS number FROM test.{} WHERE n = {n}", self.table);
        assert_eq!(number(&mut connect_to(&self.servers[PROMOTED]), &written), Some(1));
    }
}

/// For contrast, this test also holds an ordinary named lock on the old primary. The promoted server grants that lock
/// to a second session while the first one still holds it.
#[test]
fn a_section_stays_exclusive_during_a_promotion_and_the_next_one_runs_on_the_promoted_server() {
    let replicated = Replicated::start();
    let Replicated { servers, table, .. } = &replicated;
    let (one, other, name, plain) =
        (replicated.quorum(), replicated.quorum(), unique_name("promotion"), unique_name("plain"));
    let section = one.run(&lock(&name), |conn| {
        write(conn, table, 1)?;
        servers.iter().for_each(|server| wait_for_rows(server, table, 1));
        let outcome = connect_to(&servers[PRIMARY]).with_named_lock(&plain, AMPLE_TIME, |_| {
            connect_to(&servers[PRIMARY]).batch_execute("SET GLOBAL read_only = ON").unwrap();
            promote(&servers[PROMOTED]);
            assert_eq!(get_lock(&mut connect_to(&servers[PROMOTED]), &plain, 0), Some(1));
            Ok::<_, NamedLockError>(())
        });
        outcome.expect("nobody told the session");
        assert_eq!(other.try_run(&lock(&name), |_| Outcome::Ok(())).unwrap(), None);
        let refused = write(conn, table, 2).expect_err("its home is read-only");
        assert!(refused.to_string().contains("read-only"), "{refused}");
        Outcome::Ok(())
    });
    section.expect("held to the end");
    replicated.assert_promoted_is_home(&other, 2);
    replicated.assert_promoted_is_home(&one, 3);
    assert_free(servers, &name);
}

#[test]
fn a_section_stays_exclusive_when_the_primary_is_killed() {
    let replicated = Replicated::start();
    let Replicated { servers, table, .. } = &replicated;
    let (one, other, name, plain) =
        (replicated.quorum(), replicated.quorum(), unique_name("killed"), unique_name("plain"));
    let section = one.run(&lock(&name), |conn| {
        let outcome = connect_to(&servers[PRIMARY]).with_named_lock(&plain, AMPLE_TIME, |_| {
            kill_9(&servers[PRIMARY]);
            promote(&servers[PROMOTED]);
            assert_eq!(get_lock(&mut connect_to(&servers[PROMOTED]), &plain, 0), Some(1));
            Ok::<_, NamedLockError>(())
        });
        assert_matches!(outcome, Err(NamedLockError::Lost { .. }));
        assert_eq!(other.try_run(&lock(&name), |_| Outcome::Ok(())).unwrap(), None);
        write(conn, table, 1).expect_err("its home is gone");
        Outcome::Ok(())
    });
    section.expect("two of three");
    replicated.assert_promoted_is_home(&other, 1);
    replicated.assert_promoted_is_home(&one, 2);
}
