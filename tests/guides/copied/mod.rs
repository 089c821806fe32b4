//! Exact copies of the code examples ("recipes") in the guides, so that the tests can call them.

pub mod async_helper;
pub mod async_leader {
    use std::sync::Mutex;

    /// The task of each call of `run_due_jobs`.
    pub static CALLERS: Mutex<Vec<tokio::task::Id>> = Mutex::new(Vec::new());

    async fn run_due_jobs() {
        CALLERS.lock().unwrap().push(tokio::task::id());
    }

    include!("async_leader.rs");
}
pub mod billing {
    fn charge(conn: &mut MysqlConnection, wallet: u32) -> QueryResult<usize> {
        diesel::sql_query(format!("UPDATE wallets SET balance = balance - 1 WHERE id = {wallet}")).execute(conn)
    }

    include!("billing.rs");
}
pub mod bounded_run;
/// The recipe in a build that has withdrawn the failed migration.
pub mod clear_mark {
    use std::time::Duration;

    use diesel_migrations::{EmbeddedMigrations, embed_migrations};
    use diesel_named_lock::migration::{MigrationError::Unfinished, MigrationExt, Step};

    const MIGRATIONS: EmbeddedMigrations = embed_migrations!("tests/guides/hotel");

    include!("clear_mark.rs");
}
/// The recipe in a build whose source the crate can't read, such as migrations in Rust or a combined source.
pub mod clear_mark_in_any_source {
    use std::{cell::RefCell, error::Error, time::Duration};

    use diesel::{
        migration::{self, Migration, MigrationSource},
        mysql::{Mysql, MysqlConnection},
    };
    use diesel_named_lock::migration::{MigrationError::Unfinished, MigrationExt, Step};

    thread_local! {
        static SOURCE: RefCell<Option<Box<dyn MigrationSource<Mysql>>>> = RefCell::default();
    }

    struct ThreadsSource;
    const MIGRATIONS: ThreadsSource = ThreadsSource;

    impl MigrationSource<Mysql> for ThreadsSource {
        fn migrations(&self) -> migration::Result<Vec<Box<dyn Migration<Mysql>>>> {
            SOURCE.with_borrow(|source| source.as_ref().unwrap().migrations())
        }
    }

    /// Runs the recipe with `source` as its `MIGRATIONS`.
    pub fn start(
        conn: &mut MysqlConnection,
        source: impl MigrationSource<Mysql> + 'static,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        SOURCE.set(Some(Box::new(source)));
        migrate(conn)
    }

    include!("clear_mark.rs");
}
pub mod committed;
pub mod deadpool_pool;
pub mod email;
pub mod error_type;
pub mod front_page {
    fn archive_old_carts(conn: &mut MysqlConnection) -> QueryResult<usize> {
        diesel::sql_query("DELETE FROM carts").execute(conn)
    }

    include!("front_page.rs");
}
pub mod handler {
    use diesel_async::RunQueryDsl;

    async fn sell_if_in_stock(conn: &mut AsyncMysqlConnection) -> Result<StatusCode, NamedLockError> {
        let sold = diesel::sql_query("UPDATE stock SET amount = amount - 1 WHERE amount > 0").execute(conn).await?;
        Ok(if sold > 0 { StatusCode::OK } else { StatusCode::CONFLICT })
    }

    include!("handler.rs");
}
pub mod interest;
pub mod leader {
    use std::time::Duration;

    use diesel::prelude::*;
    use diesel_named_lock::{
        NamedLock,
        fence::{self, FenceError},
        leadership::LeaderElection,
    };

    /// Shorter than in the guide, so that the test does not have to wait for a minute.
    const MINUTE: Duration = Duration::from_secs(10);

    fn start_due_jobs(conn: &mut MysqlConnection) -> QueryResult<usize> {
        diesel::sql_query("UPDATE jobs SET started = 1 WHERE due < NOW()").execute(conn)
    }

    include!("leader.rs");
}
pub mod local_sale {
    use std::pin::Pin;

    use diesel_async::{RunQueryDsl, SimpleAsyncConnection};

    diesel::table! { stock (amount) { amount -> Integer } }

    /// Has the return type of a method with `#[async_trait(?Send)]`. The test decides through the table `sales` whether
    /// the second write succeeds, fails or waits.
    fn sell_if_in_stock(shop: &mut Shop) -> Pin<Box<dyn Future<Output = QueryResult<bool>> + '_>> {
        Box::pin(async {
            let amount: i32 = stock::table.first::<(i32,)>(&mut shop.conn).await?.0;
            if amount > 0 {
                shop.conn.batch_execute(&format!("UPDATE stock SET amount = {}", amount - 1)).await?;
                shop.conn.batch_execute(&format!("INSERT INTO sales VALUES ({amount})")).await?;
            }
            Ok(amount > 0)
        })
    }

    include!("local_sale.rs");
}
pub mod name_from_read {
    fn pay_from_balance(conn: &mut MysqlConnection, order: i32) -> QueryResult<()> {
        diesel::sql_query(format!("UPDATE orders SET paid = TRUE WHERE id = {order}")).execute(conn).map(drop)
    }

    include!("name_from_read.rs");
}
pub mod nightly;
pub mod no_statement_cache;
pub mod paced_keys {
    /// Stores the key. A row in the table `faults` makes this call fail afterwards, or kill its session.
    fn send(conn: &mut MysqlConnection, key: &str) -> QueryResult<()> {
        use diesel::connection::SimpleConnection;
        use testkit::common::{id, kill, number};

        conn.batch_execute(&format!("INSERT INTO sent (mail) VALUES ('{key}')"))?;
        match number(conn, "SELECT MAX(kills) AS number FROM faults") {
            None => return Ok(()),
            Some(0) => {}
            Some(_) => kill(id(conn)),
        }
        Err(diesel::result::Error::NotFound)
    }

