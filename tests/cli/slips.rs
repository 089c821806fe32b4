//! Tests that command lines which would silently do something unintended are refused.

use testkit::common::{server, unique_name};

use crate::{fixture::*, run_as_job::Job};

const MONTHS: &str = "`M` would mean months";

/// Asserts that `line` runs nothing, and exits with `status` and a message that contains `cause`.
#[track_caller]
fn assert_refused(line: &str, status: i32, cause: &str) {
    let mut command = shell(&format!("named-lock {line}"));
    command.arg(unique_name("slip"));
    let refused = finish(command);
    assert_eq!((refused.status, &*refused.stdout), (status, ""), "{line}");
    assert!(refused.stderr.contains(cause), "{line}: {}", refused.stderr);
}

#[test]
fn the_unit_m_is_refused_in_each_option_that_takes_a_time() {
    for option in ["--timeout", "--max-time", "--grace", "--idle-limit", "--offset", "--retry-backoff"] {
        assert_refused(&format!("run --once-per 36500d {option} 1M $0 echo ran"), 64, MONTHS);
    }
    for arguments in ["--once-per 30M $0", "$0 -xw30M", "--name $0 --wait=1h30M", "$0 -w '30 M'", "$0 -w 1M2M3s"] {
        assert_refused(&format!("run {arguments} echo ran"), 64, MONTHS);
    }
    assert_refused("jobs $0 --success-within 90M", 3, MONTHS);
    let mut url = url::Url::parse(server().url()).unwrap();
    url.query_pairs_mut().append_pair("connect_timeout", "1M");
    assert_refused(&format!("run --url '{url}' $0 echo ran"), 64, MONTHS);
}

#[test]
fn other_units_keys_and_the_commands_arguments_may_resemble_the_unit_m() {
    let arguments = "-w 30months --max-time 30m --once-for 1M echo --grace 1M";
    assert_eq!(Job::new().assert_run(arguments, 0, "--grace 1M"), "");
}

#[test]
fn a_period_in_months_or_years_is_refused_but_the_same_length_in_other_units_is_not() {
    for period in ["1month", "5months", "1y", "2yrs", "'1 year'", "1month2d", "100years"] {
        assert_refused(&format!("run --once-per {period} $0 echo ran"), 64, "--once-for");
    }
    for period in ["30d", "2630016s", "365d6h"] {
        assert_eq!(Job::new().assert_run(&format!("--once-per {period} echo ran"), 0, "ran"), "");
    }
}

#[test]
fn a_key_that_no_shell_has_expanded_is_refused() {
    for key in ["$(date +%F)", "day-$(date +%F)", "`date +%F`", "${VERSION}"] {
        assert_refused(&format!("run -E 0 --once-for '{key}' $0 echo ran"), 64, "no shell has expanded");
    }
    let job = Job::new();
    for key in ["US$5 (net)", "`shop`.`dates`"] {
        job.assert_run(&format!("--once-for '{key}' printenv NAMED_LOCK_KEY"), 0, key);
    }
}

#[test]
fn an_option_after_an_unquoted_script_is_refused() {
    for arguments in [
        "$0 -c ./period -n",
        "--name $0 --command ./period --grace 1",
        "-n $0 -c./period -q",
        "$0 -c ./period -h",
        "$0 -c ./period --version",
    ] {
        assert_refused(&format!("run {arguments}"), 64, "quote the script");
    }
}

#[test]
fn options_may_precede_any_script_and_follow_a_quoted_one() {
    for (arguments, stdout) in [(["-n", "-c", "echo"], "\n"), (["-c", "echo ran", "-n"], "ran\n")] {
        let ran = finish(tool(&[&["run", &unique_name("quoted")][..], &arguments].concat()));
        assert_eq!((ran.status, &*ran.stdout), (0, stdout), "{}", ran.stderr);
    }
}
