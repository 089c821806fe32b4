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

/// Both statements with which the crate probes the statement cache contain this text. If the cache is on, Diesel's hook
/// reports the second statement, but Diesel sends the first one again. So the proxy matches on the common text.
const PROBE: &str = "@diesel_named_lock_probe";

/// One run of an operation, in which one of its statements fails.
#[derive(Clone)]
pub struct StatementFailure {
    proxy: Arc<InterruptingProxy>,
    /// The statement that fails, counted from 1.
    number: u32,
    /// How many attempts of that statement fail.
    times: u32,
    /// Whether the operation got as far as that statement.
    refused: Arc<AtomicBool>,
    autocommit: bool,
}

/// Returns runs of an operation, each of which makes one of the operation's statements fail.
///
/// There are four series of runs: the statement fails either once or at every attempt, and autocommit is either on or
/// off. Each series ends with a run in which nothing fails. Each run prints its failing statement, so the last such
/// line in a failed test's output identifies the run.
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

    /// Returns a hook that counts statements, and tells the proxy to interrupt the chosen one just before it is sent.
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
