//! A server with few connections, for the tests of runs that must wait for a connection or a seat.

use diesel::{connection::SimpleConnection, prelude::*};
use tempfile::NamedTempFile;
use test_server::Server;
use testkit::{
    clusters::{self, process_list},
    common::{LONG_PATIENCE, get_lock, is_mysql, number, release_lock, wait_until},
    program::Program,
};

use crate::{fixture::*, login::url_of};

/// A part of the message of a run that waits without a connection.
pub const NOTICE: &str = "without a connection";

/// The condition for a session that waits in the server's queue.
pub const IS_QUEUED: &str = "STATE = 'User lock'";

/// The number of seats on a server that allows 151 connections.
pub const ALL_SEATS: u32 = 50;

/// How many of [`ALL_SEATS`] are not reserved for the first waiter of a lock.
pub const COMMON_SEATS: u32 = 37;

/// A server on which the application and the runs share the account `app`.
pub struct Site {
    pub root: MysqlConnection,
    pub url: String,
    pub error_log: NamedTempFile,
    pub server: Server,
}

impl Site {
    /// Starts a server that allows `for_server` connections, and `for_account` to `app`. Zero means no limit of its
    /// own.
    pub fn allowing(for_server: u32, for_account: u32) -> Self {
        Self::with_option(&format!("--max-connections={for_server}"), for_account)
    }

    /// Starts a server with the command line `option`, which allows `for_account` connections to `app`.
    pub fn with_option(option: &str, for_account: u32) -> Self {
        let error_log = NamedTempFile::with_suffix(".err").unwrap();
        let server = clusters::start(&[option, &format!("--log-error={}", error_log.path().display())]);
        let mut root = connect_to(&server);
        let account = format!("CREATE USER app IDENTIFIED BY 'old' WITH MAX_USER_CONNECTIONS {for_account}");
        root.batch_execute(&format!("{account}; GRANT SELECT, INSERT, UPDATE ON test.* TO app")).unwrap();
        root.batch_execute(&finish(bare_tool(&["init"])).stdout).unwrap();
        Self { root, url: url_of("app:old", server.tcp_url()), error_log, server }
    }

    /// Starts a server that does not offer TLS, and allows `for_account` connections to `app`.
    pub fn without_tls(for_account: u32) -> Self {
        Self::with_option(if is_mysql() { "--tls-version=" } else { "--skip-ssl" }, for_account)
    }

    /// Starts a server that does not offer TLS, for runs that prefer to encrypt. Also starts a run that keeps the
    /// account's only connection until its input is closed.
    pub fn full_and_without_tls() -> (Self, Program) {
        let mut site = Self::without_tls(1);
        site.url += "?ssl_mode=preferred";
        let running = site.start_holder("other");
        (site, running)
    }

    /// Starts a server with a single seat, and a run that takes that seat and waits for the lock `hung`.
    pub fn without_a_free_seat() -> (Self, Program) {
        let mut site = Self::allowing(151, 4);
        site.hold("hung");
        let seated = site.queue("hung true");
        (site, seated)
    }

    /// Without the `FLUSH`, MySQL 5.7 keeps the old limit for as long as the account has a session.
    pub fn set_account_limit(&mut self, limit: u32) {
        let alter = format!("ALTER USER app WITH MAX_USER_CONNECTIONS {limit}; FLUSH PRIVILEGES");
        self.root.batch_execute(&alter).unwrap();
    }

    pub fn hold(&mut self, name: &str) {
        assert_eq!(get_lock(&mut self.root, name, 0), Some(1));
    }

    /// Acquires the server's first `count` seats, as if other runs were waiting.
    pub fn hold_seats(&mut self, count: u32) {
        (1..=count).for_each(|number| self.hold(&format!("named-lock:seat#{number}")));
    }

    pub fn release(&mut self, name: &str) {
        assert_eq!(release_lock(&mut self.root, name), Some(1));
    }

    pub fn start(&self, arguments: &str) -> Program {
        let arguments: Vec<_> = ["run"].into_iter().chain(arguments.split(' ')).collect();
        Program::start(&mut tool_at(&self.url, &arguments))
    }

    /// Starts a run whose command is the shell script `script`.
    pub fn start_script(&self, name: &str, script: &str) -> Program {
        Program::start(&mut tool_at(&self.url, &["run", name, "-c", script]))
    }

    /// Starts a run with `arguments`, and waits until its command is running. Closing its input ends the command.
    pub fn start_holder(&self, arguments: &str) -> Program {
        let holder = self.start(&format!("{arguments} -c echo\tready;cat"));
        holder.stdout.wait_for("ready");
        holder
    }

    /// Starts a run, and waits until it either waits on the server or says that it has no seat.
    pub fn queue(&mut self, arguments: &str) -> Program {
        let (seated, queued, run) = (self.seated(), self.sessions(IS_QUEUED), self.start(arguments));
        // A run may be in the queue for a moment while it tries its locks, which it does before it takes a seat.
        wait_until("the run to wait", || {
            !run.stderr.to_string().is_empty() || (self.seated() > seated && self.sessions(IS_QUEUED) > queued)
        });
        assert!(!has_failed(&run), "{}", run.stderr);
        run
    }

    /// Counts the sessions that hold one of the server's seats.
    pub fn seated(&mut self) -> i64 {
        let seats = (1..=ALL_SEATS).map(|seat| format!("(IS_USED_LOCK('named-lock:seat#{seat}') IS NOT NULL)"));
        number(&mut self.root, &format!("SELECT {} AS number", seats.collect::<Vec<_>>().join(" + "))).unwrap()
    }

    pub fn sessions(&mut self, condition: &str) -> i64 {
        let query = format!("SELECT COUNT(*) AS number FROM {} WHERE USER = 'app' AND {condition}", process_list());
        number(&mut self.root, &query).unwrap()
    }

    pub fn status(&mut self, variable: &str) -> i64 {
        let schema = if is_mysql() { "performance_schema" } else { "information_schema" };
        let value = "SELECT CAST(VARIABLE_VALUE AS SIGNED) AS number";
        number(&mut self.root, &format!("{value} FROM {schema}.global_status WHERE VARIABLE_NAME = '{variable}'"))
            .unwrap()
    }

    pub fn wait_for_logins(&mut self, count: i64) {
        let before = self.status("CONNECTIONS");
        wait_until("more logins", || self.status("CONNECTIONS") >= before + count);
    }

    /// Connects as the application, and retries while the server or the account is full.
    pub fn connect_as_application(&self) -> MysqlConnection {
        testkit::common::wait_for_some("a free connection", || MysqlConnection::establish(&self.url).ok())
    }
}

fn has_failed(run: &Program) -> bool {
    run.stderr.to_string().lines().any(|line| !line.contains(NOTICE))
}

#[track_caller]
pub fn assert_all_succeed(runs: impl IntoIterator<Item = Program>) {
    for mut run in runs {
        assert_eq!(run.status_within(LONG_PATIENCE), 0, "{}", run.stderr);
    }
}
