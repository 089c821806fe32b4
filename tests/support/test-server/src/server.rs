use std::time::{Duration, Instant};
use std::{fs, io};

use diesel::prelude::*;
use diesel::sql_types::Text;

use crate::commands::{Commands, Config};
use crate::folder::Folder;
use crate::port::{Port, is_free};
use crate::product::Product;
use crate::supervisor::Supervisor;
use crate::{data_cache, mariadb, mysql};

/// The time limit for starting a server. A start normally takes a second, but has taken more than a minute at a load
/// average of 40.
const START_LIMIT: Duration = Duration::from_mins(10);

/// The pause between attempts to connect to a server that is starting.
const START_POLL: Duration = Duration::from_millis(10);

/// The SQL that a server runs when it starts. It creates an account for the host `%` before any test connects, because
/// MariaDB 10.5 may refuse connections (error 1130) while the first such account is being created.
const INIT: &str = "CREATE DATABASE IF NOT EXISTS test;\nCREATE USER IF NOT EXISTS anywhere@'%';\n";

/// A running database server. A server is *private* if this process has started it. Any other server, such as the one
/// at `DATABASE_URL`, is *external*.
///
/// Dropping a private server kills it, and waits until it has exited and its folder has been removed.
pub struct Server {
    url: String,
    tcp_url: String,
    product: Product,
    version: String,
    private: Option<Private>,
}

/// The resources of a server that this process has started.
struct Private {
    pid: u32,
    /// One supervisor for each time that the server was started, newest first. This order makes the newest supervisor
    /// kill the server before an older supervisor removes the folder.
    supervisors: Vec<Supervisor>,
    folder: Folder,
    restart_commands: Commands,
    /// Keeps the port reserved, even while the server is down.
    _port: Port,
}

impl Server {
    /// Starts a private server and waits until it responds.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotFound`] if this product is not installed. If the server fails to start, the error
    /// includes the end of the server's log.
    pub fn start(product: Product) -> io::Result<Server> {
        Self::start_with(product, &[])
    }

    /// Like [`start`](Self::start), but passes additional options to the server, such as `--wait-timeout=5`. They
    /// override this crate's defaults.
    ///
    /// # Errors
    ///
    /// As for [`start`](Self::start).
    pub fn start_with(product: Product, options: &[String]) -> io::Result<Server> {
        loop {
            let port = Port::claim()?;
            let number = port.number;
            match Self::start_at(product, port, options) {
                // A process other than a test may have taken the port since we checked it, so try another port.
                Err(_) if !is_free(number) => continue,
                outcome => return outcome,
            }
        }
    }

    fn start_at(product: Product, port: Port, options: &[String]) -> io::Result<Server> {
        let folder = Folder::create()?;
        let config = Config { folder: &folder, port: port.number, options };
        let prepared = fs::write(folder.path().join("init.sql"), INIT)
            .and_then(|()| match product.is_mariadb() {
                false => mysql::commands(product, &config),
                true => mariadb::commands(product, &config),
            })
            .map(|commands| data_cache::with_cached_data(commands, &config))
            .and_then(|commands| Ok((Supervisor::start(&folder, &commands)?, commands.without_init())));
        let (supervisor, restart_commands) = prepared.inspect_err(|_| drop(fs::remove_dir_all(folder.path())))?;

        let url = with_scheme(&format!("root@localhost/test?unix_socket={}", config.socket()));
        let (pid, version) = wait_until_up(product, &url, &supervisor, &folder)?;
        Ok(Server {
            url,
            tcp_url: with_scheme(&format!("root@127.0.0.1:{}/test", port.number)),
            product,
            version,
            private: Some(Private { pid, supervisors: vec![supervisor], folder, restart_commands, _port: port }),
        })
    }

    /// Returns a handle for an external server that is already running at `url`.
    ///
    /// # Errors
    ///
    /// Fails if the server doesn't respond.
    pub fn at(url: &str) -> io::Result<Server> {
        let version = version_at(url).map_err(io::Error::other)?;
        Ok(Server {
            url: url.to_owned(),
            tcp_url: url.to_owned(),
            product: Product::of_version(&version),
            version,
            private: None,
        })
    }

