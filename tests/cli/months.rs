//! Tests the warning about the unit `M`, which means months but is easily mistaken for minutes.

use std::os::{fd::OwnedFd, unix::net::UnixStream};

use testkit::common::{server, unique_name};

use crate::{fixture::*, run_as_job::Job};

const WARNING: &str = "M is months, m is minutes";

#[test]
fn each_option_of_run_with_the_unit_m_gets_one_warning() {
    let options = ["--timeout", "--max-time", "--grace", "--idle-limit", "--offset", "--retry-backoff"];
    let arguments = options.map(|option| format!("{option} 1M")).join(" ");
    let stderr = Job::new().assert_run(&format!("-q --once-per 36500d {arguments} -c 'echo ran; exit 3'"), 3, "ran");
    assert_eq!(stderr.matches(WARNING).count(), options.len(), "{stderr}");
    for option in options {
        assert!(stderr.contains(&format!("warning: {option} 1M ")), "{option}: {stderr}");
    }
}

#[test]
fn the_unit_m_gets_one_warning_however_the_option_is_written() {
    for arguments in ["-w 30M $0", "$0 -xw30M", "--name $0 --wait=1h30M", "$0 -w '30 M'", "$0 -w 1M2M3s"] {
        let mut command = shell(&format!("named-lock run {arguments} echo ran"));
        command.arg(unique_name("months"));
        let ran = finish(command);
        assert_eq!((ran.status, &*ran.stdout), (0, "ran\n"), "{ran:?}");
        assert_one_message(&ran.stderr, WARNING);
    }
}

/// Only `1M` gets the warning about the calendar. `25M` does not, because it is a whole number of days.
#[test]
fn a_period_with_the_unit_m_gets_one_warning() {
    for period in ["1M", "25M", "1h30M"] {
        assert_one_message(&Job::new().assert_run(&format!("--once-per {period} echo ran"), 0, "ran"), WARNING);
    }
}

#[test]
fn other_units_keys_and_the_commands_arguments_get_no_warning() {
    let arguments = "-w 2months --max-time 30m --once-for 1M echo --grace 1M";
    assert_eq!(Job::new().assert_run(arguments, 0, "--grace 1M"), "");
}

#[test]
fn a_monitoring_check_warns_about_the_unit_m_and_still_reads_it_as_months() {
    let job = Job::new();
    job.assert_run("--once-per 1d true", 0, "");
    job.let_hours_pass(7 * 24);
    let check = job.start("jobs", "--success-within 90M").finish();
    assert!(check.status == 0 && check.stdout.starts_with("OK") && !check.stdout.contains(WARNING), "{check:?}");
    assert_one_message(&check.stderr, "warning: --success-within 90M ");
}

#[test]
fn a_connect_timeout_with_the_unit_m_gets_one_warning() {
    let mut url = url::Url::parse(server().url()).unwrap();
    url.query_pairs_mut().append_pair("connect_timeout", "1M");
    let ran = finish(tool_at(url.as_str(), &["run", &unique_name("months"), "true"]));
    assert_eq!(ran.status, 0, "{ran:?}");
    assert_one_message(&ran.stderr, "warning: connect_timeout 1M ");
}

#[test]
fn a_warning_to_a_closed_stderr_does_not_change_the_exit_status() {
    let (ours, theirs) = UnixStream::pair().expect("a pair of sockets");
    drop(ours);
    let mut command = tool(&["run", "-w", "1M", &unique_name("months"), "-c", "exit 3"]);
    assert_eq!(command.stderr(OwnedFd::from(theirs)).status().unwrap().code(), Some(3));
}
