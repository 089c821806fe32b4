//! Tests the guide's checklist for a primary with replicas. Each test starts three servers and fails over, so CI skips
//! these tests (see `release_tests` in `tests/suites.sh`).

use std::{assert_matches, error::Error};

use diesel_named_lock::{
    fence,
    job::{JobError, SingletonJob},
    quorum::QuorumGuard,
};
use testkit::clusters::replicas::promote;

use super::{
    switchover::{
        client, next_batch,
        recipe::{import_next_batch, imports},
        start_replicated_imports,
    },
    *,
};

const LEDGER: &str = include_str!("../../../migrations/00000000000002-namedlock_create_named_lock_ledger/up.sql");

type Attempt = Result<(), Box<dyn Error>>;

#[test]
fn a_restarted_former_primary_gets_the_writes_unless_its_configuration_has_read_only() {
    let mut servers = start_replicated_imports(&[]);
    let (former, promoted) = (0, 1);
    let running = client(&servers);
    let restart = |servers: &mut [Server; 3], node: usize, options: &[&str]| {
        kill_9(&servers[node]);
        servers[node].start_again_with(options).unwrap();
        wait_until_all_nodes_are_used(&running);
    };
    // Imports one batch from a process that has kept running, and one from a new process.
    let import_twice = |servers: &[Server; 3]| {
        [&running, &client(servers)].map(|quorum| import_next_batch(quorum).map_err(|error| error.to_string()))
    };
    let batches = |servers: &[Server; 3]| [former, promoted].map(|node| next_batch(&servers[node]).unwrap());

    promote(&servers[promoted]);
    restart(&mut servers, former, &[]);
    assert_eq!(import_twice(&servers), [Ok(()), Ok(())]);
    assert_eq!(batches(&servers), [2, 0], "the writes have landed on the abandoned server");

    restart(&mut servers, former, &["--read-only=ON"]);
    assert_eq!(import_twice(&servers), [Ok(()), Ok(())]);
    assert_eq!(batches(&servers), [2, 2]);

    // The promoted server was configured as a replica, so it is read-only after a restart.
    restart(&mut servers, promoted, &[]);
    assert_no_home(&running.try_run(&unheld_lock(), |_| Outcome::Ok(())).unwrap_err(), "is read-only");
    set_read_only(&servers[promoted], "OFF");
    assert_eq!(import_twice(&servers), [Ok(()), Ok(())]);
    assert_eq!(batches(&servers), [2, 4]);
}

/// The statement that a read-only home refuses first.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Refused {
    Read,
    Write,
    Commit,
    Token,
    TokenCheck,
    StartOfJob,
}

impl Refused {
    const ALL: [Self; 6] = [Self::Read, Self::Write, Self::Commit, Self::Token, Self::TokenCheck, Self::StartOfJob];

    fn lock_name(self) -> String {
        format!("refused:{self:?}")
    }

    /// Increments the batch number under `guard`, and calls `demote` just before the statement that is to be refused.
    fn increment(self, guard: &mut QuorumGuard<Manager>, demote: impl Fn()) -> Attempt {
        let name = &*self.lock_name();
        let before = |statement| (self == statement).then(&demote);
        let in_transaction = |conn: &mut Conn| {
            before(Self::Read);
            let batch: i64 = imports::table.select(imports::next_batch).for_update().first(conn)?;
            before(Self::Write);
            diesel::update(imports::table).set(imports::next_batch.eq(batch + 1)).execute(conn)?;
            before(Self::Commit);
            Attempt::Ok(())
        };
        guard.with_conn(|conn| match self {
            Self::Read | Self::Write | Self::Commit => conn.transaction(in_transaction),
            Self::Token | Self::TokenCheck => {
                before(Self::Token);
                let token = fence::next_token(conn, name)?;
                before(Self::TokenCheck);
                conn.transaction(|conn| {
                    fence::check(conn, name, token)?;
                    in_transaction(conn)
                })
            }
            Self::StartOfJob => {
                demote();
                SingletonJob::new("import")?.once_for(1).run(conn, |conn| conn.transaction(in_transaction)).map(drop)
            }
        })?
    }
}

#[test]
fn after_any_refusal_the_same_guard_writes_once_on_the_promoted_server() {
    let servers = start_replicated_imports(&[FENCES, LEDGER]);
    let [primary, promoted, _] = &servers;
    let assert_refused = |refused: Refused, attempt: Attempt| {
        let error = attempt.expect_err("no node is writable").to_string();
        assert!(error.contains("read-only"), "{refused:?}: {error}");
    };
    let clients = Refused::ALL.map(|refused| {
        set_read_only(primary, "OFF");
        let quorum = client(&servers);
        let mut guard = quorum.acquire(&lock(&refused.lock_name())).unwrap();
        assert_refused(refused, refused.increment(&mut guard, || set_read_only(primary, "ON")));
        assert_refused(refused, refused.increment(&mut guard, || ()));
        (refused, guard)
    });

    wait_for_rows(promoted, "named_lock_fences", 1);
    promote(promoted);
    for (increments, (refused, mut guard)) in (1..).zip(clients) {
        refused.increment(&mut guard, || ()).unwrap_or_else(|error| panic!("{refused:?}: {error}"));
        guard.release().unwrap();
        assert_eq!((next_batch(primary), next_batch(promoted)), (Some(0), Some(increments)), "{refused:?}");
    }
}

#[test]
fn a_job_whose_success_was_refused_returns_not_recorded_and_a_retry_repeats_its_work() {
    let servers = start_replicated_imports(&[LEDGER]);
    let [primary, promoted, _] = &servers;
    let (quorum, job) = (client(&servers), SingletonJob::new("import").unwrap().once_for(1));
    let run = |guard: &mut QuorumGuard<Manager>, after_work: &dyn Fn()| {
        let work = |conn: &mut Conn| {
            diesel::update(imports::table).set(imports::next_batch.eq(imports::next_batch + 1)).execute(conn)?;
            after_work();
            Ok::<_, JobError>(())
        };
        guard.with_conn(|conn| job.run(conn, work).map(drop)).unwrap()
    };
    let mut guard = quorum.acquire(&unheld_lock()).unwrap();
    let refused = run(&mut guard, &|| set_read_only(primary, "ON"));
    assert_matches!(refused, Err(JobError::NotRecorded { .. }));

    wait_until("the work to arrive", || next_batch(promoted) == Some(1));
    promote(promoted);
    run(&mut guard, &|| ()).unwrap();
    assert_eq!(next_batch(promoted), Some(2));
}
