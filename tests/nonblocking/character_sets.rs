//! Tests that the blocking and async drivers send the same bytes for lock names, job keys and error texts, whatever the
//! session's character sets are.

use diesel_async::SimpleAsyncConnection;
use diesel_named_lock::{
    NamedLockExt as _, fence,
    job::SingletonJob,
    migration::{MIGRATIONS, MigrationExt},
    nonblocking::{self, NamedLock},
};
use testkit::{
    common::{AMPLE_TIME, holder, unique_name},
    database::database,
    nonblocking::connect,
};

#[tokio::test]
async fn an_async_session_with_any_character_set_shares_locks_tokens_and_jobs_with_a_blocking_session() {
    const TEXT: &str = "zäh ソ能表";
    let database = database();
    let mut blocking = database.connect();
    blocking.run_pending_migrations_locked(MIGRATIONS, AMPLE_TIME).unwrap();
    for charset in [
        "NAMES utf8mb4",
        "NAMES latin1",
        "NAMES ascii",
        "NAMES gbk",
        "NAMES sjis",
        "NAMES binary",
        "CHARACTER SET latin1",
        "character_set_connection = latin1",
        "character_set_connection = ucs2",
    ] {
        let (name, mut conn) = (unique_name(TEXT), connect().await);
        conn.batch_execute(&format!("USE {}; SET {charset}", database.name)).await.unwrap();

        let first = blocking.with_named_lock(&name, AMPLE_TIME, |conn| fence::next_token(conn, &name)).unwrap();
        let mut guard = NamedLock::new(&name).unwrap().acquire(conn).await.unwrap();
        assert_eq!(holder(&name), Some(guard.connection_id().get()), "{charset}");
        let token = nonblocking::fence::next_token(&mut *guard, &name).await.unwrap();
        assert!(token > first, "{charset}");
        guard.transaction(async |conn| nonblocking::fence::check(conn, name.clone(), token).await).await.unwrap();
        let mut conn = guard.release().await.unwrap();

        let job = SingletonJob::new(&name).unwrap().once_for(TEXT).lock_per_key();
        let failing = nonblocking::job::SingletonJob::from(job.clone());
        failing.run(&mut conn, async |_| Err::<(), _>(anyhow::anyhow!(TEXT))).await.unwrap_err();
        for job in [job, SingletonJob::new(&name).unwrap()] {
            let state = job.status(&mut blocking).unwrap().expect(charset).state;
            assert!(format!("{state:?}").contains(TEXT), "{charset}: {state:?}");
        }
    }
}
