//! `KILL QUERY` at the statements of an async section, several times in a row: the outcome is right, and the session lives.

use std::time::Duration;

use diesel_async::SimpleAsyncConnection;
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLock, NamedLockExt},
};
use testkit::{
    backend::AsyncDbConnection,
    nonblocking::{begin, connect, id, number, polling::connect_to, until},
    striking::Striking,
    world::{SOON, assert_free, fresh, holder, is_alive, server},
};

type Outcome<T> = Result<T, NamedLockError>;

const TIMES: [u32; 3] = [1, 4, 9];

struct Struck {
    proxy: Striking,
    times: u32,
    name: String,
    session: u64,
    wait_timeout: i64,
}

impl Struck {
    async fn new(times: u32) -> (Self, AsyncDbConnection) {
        let proxy = Striking::to(server().tcp_url());
        let mut conn = connect_to(proxy.url()).await;
        let (session, wait_timeout) = (id(&mut conn).await, wait_timeout(&mut conn).await);
        (Self { proxy, times, name: fresh("struck"), session, wait_timeout }, conn)
    }

    /// From now on. May end a section's work.
    fn strike(&self, sql: &str) -> Outcome<()> {
        self.proxy.strike(self.times, sql);
        Ok(())
    }

    fn lock(&self) -> NamedLock {
        NamedLock::new(&*self.name).unwrap().timeout(SOON)
    }

    fn both(&self) -> NamedLock {
        NamedLock::all_of([&*self.name, &*fresh("too")]).unwrap()
    }

    fn limited(&self) -> NamedLock {
        self.lock().reentrant().idle_limit(SOON * 2)
    }

    /// It was struck, nothing is held, and the session is as it was.
    async fn assert_unharmed(&self, place: &str, conn: &mut AsyncDbConnection) {
        assert_eq!(self.proxy.struck(), self.times, "{place}");
        assert_free(&self.name);
        let now = (id(conn).await, wait_timeout(conn).await);
        assert_eq!(now, (self.session, self.wait_timeout), "{place}, struck {} times", self.times);
    }
}

async fn wait_timeout(conn: &mut AsyncDbConnection) -> i64 {
    number(conn, "SELECT CAST(@@wait_timeout AS SIGNED) AS number").await
}

#[tokio::test]
async fn a_section_is_ok_however_often_its_release_is_struck() {
    for times in TIMES {
        let (struck, mut conn) = Struck::new(times).await;
        for lock in [struck.lock(), struck.both()] {
            let outcome: Outcome<_> = lock.run(&mut conn, async |_| struck.strike("")).await;
            assert!(outcome.is_ok(), "{lock:?}, struck {times} times: {outcome:?}");
            struck.assert_unharmed("the release", &mut conn).await;
        }
    }
}

#[tokio::test]
async fn a_section_with_an_idle_limit_is_ok_however_often_its_timeouts_are_struck() {
    for times in TIMES {
        let (struck, mut conn) = Struck::new(times).await;
        for (place, before, within) in [
            ("asking for them", "@@wait_timeout, ", ""),
            ("shortening them", "SET SESSION wait_timeout", ""),
            ("restoring them", "", "SET SESSION wait_timeout"),
        ] {
            if !before.is_empty() {
                struck.strike(before).unwrap();
            }
            let work = async |_: &mut AsyncDbConnection| {
                if !within.is_empty() {
                    struck.strike(within).unwrap();
                }
                Ok(())
            };
            let outcome: Outcome<_> = struck.limited().run(&mut conn, work).await;
            assert!(outcome.is_ok(), "{place}, struck {times} times: {outcome:?}");
            struck.assert_unharmed(place, &mut conn).await;
        }
    }
}

#[tokio::test]
async fn a_re_entrant_section_is_ok_however_often_its_questions_are_struck() {
    for times in TIMES {
        let (struck, mut conn) = Struck::new(times).await;
        let outcome: Outcome<_> = struck
            .lock()
            .run(&mut conn, async |conn| {
                struck.strike("").unwrap();
                struck.lock().reentrant().run(conn, async |_| Outcome::Ok(())).await?;
                assert_eq!(struck.proxy.struck(), times, "the question at its start");
                struck.lock().reentrant().run(conn, async |_| struck.strike("")).await
            })
            .await;
        assert!(outcome.is_ok(), "struck {times} times: {outcome:?}");
        struck.assert_unharmed("the check at its end", &mut conn).await;
    }
}

