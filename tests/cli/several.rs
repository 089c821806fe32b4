//! Tests the options `--permits`, `--shared` and `--exclusive` of `named-lock run`.

use testkit::{
    common::{assert_free, holder, kill, unique_name},
    program::Program,
};

use crate::{fixture::*, terminal::Terminal};

const WAIT_FOR_INPUT: [&str; 4] = ["--", "sh", "-c", "echo ready; read line; exit 0"];

fn start(name: &str, arguments: &[&str]) -> Program {
    Program::start(&mut tool(&[&["run", "--name", name], arguments].concat()))
}

/// Starts a command that runs until its input is closed, and waits until that command has begun.
#[track_caller]
fn start_running(name: &str, options: &[&str]) -> Program {
    let program = start(name, &[options, &WAIT_FOR_INPUT].concat());
    program.stdout.wait_for("ready\n");
    program
}

/// Tries to run a command without waiting for the lock, and returns whether the command ran.
#[track_caller]
fn may_run(name: &str, options: &[&str]) -> bool {
    let ran = start(name, &[options, &["-n", "echo", "ran"]].concat()).finish();
    match ran.status {
        0 => assert_eq!(ran.stdout, "ran\n"),
        75 => {
            assert_eq!(ran.stdout, "");
            assert_one_message(&ran.stderr, "was not free within");
        }
        other => panic!("{other}: {}", ran.stderr),
    }
    ran.status == 0
}

#[track_caller]
fn end(mut program: Program) {
    program.close_input();
    assert_eq!(program.status(), 0, "{}", program.stderr);
}

#[test]
fn as_many_commands_run_at_once_as_there_are_permits() {
    let name = unique_name("permits");
    let permits = &["--permits", "2"];
    let (one, two) = (start_running(&name, permits), start_running(&name, permits));
    assert!(!may_run(&name, permits));
    let three = start(&name, &[&permits[..], &WAIT_FOR_INPUT].concat());
    end(one);
    three.stdout.wait_for("ready\n");
    assert!(!may_run(&name, permits));
    end(two);
    end(three);
    assert!(may_run(&name, permits));
    ["1", "2", "wait"].iter().for_each(|member| assert_free(&format!("{name}:permit#{member}")));
}

#[test]
fn shared_commands_run_concurrently_and_an_exclusive_command_runs_alone() {
    for (shared, exclusive) in [("--shared", "--exclusive"), ("-s", "-x")] {
        let name = unique_name("shared");
        let (one, two) = (start_running(&name, &[shared]), start_running(&name, &[shared]));
        assert!(may_run(&name, &[shared]) && !may_run(&name, &[exclusive]));
        end(one);
        assert!(!may_run(&name, &[exclusive]));
        end(two);
        let alone = start_running(&name, &[exclusive]);
        assert!(!may_run(&name, &[shared]) && !may_run(&name, &[exclusive]));
        end(alone);
        assert!(may_run(&name, &[shared]) && may_run(&name, &[exclusive]));
    }
}

#[test]
fn a_waiting_run_shows_the_holders_of_the_permits_on_a_terminal() {
    let name = unique_name("shown");
    let permits = &["--permits", "2"];
    let (one, two) = (start_running(&name, permits), start_running(&name, permits));
    let first = holder(&format!("{name}:permit#1")).expect("a holder");
    let waits = tool(&[&["run", "--name", &name][..], permits, &["echo", "my turn"]].concat());
    let (_, mut program) = Terminal::start(&waits);
    program.stdout.wait_for(&format!("named-lock: waiting for `{name}:permit` for "));
    program.stdout.wait_for(&format!("s or longer by connection {first} ("));
    program.stdout.wait_for(", and by 1 more");
    end(two);
    assert_eq!(program.status(), 0);
    program.stdout.wait_for("my turn");
    end(one);
}

#[test]
fn permits_do_not_conflict_with_the_ordinary_lock_of_the_same_name() {
    let name = unique_name("kinds");
    let running = [&["--permits", "1"][..], &[]].map(|options| start_running(&name, options));
    running.into_iter().for_each(end);
}

#[test]
fn an_exclusive_run_holds_the_ordinary_lock_even_if_its_name_has_64_characters() {
    for name in [unique_name("short"), format!("{:x<64}", unique_name("long"))] {
        for options in [&[][..], &["-x"]] {
            let running = start_running(&name, options);
            assert!(holder(&name).is_some());
            end(running);
        }
    }
}

#[test]
fn invalid_permit_and_sharing_options_are_refused_before_the_server_is_queried() {
    let refused = |name: &str, options: &[&str]| {
        let nowhere = ["run", "--url", "mysql://nobody@127.0.0.1:1/nowhere", "--name", name];
        let refused = finish(bare_tool(&[&nowhere, options, &["true"]].concat()));
        assert_eq!((refused.status, &*refused.stdout), (64, ""), "{options:?}: {}", refused.stderr);
        refused.stderr
    };
    for count in ["0", "65", "-1", "x", "1.5", ""] {
        refused("n", &[&format!("--permits={count}")]);
    }
    for pair in [["--permits=2", "--shared"], ["--permits=2", "--exclusive"], ["--shared", "--exclusive"]] {
        refused("n", &pair);
    }
    for several in ["--permits=2", "--shared"] {
        let stderr = refused("n", &[several, "--fenced"]);
        assert!(stderr.contains("cannot be used with"), "{stderr}");
    }
    for kind in ["--permits=2", "--shared"] {
        assert_one_message(&refused(&"x".repeat(53), &[kind]), "has 53 characters, more than 52");
    }
}

#[test]
fn a_lost_permit_ends_only_the_command_that_held_it() {
    let name = unique_name("lost");
    let permits = &["--permits", "2"];
    let (mut one, two) = (start_running(&name, permits), start_running(&name, permits));
    kill(holder(&format!("{name}:permit#1")).expect("a holder"));
    assert_eq!(one.status(), 76);
    one.stderr.wait_for("THE LOCK IS LOST");
    end(two);
}
