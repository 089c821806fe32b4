//! Runs a job whose closure is a list of steps, on each kind of connection, so that one test covers all of them.

use std::{
    cell::Cell,
    panic::{AssertUnwindSafe, catch_unwind},
};

use diesel::{
    connection::{InstrumentationEvent, SimpleConnection},
    prelude::*,
    result::Error,
    sql_query,
};
use diesel_named_lock::job::{JobError, JobOutcome, JobStatus, SingletonJob};
use testkit::{backend::DbConnection, common::*};
use url::Url;

use crate::database::{UP, UPGRADE};

/// A new database on any server, with the ledger, the InnoDB tables `invoices` and `carts`, the MyISAM table `notes`,
/// and three procedures.
pub struct Shop {
    url: String,
    owners_url: String,
    name: String,
}

impl Shop {
    pub fn at(tcp_url: &str) -> Self {
        let (name, mut conn) = (unique_name("shop"), DbConnection::establish(tcp_url).unwrap());
        for sql in [
            &format!("CREATE DATABASE {name}; USE {name}"),
            UP,
            UPGRADE,
            "CREATE TABLE invoices (id SERIAL PRIMARY KEY, job VARCHAR(64)) ENGINE = InnoDB",
            "CREATE TABLE carts (id INT PRIMARY KEY, n INT, INDEX (n)) ENGINE = InnoDB",
            "CREATE TABLE notes (job VARCHAR(64)) ENGINE = MyISAM",
            "CREATE PROCEDURE commits() BEGIN START TRANSACTION; DELETE FROM carts; COMMIT; END",
            "CREATE PROCEDURE rolls_back() BEGIN DECLARE EXIT HANDLER FOR SQLEXCEPTION ROLLBACK; \
             INSERT INTO carts VALUES (1, 1), (1, 1); END",
            "CREATE PROCEDURE stages() BEGIN CREATE TEMPORARY TABLE staged (id INT); INSERT INTO staged VALUES (1); \
             CREATE INDEX staged_id ON staged (id); DROP TEMPORARY TABLE staged; END",
        ] {
            conn.batch_execute(sql).unwrap();
        }
        Self { url: String::new(), owners_url: tcp_url.to_owned(), name }.through(tcp_url)
    }

    /// Makes later connections go to `url`, which may lead to a proxy.
    pub fn through(mut self, url: &str) -> Self {
        self.url = self.url_through(url);
        self
    }

    /// Returns the URL of this database on the server or proxy at `url`.
    pub fn url_through(&self, url: &str) -> String {
        let mut url = Url::parse(url).unwrap();
        url.set_path(&self.name);
        url.into()
    }

    pub fn connect(&self) -> DbConnection {
        DbConnection::establish(&self.url).unwrap()
    }

    /// Makes later connections use a new account that sees only the InnoDB tables.
    pub fn with_limited_account(mut self) -> Self {
        let (account, mut conn) = (unique_name("user"), self.connect());
        for host in ["localhost", "%"] {
            let user = format!("{account}@'{host}'");
            conn.batch_execute(&format!("CREATE USER {user}")).unwrap();
            for grant in ["ALL ON named_lock_ledger", "ALL ON invoices", "ALL ON carts", "CREATE TEMPORARY TABLES ON *"]
            {
                conn.batch_execute(&format!("GRANT {grant} TO {user}")).unwrap();
            }
        }
        let mut url = Url::parse(&self.url).unwrap();
        url.set_username(&account).and(url.set_password(None)).unwrap();
        self.url = url.into();
        self
    }

    pub fn rows(&self, table: &str) -> i64 {
        number(&mut self.connect(), &format!("SELECT COUNT(*) AS number FROM {table}")).unwrap()
    }

    pub fn invoices(&self, job: &SingletonJob) -> i64 {
        super::invoices(job, &mut self.connect())
    }

    pub fn status(&self, job: &SingletonJob) -> JobStatus {
        job.status(&mut self.connect()).unwrap().expect("a run in the ledger")
    }

    /// Returns a host for each kind of connection: blocking and async, with and without an application's hook.
    pub fn hosts(&self) -> impl Iterator<Item = Host<'_>> {
        let kinds = [(false, false), (false, true), (true, false), (true, true)];
        let kinds = kinds.into_iter().filter(|&(is_async, _)| cfg!(feature = "async") || !is_async);
        kinds.map(|(is_async, has_own_hook)| {
            println!("async: {is_async}, own hook: {has_own_hook}");
            Host { shop: self, is_async, has_own_hook, settings: "DO 0" }
        })
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        let _ = DbConnection::establish(&self.owners_url)
            .map(|mut conn| conn.batch_execute(&format!("DROP DATABASE {}", self.name)));
    }
}