#[tokio::test]
async fn pings_that_are_struck_are_no_loss() {
    for times in TIMES {
        let (struck, mut conn) = Struck::new(times).await;
        let outcome: Outcome<_> = struck
            .lock()
            .run(&mut conn, async |conn| {
                struck.strike("").unwrap();
                let is_lost = conn.keep_alive_while(Duration::from_millis(1), async |watch| {
                    until("the strikes", || struck.proxy.struck() == times).await;
                    watch.is_lost()
                });
                assert!(!is_lost.await, "struck {times} times");
                Ok(())
            })
            .await;
        assert!(outcome.is_ok(), "struck {times} times: {outcome:?}");
        struck.assert_unharmed("a ping", &mut conn).await;

        for lock in [struck.lock(), struck.both()] {
            let guard = lock.acquire(conn).await.unwrap();
            struck.strike("").unwrap();
            let watched = guard.keep_alive(Duration::from_millis(1)).await.unwrap();
            until("the strikes", || struck.proxy.struck() == times).await;
            assert!(!watched.is_lost(), "struck {times} times");
            conn = watched.into_guard().await.release().await.unwrap();
            struck.assert_unharmed("a ping of a guard", &mut conn).await;
        }
    }
}

#[tokio::test]
async fn a_roll_back_is_sent_again_however_often_it_is_struck() {
    for times in TIMES {
        let (struck, mut conn) = Struck::new(times).await;
        let failed = struck.lock().run_transaction(&mut conn, async |_| {
            struck.strike("ROLLBACK").unwrap();
            Err::<(), NamedLockError>(diesel::result::Error::NotFound.into())
        });
        let error = failed.await.unwrap_err();
        assert!(matches!(error, NamedLockError::Database(diesel::result::Error::NotFound)), "{times}: {error:?}");
        struck.assert_unharmed("the roll-back of a transaction", &mut conn).await;

        let left_open: Outcome<_> = struck
            .lock()
            .run(&mut conn, async |conn| {
                begin(conn).await?;
                struck.strike("")
            })
            .await;
        let depth = match left_open {
            Err(NamedLockError::TransactionLeftOpen { depth, .. }) => depth,
            other => panic!("struck {times} times: {other:?}"),
        };
        assert_eq!(depth, Some(1));
        struck.assert_unharmed("the roll-back of what was left open", &mut conn).await;
    }
}

/// diesel-async sends no `ROLLBACK` after it. In the pool, the next `BEGIN` would commit what the closure has written.
#[tokio::test]
async fn a_transaction_whose_commit_is_struck_is_rolled_back() {
    for times in TIMES {
        let ((struck, mut conn), table) = (Struck::new(times).await, fresh("commit"));
        conn.batch_execute(&format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB")).await.unwrap();
        let written: Outcome<()> = struck
            .lock()
            .run_transaction(&mut conn, async |conn| {
                conn.batch_execute(&format!("INSERT INTO {table} VALUES (1)")).await?;
                struck.strike("")
            })
            .await;
        assert!(matches!(written, Err(NamedLockError::Database(_))), "{times}: {written:?}");
        struck.assert_unharmed("the commit of a transaction", &mut conn).await;
        begin(&mut conn).await.unwrap();
        assert_eq!(number(&mut conn, &format!("SELECT COUNT(*) AS number FROM {table}")).await, 0);
    }
}

#[tokio::test]
async fn sections_are_right_in_a_session_that_selects_no_rows_by_default() {
    let (name, mut conn) = (fresh("no_rows"), connect().await);
    let own = id(&mut conn).await;
    conn.batch_execute("SET SESSION sql_select_limit = 0").await.unwrap();
    for lock in [NamedLock::new(&*name).unwrap(), NamedLock::new(&*name).unwrap().idle_limit(SOON).reentrant()] {
        let outcome: Outcome<_> = lock.run(&mut conn, async |conn| conn.still_holds(&*name).await).await;
        assert!(matches!(outcome, Ok(true)), "{lock:?}: {outcome:?}");
    }
    assert_eq!(holder(&name), None);
    assert!(is_alive(own));
}
