//! Tests `named-lock break`, which kills the session that holds a lock.

use diesel_named_lock::job::SingletonJob;
use testkit::{
    common::{assert_free_soon, hold_elsewhere, holder, unique_name},
    database::database,
};

use crate::{fixture::*, run_as_job::Job, terminal::Terminal};

#[test]
fn break_asks_for_confirmation_and_kills_the_holder_only_after_a_yes() {
    let name = unique_name("asked");
    let elsewhere = hold_elsewhere(&name);
    for response in ["n\n", "\n", "no yes\n", "\u{4}"] {
        let (mut terminal, mut program) = Terminal::start(&tool(&["break", &name]));
        program.stdout.wait_for(&format!("held by connection {} (root@", elsewhere.id));
        program
            .stdout
            .wait_for("Kill that session? Its program keeps running, and may overlap with the next holder. [y/N] ");
        terminal.type_in(response);
        program.stdout.wait_for("nothing was done");
        assert_eq!(program.status(), 1);
        assert_eq!(holder(&name), Some(elsewhere.id));
    }
    let (mut terminal, mut program) = Terminal::start(&tool(&["break", &name]));
    program.stdout.wait_for("[y/N] ");
    terminal.type_in("y\n");
    program.stdout.wait_for(&format!("killed connection {} (", elsewhere.id));
    assert_eq!(program.status(), 0);
    assert_free_soon(&name);
}

#[test]
fn break_does_not_kill_a_holder_that_acquired_the_lock_during_the_prompt() {
    let name = unique_name("spared");
    let shown = hold_elsewhere(&name);
    let (mut terminal, mut program) = Terminal::start(&tool(&["break", &name]));
    program.stdout.wait_for("[y/N] ");
    drop(shown);
    assert_free_soon(&name);
    let next = hold_elsewhere(&name);
    terminal.type_in("yes\n");
    program.stdout.wait_for("no longer holds");
    assert_eq!(program.status(), 1);
    assert_eq!(holder(&name), Some(next.id));
}

#[test]
fn break_with_the_yes_option_kills_the_holder_without_asking() {
    let name = unique_name("broken");
    let elsewhere = hold_elsewhere(&name);
    let broken = finish(tool(&["break", &name, "--yes"]));
    assert_eq!((broken.status, &*broken.stderr), (0, ""));
    assert!(broken.stdout.starts_with(&format!("killed connection {} (root@", elsewhere.id)), "{}", broken.stdout);
    assert_free_soon(&name);
}

#[test]
fn break_without_a_terminal_requires_the_yes_option() {
    let name = unique_name("unasked");
    let elsewhere = hold_elsewhere(&name);
    let refused = finish(tool(&["break", &name]));
    assert_eq!(refused.status, 64);
    assert_one_message(&refused.stderr, "run `break` with --yes");
    assert_eq!(holder(&name), Some(elsewhere.id));
}

#[test]
fn break_reports_a_free_lock_and_exits_with_1() {
    let name = unique_name("free");
    let nothing = finish(tool(&["break", &name, "--yes"]));
    assert_eq!((nothing.status, nothing.stdout), (1, format!("`{name}` is free\n")));
}

#[test]
fn holder_and_break_name_the_lock_of_a_job_in_the_current_database_and_kill_nothing() {
    let job = Job::new();
    let (name, mut running) = (&job.0.name, job.start_running("--per-database --once-for v1"));
    let lock = SingletonJob::new(name).unwrap().per_database().lock_name_on(&mut job.0.connect()).unwrap();
    let session = holder(lock.as_str()).expect("a holder");
    let hint = format!("`{name}` is free; the job's lock in this database, `{lock}`, is held by connection {session} ");
    let (without_ledger, no_database) = (database(), job.0.url.replace(name, ""));
    for arguments in [&["holder", name][..], &["break", name, "--yes"]] {
        for url in [&job.0.url, &job.0.url_with_grants(&["CREATE ON other"])] {
            let found = finish(tool_at(url, arguments));
            assert_eq!((found.status, &*found.stderr), (1, ""));
            assert!(found.stdout.replace('\n', " ").starts_with(&hint), "{}", found.stdout);
        }
        for url in [&without_ledger.url, &no_database] {
            let free = finish(tool_at(url, arguments));
            assert_eq!((free.status, free.stdout, &*free.stderr), (1, format!("`{name}` is free\n"), ""));
        }
    }
    assert_eq!(holder(lock.as_str()), Some(session));
    assert_eq!(finish(tool(&["break", lock.as_str(), "--yes"])).status, 0);
    assert_eq!(running.finish().status, 76);
}