#[derive(Clone, Copy)]
pub enum Step<'a> {
    /// Inserts an invoice for the job.
    Write,
    /// Sends this text, and returns its error.
    Sql(&'a str),
    /// Sends this query as a prepared statement and reads its rows. The closure ignores the error that it must get.
    Ignore(&'a str),
    /// Calls this function, which acts on other sessions.
    Meanwhile(&'a (dyn Fn() + Sync)),
    /// Returns an error.
    Fail,
    Panic,
    /// Kills the session, which is what the server sees if the process dies.
    Kill,
}

#[derive(QueryableByName)]
struct AnyRow {}

pub struct Host<'a> {
    shop: &'a Shop,
    is_async: bool,
    pub has_own_hook: bool,
    /// The SQL that each connection sends before the job is called.
    pub settings: &'a str,
}

type Outcome = Result<JobOutcome<()>, JobError>;

impl Host<'_> {
    /// Calls `run` with a closure that sends `sql`.
    pub fn run_without_transaction(&self, job: &SingletonJob, sql: &str) -> Outcome {
        job.run(&mut self.shop.connect(), |conn| Ok(conn.batch_execute(sql)?))
    }

    /// Calls `run_transaction` on a new connection. Returns `None` if the closure has panicked.
    pub fn run(&self, job: &SingletonJob, steps: &[Step<'_>]) -> Option<Outcome> {
        let session = Cell::new(0);
        let run = || match self.is_async {
            #[cfg(feature = "async")]
            true => self.run_async(job, steps, &session),
            _ => self.run_blocking(job, steps, &session),
        };
        let outcome = catch_unwind(AssertUnwindSafe(run));
        let mut conn = self.shop.connect();
        let lock = job.lock_name_on(&mut conn).unwrap();
        let holder = format!("SELECT CAST(IS_USED_LOCK('{lock}') AS SIGNED) AS number");
        wait_until("the lock to be free", || number(&mut conn, &holder) != Some(session.get() as i64));
        assert!(outcome.is_ok() || steps.iter().any(|step| matches!(step, Step::Panic)), "an unexpected panic");
        outcome.ok()
    }

    fn run_blocking(&self, job: &SingletonJob, steps: &[Step<'_>], session: &Cell<u64>) -> Outcome {
        let mut conn = self.shop.connect();
        if self.has_own_hook {
            conn.set_instrumentation(|_: InstrumentationEvent<'_>| {});
        }
        session.set(id(&mut conn));
        conn.batch_execute(self.settings).unwrap();
        job.run_transaction(&mut conn, |conn| {
            steps.iter().try_for_each(|step| match step {
                Step::Write => super::write_invoice(job, conn),
                Step::Sql(sql) => Ok(conn.batch_execute(sql)?),
                Step::Ignore(sql) => {
                    assert!(sql_query(*sql).load::<AnyRow>(conn).is_err(), "{sql}");
                    Ok(())
                }
                step => self.act(step, session.get()),
            })
        })
    }

    #[cfg(feature = "async")]
    #[tokio::main(flavor = "current_thread")]
    async fn run_async(&self, job: &SingletonJob, steps: &[Step<'_>], session: &Cell<u64>) -> Outcome {
        use diesel_async::{AsyncConnection, RunQueryDsl, SimpleAsyncConnection};
        use diesel_named_lock::nonblocking;

        let mut conn = testkit::nonblocking::polling::connect_to(&self.shop.url).await;
        if self.has_own_hook {
            conn.set_instrumentation(|_: InstrumentationEvent<'_>| {});
        }
        let own = testkit::nonblocking::id(&mut conn).await;
        session.set(own);
        conn.batch_execute(self.settings).await.unwrap();
        let async_job = nonblocking::job::SingletonJob::from(job.clone());
        let run = async_job.run_transaction(&mut conn, async |conn| {
            for step in steps {
                match step {
                    Step::Write => conn.batch_execute(&super::insert(job)).await?,
                    Step::Sql(sql) => conn.batch_execute(sql).await?,
                    Step::Ignore(sql) => {
                        assert!(RunQueryDsl::load::<AnyRow>(sql_query(*sql), conn).await.is_err(), "{sql}");
                    }
                    step => self.act(step, own)?,
                }
            }
            Ok(())
        });
        run.await
    }

    /// Takes a step that sends nothing on the job's connection.
    fn act(&self, step: &Step<'_>, session: u64) -> Result<(), JobError> {
        match step {
            Step::Meanwhile(act) => act(),
            Step::Fail => return Err(Error::NotFound.into()),
            Step::Panic => panic_on_purpose(),
            Step::Kill => {
                let mut other = self.shop.connect();
                other.batch_execute(&format!("KILL {session}")).unwrap();
                let count = format!("SELECT COUNT(*) AS number FROM {} WHERE ID = {session}", process_list());
                wait_until("the session to be gone", || number(&mut other, &count) == Some(0));
            }
            Step::Write | Step::Sql(_) | Step::Ignore(_) => unreachable!("these steps use the connection"),
        }
        Ok(())
    }
}
