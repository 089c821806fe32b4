//! Tests `run_within_local`, whose closure is not `Send`.

use std::{assert_matches, cell::Cell, pin::Pin, rc::Rc};

use diesel::{QueryResult, result::Error::NotFound};
use diesel_async::SimpleAsyncConnection;
use diesel_named_lock::{NamedLockError, nonblocking::NamedLock};
use testkit::{
    backend::AsyncDbConnection,
    common::{assert_free, hold_elsewhere, holder, is_in_state, kill, panic_on_purpose, unique_name},
    nonblocking::*,
};
use tokio::task::yield_now;

/// A trait as `#[async_trait(?Send)]` expands it.
trait Store {
    fn conn(&mut self) -> &mut AsyncDbConnection;

    fn execute<'a>(&'a mut self, sql: &'a str) -> Pin<Box<dyn Future<Output = QueryResult<()>> + 'a>>;
}

/// The `Rc` keeps this struct from being `Send`.
struct Shop {
    conn: AsyncDbConnection,
    statements: Rc<Cell<u32>>,
}

impl Store for Shop {
    fn conn(&mut self) -> &mut AsyncDbConnection {
        &mut self.conn
    }

    fn execute<'a>(&'a mut self, sql: &'a str) -> Pin<Box<dyn Future<Output = QueryResult<()>> + 'a>> {
        self.statements.update(|count| count + 1);
        Box::pin(self.conn.batch_execute(sql))
    }
}

/// An error that is not `Send`.
#[derive(Debug)]
struct LocalError(Rc<NamedLockError>);

impl From<NamedLockError> for LocalError {
    fn from(error: NamedLockError) -> Self {
        Self(Rc::new(error))
    }
}

fn lock() -> (NamedLock, String) {
    let name = unique_name("local");
    (NamedLock::new(&name).unwrap(), name)
}

async fn shop() -> Shop {
    Shop { conn: connect().await, statements: Rc::default() }
}

#[tokio::test]
async fn a_plain_connection_holds_the_lock_while_a_closure_runs_that_is_not_send() {
    let ((lock, name), mut conn) = (lock(), connect().await);
    let name = Rc::new(name);
    let work = async |_: &mut AsyncDbConnection| {
        yield_now().await;
        Ok::<_, LocalError>(Rc::new(holder(&name)))
    };
    let seen = lock.run_within_local(&mut conn, |conn| conn, work).await.unwrap();
    assert_eq!(*seen, Some(id(&mut conn).await));
    assert_free(&name);
}

#[tokio::test]
async fn a_trait_object_that_is_not_send_holds_the_lock_on_its_connection() {
    let ((lock, name), mut shop) = (lock(), shop().await);
    let store: &mut dyn Store = &mut shop;
    let section = lock.run_within_local(store, Store::conn, async |store| {
        store.execute("DO 0").await?;
        QueryResult::Ok(holder(&name))
    });
    assert_eq!(section.await, Ok(Some(id(&mut shop.conn).await)));
    assert_eq!(shop.statements.get(), 1);
    assert_free(&name);
}

#[tokio::test]
async fn a_busy_lock_reports_its_holder_and_the_closure_does_not_run() {
    let ((lock, name), mut shop) = (lock(), shop().await);
    let elsewhere = hold_elsewhere(&name);
    let section = lock.no_wait().run_within_local(&mut shop, Shop::conn, async |_| -> Result<(), LocalError> {
        unreachable!("the lock is busy")
    });
    let LocalError(error) = section.await.unwrap_err();
    assert!(error.to_string().contains(&format!("held by connection {}", elsewhere.id)), "{error}");
}

#[tokio::test]
async fn an_error_or_a_panic_rolls_back_and_frees_the_lock_and_the_session_lives_on() {
    let ((lock, name), mut shop) = (lock(), shop().await);
    let (table, session) = (table(&mut shop.conn).await, id(&mut shop.conn).await);
    for should_panic in [false, true] {
        let section = lock.run_within_local(&mut shop, Shop::conn, async |shop| -> QueryResult<()> {
            begin(&mut shop.conn).await?;
            shop.execute(&format!("INSERT INTO {table} VALUES (1)")).await?;
            if should_panic { panic_on_purpose() } else { Err(NotFound) }
        });
        let mut returned = None;
        assert_eq!(panics(async { returned = Some(section.await) }).await, should_panic);
        assert_eq!(returned, (!should_panic).then_some(Err(NotFound)));
        assert_free(&name);
        assert_eq!(id(&mut shop.conn).await, session);
        assert_eq!(number(&mut shop.conn, &format!("SELECT COUNT(*) AS number FROM {table}")).await, 0);
    }
    assert_eq!(shop.statements.get(), 2);
}

