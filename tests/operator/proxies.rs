//! Starts the real proxies, HAProxy and MySQL Router, that `tests/setup.sh` has downloaded.

use std::{
    fs,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use diesel::prelude::*;
use tempfile::TempDir;
use url::Url;

use testkit::{backend::DbConnection, clusters::reserve_port, common::*};

/// A proxy process in front of a server. The proxy exits when the test process ends, even if the test process is
/// killed.
pub struct Proxy {
    port: u16,
    process: Child,
    _folder: TempDir,
}

impl Proxy {
    /// Starts the proxy `program`, or returns `None` if it is not installed. `configuration` gets the proxy's port and
    /// a temporary folder, and returns the content of the configuration file.
    pub fn start(program: &str, configuration: impl Fn(u16, &Path) -> String) -> Option<Self> {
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

impl Drop for Proxy {
    fn drop(&mut self) {
        // `wait` first closes the shell's stdin, which makes the shell kill the proxy.
        let _ = self.process.wait();
    }
}

/// Returns the address of the shared server, in the form `127.0.0.1:3306`.
pub fn upstream() -> String {
    let url = Url::parse(server().tcp_url()).expect("a URL");
    format!("127.0.0.1:{}", url.port().expect("a port"))
}

/// Returns the folder with HAProxy and MySQL Router, if they were fetched.
pub fn proxies_folder() -> Option<PathBuf> {
    let program = std::env::current_exe().expect("a path");
    program.ancestors().map(|target| target.join("proxies")).find(|folder| folder.join("bin").exists())
}
