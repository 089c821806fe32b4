//! Runs the examples that check their own result, and asserts that each one reports success.

use testkit::common::{LONG_PATIENCE, server};

use crate::program::{Program, example};

#[test]
fn critical_section_shows_that_money_is_lost_only_without_the_lock() {
    let mut program = Program::start(&mut example("critical_section"));
    assert_eq!(program.status_within(LONG_PATIENCE), 0, "{}", program.stderr);
    program.stdout.wait_for("without the lock:  70 +  70, lost: 60\n");
    program.stdout.wait_for("   with the lock: 100 + 100, lost: 0\n");
}

#[test]
fn quickstart_shows_that_no_two_sections_overlap() {
    let mut program = Program::start(&mut example("quickstart"));
    assert_eq!(program.status_within(LONG_PATIENCE), 0, "{}", program.stderr);
    program.stdout.wait_for("yes: no two sections overlapped\n");
}

#[test]
fn singleton_job_shows_one_report_a_day_despite_failures() {
    let mut program = Program::start(&mut example("singleton_job"));
    assert_eq!(program.status_within(LONG_PATIENCE), 0, "{}{}", program.stdout, program.stderr);
    program.stdout.wait_for("yes: each day has exactly one report\n");
}

#[test]
fn leader_shows_that_the_writes_of_two_leaders_never_interleave() {
    // A leader steps down if it stalls for two thirds of its idle limit, which would change the term numbers expected
    // below. A long limit avoids that.
    let mut program = Program::start(example("leader").env("IDLE_LIMIT", "30"));
    assert_eq!(program.status_within(LONG_PATIENCE), 0, "{}", program.stderr);
    for event in ["killed (kill -9)", "stopped (SIGSTOP)", "told to resign"] {
        program.stdout.wait_for(event);
    }
    program.stdout.wait_for("is stale, because 3 has been issued since");
    program.stdout.wait_for("yes: never did two leaders write in turns\n");
}

#[test]
fn permits_shows_that_at_most_three_processes_render_even_if_one_is_killed() {
    let mut program = Program::start(&mut example("permits"));
    assert_eq!(program.status_within(LONG_PATIENCE), 0, "{}{}", program.stdout, program.stderr);
    program.stdout.wait_for("yes: three processes rendered at once, and never more\n");
    program.stdout.wait_for("yes: no permit was left\n");
}

#[test]
fn quorum_shows_that_two_sections_do_not_overlap_although_a_server_dies() {
    let mut program = Program::start(&mut example("quorum"));
    assert_eq!(program.status_within(LONG_PATIENCE), 0, "{}{}", program.stdout, program.stderr);
    program.stdout.wait_for("yes: the two sections did not overlap");
}

#[test]
fn web_shows_that_stock_sales_and_locks_agree_although_clients_hang_up() {
    // Connect over TCP, because `diesel-async` uses a different URL parameter for a Unix socket.
    let mut program = Program::start(example("web").env("DATABASE_URL", server().tcp_url()));
    assert_eq!(program.status_within(LONG_PATIENCE), 0, "{}{}", program.stdout, program.stderr);
    program.stdout.wait_for("yes: every sale took one from the stock\n");
}