#[tokio::test]
async fn a_killed_session_makes_the_section_lost_and_the_lock_is_free() {
    let ((lock, name), mut shop) = (lock(), shop().await);
    let section = lock.run_within_local(&mut shop, Shop::conn, async |shop| {
        kill(id(&mut shop.conn).await);
        Ok(())
    });
    assert_matches!(section.await, Err(NamedLockError::Lost { .. }));
    until("the lock to be free", || holder(&name).is_none()).await;
}

#[tokio::test]
async fn a_section_dropped_during_a_statement_frees_its_lock_although_the_connection_is_kept() {
    let ((lock, name), mut shop, gate) = (lock(), shop().await, unique_name("gate"));
    let (session, elsewhere) = (id(&mut shop.conn).await, hold_elsewhere(&gate));
    let wait = format!("DO GET_LOCK('{gate}', 60)");
    let section = lock.run_within_local(&mut shop, Shop::conn, async |shop| shop.execute(&wait).await);
    drop_when(section, "the statement runs", || holder(&name).is_some() && is_in_state(session, "User lock")).await;
    drop(elsewhere);
    until("the lock to be free", || holder(&name).is_none()).await;
    shop.execute("DO 0").await.expect_err("the connection is closed");
}

#[tokio::test]
async fn eight_sections_can_be_nested_and_their_future_is_as_large_as_that_of_one() {
    async fn level0(_: &mut Shop, names: &[String]) -> QueryResult<Vec<Option<u64>>> {
        Ok(names.iter().map(|name| holder(name)).collect())
    }
    macro_rules! level {
        ($outer:ident, $inner:ident, $index:literal) => {
            async fn $outer(shop: &mut Shop, names: &[String]) -> QueryResult<Vec<Option<u64>>> {
                let lock = NamedLock::new(&names[$index])?;
                lock.run_within_local(shop, Shop::conn, async |shop| $inner(shop, names).await).await
            }
        };
    }
    level!(level1, level0, 0);
    level!(level2, level1, 1);
    level!(level3, level2, 2);
    level!(level4, level3, 3);
    level!(level5, level4, 4);
    level!(level6, level5, 5);
    level!(level7, level6, 6);
    level!(level8, level7, 7);
    let (names, mut shop) = ([(); 8].map(|()| unique_name("nested")), shop().await);
    let size_of_one = size_of_val(&level1(&mut shop, &names));
    assert_eq!(size_of_val(&level8(&mut shop, &names)), size_of_one);
    assert_eq!(level8(&mut shop, &names).await.unwrap(), [Some(id(&mut shop.conn).await); 8]);
    names.iter().for_each(|name| assert_free(name));
}

#[tokio::test]
async fn a_nested_section_for_the_same_lock_is_refused_unless_it_is_reentrant() {
    let ((lock, name), mut shop) = (lock(), shop().await);
    let section = lock.run_within_local(&mut shop, Shop::conn, async |shop| {
        let refused = lock.run_within_local(shop, Shop::conn, async |_| Ok(())).await;
        assert_matches!(refused, Err(NamedLockError::AlreadyHeld { .. }));
        lock.clone().reentrant().run_within_local(shop, Shop::conn, async |shop| shop.execute("DO 0").await).await?;
        QueryResult::Ok(holder(&name))
    });
    assert_eq!(section.await, Ok(Some(id(&mut shop.conn).await)));
    assert_free(&name);
}

#[tokio::test]
async fn the_timeout_of_a_nested_section_is_not_transient_once_it_has_left_the_closure() {
    let ((outer, _), (inner, name), mut shop) = (lock(), lock(), shop().await);
    let _elsewhere = hold_elsewhere(&name);
    let section = outer.run_within_local(&mut shop, Shop::conn, async |shop| {
        let result = inner.no_wait().run(&mut shop.conn, async |_| Ok::<_, NamedLockError>(())).await;
        result.inspect_err(|error| assert!(error.is_transient(), "{error}"))
    });
    let error = section.await.unwrap_err();
    assert!(!error.is_transient() && error.work_ran(), "{error}");
}
