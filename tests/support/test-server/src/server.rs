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

/// A server is up in a second; at load 40, in more than a minute.
const START_LIMIT: Duration = Duration::from_secs(600);

/// How often a server that comes up is asked whether it is up.
const START_POLL: Duration = Duration::from_millis(10);

/// While the first account for all hosts is created, MariaDB 10.5 may refuse a connection (error 1130). So there is one
/// from the start.
const INIT: &str = "CREATE DATABASE IF NOT EXISTS test;\nCREATE USER IF NOT EXISTS anywhere@'%';\n";

/// A real server, private to this process unless `DATABASE_URL` named it.
///
/// Dropping a private server kills it and waits until it is gone and its folder removed.
pub struct Server {
    url: String,
    tcp_url: String,
    product: Product,
    version: String,
    private: Option<Private>,
}

struct Private {
    pid: u32,
    /// One for each start, the newest first: it ends the server, before the others are dropped.
    supervisors: Vec<Supervisor>,
    folder: Folder,
    restart_commands: Commands,
    /// Also while the server is down.
    _port: Port,
}

impl Server {
    /// Starts a private server and waits until it responds.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::NotFound`] if no server of this product is installed; otherwise the end of the server's own
    /// log tells what went wrong.
    pub fn start(product: Product) -> io::Result<Server> {
        Self::start_with(product, &[])
    }

    /// Like [`start`](Self::start), with command line options of the server's own (`--wait-timeout=5`); they win over
    /// ours.
    ///
    /// # Errors
    ///
    /// As for [`start`](Self::start).
    pub fn start_with(product: Product, options: &[String]) -> io::Result<Server> {
        loop {
            let port = Port::claim()?;
            let number = port.number;
            match Self::start_at(product, port, options) {
                // Between our look and the server's start, what is no test may have taken the port.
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

    /// The server behind a URL, which somebody else started.
    ///
    /// # Errors
    ///
    /// When it doesn't respond.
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

    /// The URL for Diesel: over the Unix socket if the server is private.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The URL for Diesel over TCP: the loopback if the server is private, otherwise the same as [`url`](Self::url).
    pub fn tcp_url(&self) -> &str {
        &self.tcp_url
    }

    /// The product that was started. Of a server that somebody else started, no more than MariaDB or MySQL is known.
    pub fn product(&self) -> Product {
        self.product
    }

    /// What the server returned for `SELECT VERSION()`.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// The process id of a private server.
    pub fn pid(&self) -> Option<u32> {
        self.private.as_ref().map(|private| private.pid)
    }

    /// Waits until a private server has ended by itself or by a signal; `false` if it is still alive after this time.
    pub fn ends_within(&self, limit: Duration) -> bool {
        self.private.as_ref().is_some_and(|private| private.supervisors[0].server_ends_within(limit))
    }

    /// Starts a private server that has ended once more, on the data that it left. Its addresses stay the same.
    ///
    /// # Errors
    ///
    /// When it doesn't start; the end of the server's own log tells why.
    ///
    /// # Panics
    ///
    /// When it is not a private server.
    pub fn start_again(&mut self) -> io::Result<()> {
        self.start_again_with(&[])
    }

    /// Like [`start_again`](Self::start_again), with more options from now on.
    pub fn start_again_with(&mut self, options: &[&str]) -> io::Result<()> {
        let private = self.private.as_mut().expect("a private server");
        private.restart_commands.serve.extend(options.iter().map(|&option| option.to_owned()));
        // Of a server that was killed. MySQL takes its process for alive, until the keeper waits for it.
        let _ = fs::remove_file(private.folder.path().join("socket.lock"));
        let supervisor = Supervisor::start(&private.folder, &private.restart_commands)?;
        (private.pid, _) = wait_until_up(self.product, &self.url, &supervisor, &private.folder)?;
        private.supervisors.insert(0, supervisor);
        Ok(())
    }
}

/// Makes a URL for the backend that `TEST_BACKEND` names. Each of Diesel's backends accepts only its own scheme.
pub fn with_scheme(rest: &str) -> String {
    format!("{}://{rest}", std::env::var("TEST_BACKEND").as_deref().unwrap_or("mysql"))
}

/// The server's process id and version.
fn wait_until_up(product: Product, url: &str, supervisor: &Supervisor, folder: &Folder) -> io::Result<(u32, String)> {
    let up = supervisor.server_pid().and_then(|pid| Ok((pid, wait_for_version(url, supervisor)?)));
    up.map_err(|error| with_log(product, error, folder))
}

/// Asks until the server responds or there is no hope that it will.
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

/// Must run before the keeper is dropped, which removes the log.
fn with_log(product: Product, error: io::Error, folder: &Folder) -> io::Error {
    let log = fs::read(folder.path().join("log")).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let last = log.lines().rev().take(20).collect::<Vec<_>>();
    let last = last.into_iter().rev().collect::<Vec<_>>().join("\n  ");
    io::Error::new(error.kind(), format!("{product} doesn't start: {error}; its log ends:\n  {last}"))
}