    include!("paced_keys.rs");
}
pub mod payment;
pub mod rebuild {
    use std::time::Duration;

    use diesel::MysqlConnection;
    use diesel_named_lock::{NamedLock, NamedLockExt};
    use testkit::common::outlast_idle_session;

    /// Shorter than in the guide, so that the test does not have to wait for minutes.
    const LIMIT: Duration = Duration::from_secs(15);

    fn render(page: u32) -> String {
        page.to_string()
    }

    /// Takes longer than the idle limit.
    fn publish(_pages: &[String]) {
        outlast_idle_session(LIMIT.as_secs() + 1);
    }

    include!("rebuild.rs");
}
pub mod retry;
pub mod service {
    use ::std::{cell::RefCell, time::Duration};

    use diesel::{
        prelude::*,
        r2d2::{ConnectionManager, Pool},
    };
    use diesel_migrations::{EmbeddedMigrations, embed_migrations};
    use diesel_named_lock::{
        job::{JobOutcome, SingletonJob},
        migration::{self, MigrationExt},
        pool::NamedLockPool,
    };

    type Error = Box<dyn ::std::error::Error + Send + Sync>;

    const MIGRATIONS: EmbeddedMigrations = embed_migrations!("tests/guides/corrected");
    const MINUTE: Duration = Duration::from_mins(1);
    const HOUR: Duration = Duration::from_hours(1);

    thread_local! {
        static URL: RefCell<String> = const { RefCell::new(String::new()) };
    }

    /// Shadows the standard library, so that the recipe reads its URL from [`URL`] instead of the environment.
    mod std {
        pub mod env {
            pub fn var(_: &str) -> Result<String, super::super::Error> {
                Ok(super::super::URL.take())
            }
        }
    }

    mod thread {
        /// Ends the recipe's loop after its first call of the job.
        pub fn sleep(_: super::Duration) {
            testkit::common::panic_on_purpose()
        }
    }

    fn clean_up(conn: &mut MysqlConnection) -> QueryResult<usize> {
        diesel::sql_query("INSERT INTO clean_ups VALUES (1)").execute(conn)
    }

    /// Runs the recipe's `main` until it has called its job once, or has returned an error.
    pub fn start(url: String) -> Result<(), Error> {
        URL.set(url);
        ::std::panic::catch_unwind(main).unwrap_or(Ok(()))
    }

    include!("service.rs");
}
pub mod startup {
    fn clean_up(conn: &mut MysqlConnection) -> QueryResult<()> {
        diesel::sql_query("INSERT INTO clean_ups VALUES (1)").execute(conn).map(drop)
    }

    include!("startup.rs");
}
pub mod statement_cache;
pub mod test_transaction;
pub mod web_service;
/// The README's handler with a plain transaction in place of its section, as a control.
pub mod web_service_without_lock {
    /// Shadows the crate, so that the control runs the recipe's own text.
    mod diesel_named_lock {
        pub use ::diesel_named_lock::NamedLockError;

        pub mod pool {
            pub use diesel::r2d2::Pool as NamedLockPool;
        }
    }

    trait WithoutLock<F, R> {
        fn with_named_lock_transaction(&self, name: String, timeout: Duration, work: F) -> R;
    }

    impl<T, F> WithoutLock<F, Result<T, NamedLockError>> for Locks
    where
        F: FnOnce(&mut MysqlConnection) -> Result<T, NamedLockError>,
    {
        fn with_named_lock_transaction(&self, _: String, _: Duration, work: F) -> Result<T, NamedLockError> {
            self.get().unwrap().transaction(|conn| work(conn))
        }
    }

    include!("web_service.rs");
}

#[test]
fn each_copied_recipe_appears_verbatim_in_its_guide() {
    let read = |path: &str| std::fs::read_to_string(path).unwrap();
    for (recipe, page) in [
        ("async_helper", "docs/async.md"),
        ("async_leader", "src/leadership/nonblocking.rs"),
        ("billing", "docs/jobs.md"),
        ("bounded_run", "docs/jobs.md"),
        ("clear_mark", "docs/migrations.md"),
        ("committed", "docs/transactions.md"),
        ("deadpool_pool", "docs/async.md"),
        ("email", "docs/names.md"),
        ("error_type", "docs/errors.md"),
        ("front_page", "src/lib.rs"),
        ("handler", "docs/async.md"),
        ("interest", "docs/jobs.md"),
        ("leader", "docs/leader-election.md"),
        ("local_sale", "docs/async.md"),
        ("name_from_read", "docs/transactions.md"),
        ("nightly", "docs/jobs.md"),
        ("no_statement_cache", "docs/transactions.md"),
        ("no_wait", "src/lock/mod.rs"),
        ("paced_keys", "CHANGELOG.md"),
        ("payment", "docs/async.md"),
        ("rebuild", "docs/guards.md"),
        ("retry", "docs/timeouts.md"),
        ("service", "docs/migrations.md"),
        ("startup", "README.md"),
        ("statement_cache", "docs/transactions.md"),
        ("test_transaction", "docs/testing.md"),
        ("web_service", "README.md"),
    ] {
        let mut text = read(page);
        if page.ends_with(".rs") {
            text = text.replace("//! ", "").replace("//!", "").replace("    /// ", "");
            // In the documentation of a top-level item, the comment markers are not indented.
            text = text.replace("\n/// ", "\n").replace("\n///", "\n");
        } else if page == "CHANGELOG.md" {
            // The code belongs to an item of a list.
            text = text.replace("\n  ", "\n");
        }
        assert!(text.contains(&read(&format!("tests/guides/copied/{recipe}.rs"))), "{recipe} is not in {page}");
    }
}
