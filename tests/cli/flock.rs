//! Tests that `named-lock run` accepts the command lines of flock(1), by comparing the two programs.

use testkit::{common::unique_name, program::Program};

use crate::fixture::*;

/// Asserts that each line gives the same status and output with `flock` and with `named-lock run`. If `held` is
/// `Some(options)`, another process acquires the lock with those options and holds it meanwhile.
fn assert_same_as_flock(held: Option<&str>, lines: &[&str]) {
    let folder = tempfile::tempdir_in("/tmp").unwrap();
    let start = |line: &str| Program::start(shell(line).env("LOCK", folder.path().join("lock")));
    let programs = ["flock", "named-lock run"];
    let holders =
        held.map(|held| programs.map(|program| start(&format!("{program} {held} $LOCK -c 'echo ready; cat'"))));
    holders.iter().flatten().for_each(|holder| holder.stdout.wait_for("ready"));
    for line in lines {
        let [theirs, ours] = programs.map(|program| start(&line.replace("flock", program)).finish());
        assert_eq!((ours.status, ours.stdout), (theirs.status, theirs.stdout), "{line}: {}", ours.stderr);
    }
}

#[test]
fn with_a_free_lock_command_lines_give_the_same_status_and_output_as_with_flock() {
    let lines = [
        "flock $LOCK echo -n -c --name x -- y",
        "flock -- $LOCK echo ran",
        "flock $LOCK -c 'echo a | tr a b; exit 3'",
        "flock $LOCK --command 'kill $$'",
        "SHELL=/bin/bash flock $LOCK -c 'echo $0'",
        "SHELL= flock $LOCK -c 'echo $0'",
        "flock $LOCK ./bare 'a  b' c",
        "PATH=$PWD:$PATH flock $LOCK bare",
        "echo input | flock -xn $LOCK cat",
        "flock -e -w .007 $LOCK echo ran",
        "exec 7</dev/null; echo $(($(flock -o $LOCK ls /dev/fd | wc -l) - $(ls /dev/fd | wc -l)))",
        "flock --no-fork $LOCK echo ran",
        "flock --verbose $LOCK true 2>&1 | cut -d: -f2 | tr -d 0-9 | grep -v waiting",
        "flock -V >/dev/null",
        "flock -F -o $LOCK true",
        "flock $LOCK -c",
        "flock $LOCK -c true more",
        "flock $LOCK -c echo --verbose",
        "flock $LOCK",
    ];
    assert_same_as_flock(None, &lines);
}

#[test]
fn shared_and_exclusive_runs_conflict_as_they_do_with_flock() {
    let options = ["-n", "--nb -x", "--nonblock -s", "--wait 0.1 -e", "--timeout=0 --shared"];
    let lines = options.map(|options| format!("flock -E 9 {options} $LOCK echo ran"));
    for held in ["", "-x", "-s"] {
        assert_same_as_flock(Some(held), &lines.each_ref().map(String::as_str));
    }
}

#[test]
fn two_paths_to_one_file_are_one_lock_for_flock_but_two_names() {
    let folder = tempfile::tempdir_in("/tmp").unwrap();
    std::os::unix::fs::symlink("script", folder.path().join("link")).unwrap();
    for (path, status) in [("script", 9), ("./script", 0), ("link", 0)] {
        let statuses = ["flock", "named-lock run"].map(|program| {
            let line = format!("{program} $FOLDER/script {program} -n -E 9 $FOLDER/{path} true");
            Program::start(shell(&line).env("FOLDER", folder.path())).finish().status
        });
        assert_eq!(statuses, [9, status], "{path}");
    }
}

#[test]
fn options_may_follow_the_name_and_file_descriptors_are_refused() {
    let name = unique_name("first");
    assert_eq!(finish(tool(&["run", &name, "-n", "--", "echo", "--", "ran"])).stdout, "-- ran\n");
    for arguments in [&["run", "9"][..], &["run", "-u", "9"], &["run", "-c", "true"], &["run", "--", "true"], &["run"]]
    {
        assert_eq!(finish(tool(arguments)).status, 64, "{arguments:?}");
    }
}
