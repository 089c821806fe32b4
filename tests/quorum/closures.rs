//! Tests that the transient error of a nested section stops being transient when it leaves the application's closure,
//! for every public method that takes such a closure. The test is in this suite because it includes a quorum.

use std::{collections::BTreeSet, fs, path::Path, sync::Mutex, time::Duration};

use diesel::{ConnectionResult, QueryResult, connection::SimpleConnection, prelude::*};
use diesel_named_lock::{
    NamedLock, NamedLockError, NamedLockExt,
    job::SingletonJob,
    leadership::LeaderElection,
    nonblocking::{self, NamedLockExt as _},
    pool::NamedLockPool,
    quorum::QuorumError,
};
use testkit::{
    backend::DbConnection,
    common::*,
    database::database,
    nonblocking::{bb8_of, polling::connect_to},
};

use crate::fixture::{quorum, unheld_lock};

/// The methods whose closures don't run the application's work, and whose errors never reach a retry of that work.
const WITHOUT_WORK: [&str; 3] =
    ["leadership/blocking.rs new", "leadership/nonblocking.rs new", "lock/blocking/keep_alive.rs on_loss"];

/// Records which methods were tested, and which of them have left the error transient.
#[derive(Default)]
struct Table {
    error: Mutex<Option<NamedLockError>>,
    tested: Mutex<BTreeSet<String>>,
    still_transient: Mutex<Vec<String>>,
}

impl Table {
    /// The work of each closure. It keeps the error of a nested section, which is transient so far.
    fn time_out(&self) -> QueryResult<()> {
        let name = unique_name("inner");
        let _holder = hold_elsewhere(&name);
        let error: NamedLockError =
            NamedLockExt::with_named_lock(&mut connect(), &name, Duration::ZERO, |_| Ok(())).unwrap_err();
        assert!(error.is_transient() && !error.work_ran(), "{error}");
        *self.error.lock().unwrap() = Some(error);
        Ok(())
    }

    /// Call this with the result of `method`, which is declared in `file`.
    fn check<T>(&self, file: &str, method: &str, _: T) {
        let name = format!("{file} {method}");
        let error = self.error.lock().unwrap().take().unwrap_or_else(|| panic!("{name} has not called its closure"));
        if error.is_transient() || !error.work_ran() {
            self.still_transient.lock().unwrap().push(name.clone());
        }
        self.tested.lock().unwrap().insert(name);
    }
}

/// Calls each listed method of `$receiver`, which `$file` declares, and checks the error.
macro_rules! check {
    ($table:ident, $file:literal, $receiver:expr, $($method:ident $arguments:tt $(.$awaited:tt)?),+ $(,)?) => {
        $($table.check($file, stringify!($method), $receiver.$method $arguments $(.$awaited)?);)+
    };
}

fn check_blocking(table: &Table, url: &str) {
    let (name, work) = (&unique_name("outer"), || table.time_out());
    let (lock, conn) = (&NamedLock::new(name).unwrap(), &mut DbConnection::establish(url).unwrap());
    check!(
        table,
        "lock/blocking/mod.rs",
        lock,
        run(conn, |_| work()),
        run_within(conn, |conn| conn, |_| work()),
        try_run(conn, |_| work()),
        run_transaction(conn, |_| work()),
        section(conn, |_| work()),
    );
    check!(
        table,
        "lock/blocking/ext.rs",
        conn,
        with_named_lock(name, AMPLE_TIME, |_| work()),
        try_with_named_lock(name, |_| work()),
        with_named_lock_transaction(name, AMPLE_TIME, |_| work()),
        keep_alive_while(NEVER, |_| work()),
    );
    check!(table, "lock/blocking/guard.rs", lock.acquire(connect()).unwrap(), transaction(|_| work()));

    let locks = NamedLockPool::new(pool_of_one());
    check!(
        table,
        "pool/blocking/mod.rs",
        locks,
        with_named_lock(name, AMPLE_TIME, |_| work()),
        try_with_named_lock(name, |_| work()),
        with_named_lock_transaction(name, AMPLE_TIME, |_| work()),
        run(lock, |_| work()),
        try_run(lock, |_| work()),
        run_transaction(lock, |_| work()),
        section(lock, |_| work()),
    );
    check!(table, "pool/blocking/guard.rs", locks.acquire(lock).unwrap(), transaction(|_| work()));

    for job in jobs() {
        check!(
            table,
            "job/blocking.rs",
            job,
            run(conn, |_| work()),
            run_with(conn, |_, _| work()),
            run_transaction(conn, |_| work()),
            run_transaction_with(conn, |_, _| work()),
            run_within(conn, |conn| conn, |_| work()),
            run_kept_alive(conn, |_, _| work()),
        );
    }

    let election = LeaderElection::new(name, || ConnectionResult::Ok(connect())).unwrap();
    check!(table, "leadership/blocking.rs", election, lead(AMPLE_TIME, |_| work()));

    let quorum = quorum();
    let work = || work().or(Ok::<_, QuorumError>(()));
    check!(table, "quorum/mod.rs", quorum, run(&unheld_lock(), |_| work()), try_run(&unheld_lock(), |_| work()));
    let mut guard = quorum.acquire(&unheld_lock()).unwrap();
    check!(table, "quorum/guard.rs", guard, with_conn(|_| work()), with_home(|_, _| work()));
}

