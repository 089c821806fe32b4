//! Runs a script in another language that competes for a lock.

use std::{
    path::Path,
    process::{Child, Command, Stdio},
};

use testkit::{common::wait_for_some, database::Database};

/// A running script, which is killed when this value is dropped.
pub struct Client(Child);

impl Client {
    pub fn start(interpreter: &Path, script: &str, arguments: &[&str], database: &Database) -> Self {
        let mut command = Command::new(interpreter);
        command.arg(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/interop")).join(script)).args(arguments);
        let started = command.env("DATABASE_URL", database.tcp_url()).stdin(Stdio::null()).spawn();
        Self(started.unwrap_or_else(|error| panic!("{command:?}: {error}")))
    }

    #[track_caller]
    pub fn finish(mut self) {
        let status = wait_for_some("a client to end", || self.0.try_wait().expect("a child"));
        assert!(status.success(), "a client failed: {status:?}");
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}
