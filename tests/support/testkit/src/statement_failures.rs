//! Makes each statement of an operation fail in turn, to detect errors that the operation ignores.

use std::{
    iter,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use diesel::{
    connection::{Instrumentation, SimpleConnection},
    prelude::*,
};

use crate::{backend::DbConnection, hooks::before_each_statement, interrupting::InterruptingProxy};

/// The crate probes the statement cache with two statements, which both contain this text. If the cache is on, Diesel
/// reports the second statement to its hook, but actually sends the first statement again. The proxy therefore has to
/// match this text instead of the reported SQL.
const PROBE: &str = "@diesel_named_lock_probe";

/// One run of an operation. One of the operation's statements fails during this run.
#[derive(Clone)]
pub struct StatementFailure {
    proxy: Arc<InterruptingProxy>,
    /// The position of the statement that is chosen to fail, counted from 1.
    number: u32,
    /// How many attempts to execute the chosen statement fail.
    times: u32,
    /// Whether the operation reached the chosen statement.
    refused: Arc<AtomicBool>,
    autocommit: bool,
}

/// Returns a sequence of runs for an operation. Each run makes one of the operation's statements fail.
///
/// The runs form four series. The series differ in whether the statement fails once or at every attempt, and in whether
/// autocommit is on. Each series ends with a run in which nothing fails. Each run prints its failing statement, so if a
/// test fails, the last statement in its output identifies the run.
pub fn statement_failures(tcp_url: &str) -> impl Iterator<Item = StatementFailure> + use<> {
    let proxy = Arc::new(InterruptingProxy::to(tcp_url));
    [(true, 1), (true, u32::MAX), (false, 1), (false, u32::MAX)].into_iter().flat_map(move |(autocommit, times)| {
        let mut last =
            StatementFailure { proxy: proxy.clone(), number: 0, times, refused: Arc::new(true.into()), autocommit };
        iter::from_fn(move || {
            let was_refused = last.refused.load(SeqCst);
            assert!(was_refused || last.number > 1, "the operation has sent no statement");
            assert!(last.number == 0 || last.proxy.interrupted() > 0, "the proxy has not recognised the statement");
            last.proxy.stop();
            last = StatementFailure { number: last.number + 1, refused: Arc::default(), ..last.clone() };
            was_refused.then(|| last.clone())
        })
    })
}

impl StatementFailure {
    /// Returns the connection on which the operation is to run.
    pub fn connect(&self) -> DbConnection {
        let mut conn = DbConnection::establish(self.proxy.url()).expect("a connection through the proxy");
        conn.batch_execute(&self.settings()).expect("the settings");
        conn.set_instrumentation(self.hook());
        conn
    }

    /// Returns the async connection on which the operation is to run.
    #[cfg(feature = "async")]
    pub async fn connect_async(&self) -> crate::backend::AsyncDbConnection {
        let mut conn = crate::nonblocking::polling::connect_to(self.proxy.url()).await;
        diesel_async::SimpleAsyncConnection::batch_execute(&mut conn, &self.settings()).await.expect("the settings");
        diesel_async::AsyncConnection::set_instrumentation(&mut conn, self.hook());
        conn
    }

    /// Marks the end of the operation. Later statements on `conn` are not counted and don't fail.
    pub fn finish(&self, conn: &mut DbConnection) {
        conn.set_instrumentation(None::<Box<dyn Instrumentation>>);
        self.proxy.stop();
    }

    fn settings(&self) -> String {
        format!("SET autocommit = {}", u8::from(self.autocommit))
    }

    /// Returns a hook that counts statements. Just before the chosen statement is sent, the hook tells the proxy to
    /// interrupt it.
    fn hook(&self) -> impl Instrumentation {
        let (failure, mut sent) = (self.clone(), 0);
        before_each_statement(move |sql| {
            let Self { proxy, number, times, refused, autocommit } = &failure;
            sent += 1;
            if sent == *number {
                let sql = sql.split(" -- binds").next().unwrap_or(sql);
                println!("autocommit is {autocommit}, and statement {number} fails {times} times: {sql:.100}");
                proxy.interrupt(*times, if sql.contains(PROBE) { PROBE } else { sql });
                refused.store(true, SeqCst);
            }
        })
    }
}
