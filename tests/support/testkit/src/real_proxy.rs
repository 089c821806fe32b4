//! Starts the real proxies, HAProxy and MySQL Router, that `tests/setup.sh` has downloaded.

use std::{
    fs,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use diesel::prelude::*;
use tempfile::TempDir;
use test_server::Server;

use crate::{backend::DbConnection, clusters::reserve_port, common::wait_until, proxy::address};

/// A proxy process in front of a server. The proxy exits when the test process ends, even if the test process is
/// killed.
pub struct RealProxy {
    port: u16,
    process: Child,
    _folder: TempDir,
}

impl RealProxy {
    /// Starts HAProxy in front of `server`, or returns `None` if it is not installed. HAProxy closes a connection that
    /// has been idle for `idle`.
    pub fn haproxy(server: &Server, idle: Duration) -> Option<Self> {
        let (idle, upstream) = (idle.as_millis(), address(server));
        Self::start("haproxy", |port, _| {
            format!(
                "defaults\n  mode tcp\n  timeout connect 5s\n  timeout client {idle}ms\n  timeout server {idle}ms\n\
                 listen mysql\n  bind 127.0.0.1:{port}\n  server one {upstream}\n"
            )
        })
    }

    /// Starts MySQL Router in front of `server`, or returns `None` if it is not installed. `routing` adds options to
    /// the `[routing]` group of a minimal configuration, and `others` adds further groups.
    pub fn router(server: &Server, routing: &str, others: &str) -> Option<Self> {
        let (upstream, unpacked) = (address(server), proxies_folder()?);
        Self::start("mysqlrouter", |port, folder| {
            let (folder, unpacked) = (folder.display(), unpacked.display());
            format!(
                "[DEFAULT]\nlogging_folder={folder}\nruntime_folder={folder}\ndata_folder={folder}\n\
                 plugin_folder={unpacked}/usr/lib/mysqlrouter/plugin\n\
                 [routing:mysql]\nbind_address=127.0.0.1\nbind_port={port}\ndestinations={upstream}\n\
                 routing_strategy=first-available\nprotocol=classic\nclient_ssl_mode=DISABLED\nserver_ssl_mode=DISABLED\n\
                 {routing}\n{others}\n"
            )
        })
    }

    /// Starts the proxy `program`, or returns `None` if it is not installed. `configuration` gets the proxy's port and
    /// a temporary folder, and returns the content of the configuration file.
    fn start(program: &str, configuration: impl Fn(u16, &Path) -> String) -> Option<Self> {
        let unpacked = proxies_folder()?;
        let (port, folder) = (reserve_port(), tempfile::tempdir().expect("a folder"));
        let file = folder.path().join("proxy.conf");
        fs::write(&file, configuration(port, folder.path())).expect("a configuration");
        let option = if program == "haproxy" { "-f" } else { "-c" };
        // The shell kills the proxy once the shell's stdin is closed. The kernel closes our end of that pipe even if
        // this process is killed.
        let process = Command::new("/bin/sh")
            .args(["-c", r#"log=$1; shift; "$@" </dev/null >"$log" 2>&1 & read -r _; kill -9 $!"#, "keeper"])
            .arg(folder.path().join("log"))
            .arg(unpacked.join("bin").join(program))
            .args([Path::new(option), &file])
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .expect("a shell");
        let proxy = Self { port, process, _folder: folder };
        wait_until(&format!("{program} to lead to the server"), || DbConnection::establish(&proxy.url()).is_ok());
        Some(proxy)
    }

    /// Returns the proxy's URL. It disables TLS so that the proxy can inspect the traffic.
    pub fn url(&self) -> String {
        test_server::with_scheme(&format!("root@127.0.0.1:{}/test?ssl_mode=disabled", self.port))
    }

    pub fn connect(&self) -> DbConnection {
        DbConnection::establish(&self.url()).expect("a connection through the proxy")
    }
}

impl Drop for RealProxy {
    fn drop(&mut self) {
        // `wait` first closes the shell's stdin, which makes the shell kill the proxy.
        let _ = self.process.wait();
    }
}

/// Returns the folder with HAProxy and MySQL Router, if they were fetched.
fn proxies_folder() -> Option<PathBuf> {
    let program = std::env::current_exe().expect("a path");
    program.ancestors().map(|target| target.join("proxies")).find(|folder| folder.join("bin").exists())
}