#[tokio::main(flavor = "current_thread")]
async fn check_async(table: &Table, url: &str) {
    let (name, work) = (&unique_name("outer"), || table.time_out());
    let (lock, conn) = (&nonblocking::NamedLock::new(name).unwrap(), &mut connect_to(url).await);
    check!(
        table,
        "lock/nonblocking/mod.rs",
        lock,
        run(conn, async |_| work()).await,
        run_within(conn, |conn| conn, async |_| work()).await,
        run_within_local(conn, |conn| conn, async |_| work()).await,
        try_run(conn, async |_| work()).await,
        run_transaction(conn, async |_| work()).await,
        section(conn, async |_| work()).await,
    );
    check!(
        table,
        "lock/nonblocking/ext.rs",
        conn,
        with_named_lock(name, AMPLE_TIME, async |_| work()).await,
        try_with_named_lock(name, async |_| work()).await,
        with_named_lock_transaction(name, AMPLE_TIME, async |_| work()).await,
        keep_alive_while(NEVER, async |_| work()).await,
    );
    let mut guard = lock.acquire(connect_to(url).await).await.unwrap();
    check!(table, "lock/nonblocking/guard.rs", guard, transaction(async |_| work()).await);
    guard.release().await.unwrap();

    let locks = nonblocking::pool::NamedLockPool::new(bb8_of(1).await);
    check!(
        table,
        "pool/nonblocking/mod.rs",
        locks,
        with_named_lock(name, AMPLE_TIME, async |_| work()).await,
        try_with_named_lock(name, async |_| work()).await,
        with_named_lock_transaction(name, AMPLE_TIME, async |_| work()).await,
        run(lock, async |_| work()).await,
        try_run(lock, async |_| work()).await,
        run_transaction(lock, async |_| work()).await,
        section(lock, async |_| work()).await,
    );
    let mut guard = locks.acquire(lock).await.unwrap();
    check!(table, "pool/nonblocking/guard.rs", guard, transaction(async |_| work()).await);
    guard.release().await.unwrap();

    for job in jobs().map(nonblocking::job::SingletonJob::from) {
        check!(
            table,
            "job/nonblocking.rs",
            job,
            run(conn, async |_| work()).await,
            run_with(conn, async |_, _| work()).await,
            run_transaction(conn, async |_| work()).await,
            run_transaction_with(conn, async |_, _| work()).await,
            run_within(conn, |conn| conn, async |_| work()).await,
            run_kept_alive(conn, async |_, _| work()).await,
        );
    }

    let connect = || async { ConnectionResult::Ok(testkit::nonblocking::connect().await) };
    let election = nonblocking::leadership::LeaderElection::new(name, connect).unwrap();
    check!(table, "leadership/nonblocking.rs", election, lead(AMPLE_TIME, async |_| work()).await);
}

/// Returns a job without a ledger, and one with a ledger. Both are due at every call.
fn jobs() -> [SingletonJob; 2] {
    let job = SingletonJob::new(unique_name("outer")).unwrap();
    [job.clone(), job.at_most_every(Duration::from_micros(1))]
}

/// Finds the library's public methods that take a closure. The methods of a public trait have no `pub` of their own.
fn methods_with_a_closure(path: &Path, found: &mut BTreeSet<String>) {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
        return entries.filter(|path| !path.ends_with("bin")).for_each(|path| methods_with_a_closure(&path, found));
    }
    let text = fs::read_to_string(path).unwrap();
    let traits = text.split("\npub trait ").skip(1).filter_map(|rest| rest.split("\n}").next());
    let in_traits = traits.flat_map(|body| body.split("\n    fn ").skip(1));
    let public = [" pub fn ", "\npub fn ", "pub async fn "].into_iter().flat_map(|start| text.split(start).skip(1));
    for signature in public.chain(in_traits).filter_map(|rest| rest.split(['{', ';']).next()) {
        if ["Fn(", "FnMut(", "FnOnce("].iter().any(|bound| signature.contains(bound)) {
            let method = signature.split(['<', '(']).next().unwrap();
            found.insert(format!("{} {method}", path.strip_prefix("src").unwrap().display()));
        }
    }
}

#[test]
fn a_nested_timeout_is_no_longer_transient_after_any_public_method_that_takes_a_closure() {
    let (table, database) = (Table::default(), database());
    let ledger = include_str!("../../migrations/00000000000002-namedlock_create_named_lock_ledger/up.sql");
    database.connect().batch_execute(ledger).unwrap();
    check_blocking(&table, &database.url);
    check_async(&table, &database.tcp_url());
    assert_eq!(*table.still_transient.lock().unwrap(), [""; 0], "call the closure through `src/nesting.rs`");

    let mut methods = BTreeSet::new();
    methods_with_a_closure(Path::new("src"), &mut methods);
    methods.retain(|method| !WITHOUT_WORK.contains(&method.as_str()));
    assert_eq!(*table.tested.lock().unwrap(), methods, "add each new method to this test");
}
