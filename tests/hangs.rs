//! Tests `tests/watchdog`, the script with which `tests/run` kills a test program that hangs.

use std::{env, fs, os::unix::process::ExitStatusExt, process::Command, thread};

use rustix::process::Signal;
use testkit::common::PATIENCE;

const NAME: &str = "a_test_that_hangs_is_killed_and_named";

#[test]
fn a_test_that_hangs_is_killed_and_named() {
    if env::var_os("PLAYS_DEAD").is_some() {
        return thread::sleep(PATIENCE);
    }
    // The test harness has two output formats, so try both. With a single thread, the harness prints a test's name
    // before running the test.
    for threads in ["1", "2"] {
        let log = tempfile::NamedTempFile::new().unwrap();
        let status = Command::new("tests/watchdog")
            .arg(env::current_exe().unwrap())
            .args(["--test-threads", threads])
            .envs([("HANG_SECONDS", "1"), ("PLAYS_DEAD", "yes")])
            .stdout(log.reopen().unwrap())
            .status();
        let output = fs::read_to_string(log.path()).unwrap();
        assert_eq!(status.unwrap().signal(), Some(Signal::KILL.as_raw()), "{output}");
        assert!(output.contains(&format!("\nHANGS: {NAME},")), "{output}");
    }
}