    /// Returns the URL for Diesel. The URL of a private server points to its Unix socket.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the TCP URL of a private server. For an external server, this is the same as [`url`](Self::url).
    pub fn tcp_url(&self) -> &str {
        &self.tcp_url
    }

    /// Returns the server's product. For an external server, this is `MariaDb` or `MySql`, whatever its release.
    pub fn product(&self) -> Product {
        self.product
    }

    /// Returns the result of `SELECT VERSION()`.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Returns the server's process id, or `None` for an external server.
    pub fn pid(&self) -> Option<u32> {
        self.private.as_ref().map(|private| private.pid)
    }

    /// Waits up to `limit` for a private server to exit or be killed, and returns whether it has ended.
    pub fn ends_within(&self, limit: Duration) -> bool {
        self.private.as_ref().is_some_and(|private| private.supervisors[0].server_ends_within(limit))
    }

    /// Restarts a private server that has ended, with its existing data and the same URLs.
    ///
    /// # Errors
    ///
    /// Fails if the server doesn't start. The error includes the end of the server's log.
    ///
    /// # Panics
    ///
    /// Panics if this process did not start the server.
    pub fn start_again(&mut self) -> io::Result<()> {
        self.start_again_with(&[])
    }

    /// Like [`start_again`](Self::start_again), but adds options, which also apply to later restarts.
    pub fn start_again_with(&mut self, options: &[&str]) -> io::Result<()> {
        let private = self.private.as_mut().expect("a private server");
        private.restart_commands.serve.extend(options.iter().map(|&option| option.to_owned()));
        // Remove the lock file that a killed server leaves behind. The file names the old process, which its supervisor
        // has not reaped yet, so MySQL would think that the old server is still running.
        let _ = fs::remove_file(private.folder.path().join("socket.lock"));
        let supervisor = Supervisor::start(&private.folder, &private.restart_commands)?;
        (private.pid, _) = wait_until_up(self.product, &self.url, &supervisor, &private.folder)?;
        private.supervisors.insert(0, supervisor);
        Ok(())
    }
}

/// Prefixes `rest` with the URL scheme of the backend that `TEST_BACKEND` names. Each of Diesel's backends accepts only
/// its own scheme.
pub fn with_scheme(rest: &str) -> String {
    format!("{}://{rest}", std::env::var("TEST_BACKEND").as_deref().unwrap_or("mysql"))
}

/// Waits until the server responds, and returns its process id and version.
fn wait_until_up(product: Product, url: &str, supervisor: &Supervisor, folder: &Folder) -> io::Result<(u32, String)> {
    let up = supervisor.server_pid().and_then(|pid| Ok((pid, wait_for_version(url, supervisor)?)));
    up.map_err(|error| with_log(product, error, folder))
}

/// Queries the version until the server responds, exits, or exceeds [`START_LIMIT`].
fn wait_for_version(url: &str, supervisor: &Supervisor) -> io::Result<String> {
    let start = Instant::now();
    loop {
        match version_at(url) {
            Ok(version) => return Ok(version),
            Err(_) if supervisor.server_ends_within(START_POLL) => {
                return Err(io::Error::other("it ended at its start"));
            }
            Err(error) if start.elapsed() > START_LIMIT => return Err(io::Error::other(error)),
            Err(_) => {}
        }
    }
}

fn version_at(url: &str) -> Result<String, Box<dyn std::error::Error + Send + Sync>> {
    let mut conn = MysqlConnection::establish(&url.replacen("mariadb://", "mysql://", 1))?;
    Ok(diesel::select(diesel::dsl::sql::<Text>("VERSION()")).get_result(&mut conn)?)
}

/// Appends the end of the server's log to `error`. Call this before dropping the supervisor, because the drop removes
/// the log.
fn with_log(product: Product, error: io::Error, folder: &Folder) -> io::Error {
    let log = fs::read(folder.path().join("log")).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let last = log.lines().rev().take(20).collect::<Vec<_>>();
    let last = last.into_iter().rev().collect::<Vec<_>>().join("\n  ");
    io::Error::new(error.kind(), format!("{product} doesn't start: {error}; its log ends:\n  {last}"))
}
