//! Tests `named-lock top` on a pseudo-terminal.

use std::{num::NonZeroU16, process::Command, thread};

use diesel::connection::SimpleConnection;
use diesel_named_lock::{
    NamedLock,
    permits::{Permits, SharedLock},
};
use rustix::process::Signal;
use test_server::Server;
use testkit::{
    common::{id, is_mysql, wait_until},
    interrupting::InterruptingProxy,
    program::Program,
    proxy::Proxy,
    round_trips::session_status,
};

use crate::{fixture::*, login::url_of, terminal::Terminal};

const COLUMNS: u16 = 100;
const OVERDUE: &str = "NOT UP TO DATE: no refresh";

pub struct Top {
    terminal: Terminal,
    program: Program,
    lines: u16,
    columns: u16,
}

impl Top {
    fn start(server: &Server, lines: u16) -> Self {
        Self::start_with(tool_at(server.url(), &["top"]), lines)
    }

    pub fn start_with(mut command: Command, lines: u16) -> Self {
        command.env("TERM", "xterm-256color");
        let (terminal, program) = Terminal::start_sized(&command, lines, COLUMNS);
        Self { terminal, program, lines, columns: COLUMNS }
    }

    pub fn times_drawn(&self, text: &str) -> usize {
        self.program.stdout.to_string().matches(text).count()
    }

    fn screen(&self) -> vt100::Parser {
        let [lines, columns] = [self.lines, self.columns].map(|size| NonZeroU16::new(size).expect("a screen"));
        let mut screen = vt100::Parser::new(lines, columns, 0);
        screen.process(self.program.stdout.to_string().as_bytes());
        screen
    }

    fn rows(&self) -> Vec<String> {
        self.screen().screen().rows(0, self.columns).collect()
    }

    /// Returns whether some line of the screen contains all of `words`.
    fn shows(&self, words: &[&str]) -> bool {
        self.rows().iter().any(|line| words.iter().all(|word| line.contains(word)))
    }

    #[track_caller]
    pub fn wait_for(&self, words: &[&str]) {
        wait_until(&format!("{words:?} on the screen"), || self.shows(words));
    }

    /// Waits until `top` has drawn the row of `lock 02` twice more, so that at least one refresh has happened.
    #[track_caller]
    fn wait_until_drawn_again(&self) {
        let drawn = || self.program.stdout.to_string().matches("lock 02").count();
        let before = drawn();
        wait_until("the screen to be drawn again", || drawn() >= before + 2);
    }

    #[track_caller]
    fn assert_exits_and_restores_terminal(&mut self) {
        assert_eq!(self.program.status(), 0, "{}", self.rows().join("\n"));
        wait_until("the terminal to be as it was", || {
            let screen = self.screen();
            !screen.screen().alternate_screen() && !screen.screen().hide_cursor()
        });
    }
}

impl Drop for Top {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("the screen:\n{}", self.rows().join("\n"));
        }
    }
}

/// Starts a server and acquires `count` locks on it. Returns the server and the connections that hold the locks.
fn server_with_locks(count: usize) -> (Server, Vec<diesel::MysqlConnection>) {
    let server = private_server();
    enable_lock_listing(&mut connect_to(&server));
    let held = (0..count).map(|number| {
        let mut conn = connect_to(&server);
        testkit::common::get_lock(&mut conn, &format!("lock {number:02}"), 0);
        conn
    });
    let held = held.collect();
    (server, held)
}

#[test]
fn top_draws_on_a_terminal_that_reports_a_size_of_zero() {
    let (server, _held) = server_with_locks(1);
    let mut command = tool_at(server.url(), &["top"]);
    let (_terminal, program) = Terminal::start_sized(command.env("TERM", "linux"), 0, 0);
    program.stdout.wait_for("lock 00");
}

#[test]
fn top_shows_holders_and_waiters_as_they_change_and_quits_with_q() {
    let (server, mut held) = server_with_locks(2);
    let mut top = Top::start(&server, 12);
    let holder = id(&mut held[1]).to_string();
    top.wait_for(&["lock 01", "holds", &holder, "root", "idle"]);
    top.wait_for(&["named locks: 2, waiting sessions: 0"]);
    top.wait_for(&["q quits"]);

    let mut conn = connect_to(&server);
    let waiter = id(&mut conn).to_string();
    let lock = NamedLock::new("lock 01").unwrap().wait_forever();
    let waits = thread::spawn(move || lock.acquire(conn).map(drop).map_err(|failed| failed.error));
    top.wait_for(&["waits", &waiter, "GET_LOCK"]);
    top.wait_for(&["named locks: 2, waiting sessions: 1"]);
    if !server.product().is_mariadb() {
        let first = top.rows()[2].clone();
        assert!(first.starts_with("lock 01"), "the contended one comes first, not {first}");
    }

    held.remove(1);
    waits.join().unwrap().unwrap();
    wait_until("the lock to disappear", || !top.shows(&["lock 01"]));
    top.terminal.type_in("q");
    top.assert_exits_and_restores_terminal();
}

#[test]
fn permits_and_shared_locks_count_as_one_lock_each() {
    let (server, _held) = server_with_locks(1);
    let hold = |lock: NamedLock| lock.acquire(connect_to(&server)).unwrap_or_else(|failed| panic!("{}", failed.error));
    let _alone = hold(SharedLock::new("index").unwrap().exclusive());
    let permits = Permits::new("mail", 3).unwrap();
    let (_one, _two) = (hold(permits.permit()), hold(permits.permits(2).unwrap()));
    let mut top = Top::start(&server, 24);
    top.wait_for(&["named locks: 3, waiting sessions: 0"]);
    top.wait_for(&["index:shared#wait", "exclusive", "root"]);
    top.wait_for(&["mail:permit#1 ", "holds"]);
    top.wait_for(&["mail:permit#2 +1", "holds"]);
    assert!(!top.shows(&["index:shared#1"]));
    let bold = |word: &str| {
        let row = top.rows().iter().position(|row| row.contains(word)).expect("a row");
        top.screen().screen().cell(row as u16, 0).expect("a cell").bold()
    };
    assert!(["lock 00", "exclusive", "mail:permit#1"].into_iter().all(bold));
    top.terminal.type_in("q");
    top.assert_exits_and_restores_terminal();
}

/// An operator needs the full name to pass it to `named-lock break`.
#[test]
fn a_long_lock_name_is_not_truncated_if_there_is_room() {
    let (server, name) = (private_server(), "shop:import-of-the-whole-catalogue-by-ftp");
    let mut conn = connect_to(&server);
    enable_lock_listing(&mut conn);
    testkit::common::get_lock(&mut conn, name, 0);
    let mut top = Top::start(&server, 8);
    top.wait_for(&[name, "holds"]);
    top.terminal.type_in("q");
    top.assert_exits_and_restores_terminal();
}

#[test]
fn hidden_rows_are_counted_and_can_be_reached_by_scrolling_or_resizing() {
    let (server, _held) = server_with_locks(20);
    let mut top = Top::start(&server, 8);
    top.wait_for(&["lock 04"]);
    top.wait_for(&["q quits  15 more"]);
    assert!(!top.shows(&["lock 05"]));

    top.terminal.type_in("\u{1b}[B"); // down
    top.wait_for(&["q quits  1 above  14 more"]);
    top.wait_for(&["lock 05"]);
    assert!(!top.shows(&["lock 00"]));
    top.terminal.type_in("\u{1b}[6~"); // page down
    top.wait_for(&["6 above  9 more"]);
    top.terminal.type_in("\u{1b}[F"); // end
    top.wait_for(&["lock 19"]);
    wait_until("the end", || top.rows()[7].trim_end() == "q quits  15 above");
    top.terminal.type_in("\u{1b}[5~"); // page up
    top.wait_for(&["10 above  5 more"]);
    top.terminal.type_in("\u{1b}[A"); // up
    top.wait_for(&["9 above  6 more"]);
    top.terminal.type_in("\u{1b}[H"); // home
    top.wait_for(&["lock 00"]);

    top.lines = 13;
    top.terminal.resize(13, COLUMNS);
    top.wait_for(&["q quits  10 more"]);
    top.wait_for(&["lock 09"]);
    (top.lines, top.columns) = (30, 60);
    top.terminal.resize(30, 60);
    top.wait_for(&["lock 19"]);
    wait_until("no more to be counted", || top.rows()[29].trim_end() == "q quits");
    top.terminal.type_in("\u{3}");
    top.assert_exits_and_restores_terminal();
}

#[test]
fn a_tiny_terminal_causes_no_panic() {
    let (server, _held) = server_with_locks(3);
    let mut top = Top::start(&server, 24);
    top.wait_for(&["lock 02"]);
    for (lines, columns) in [(1, 1), (2, 3), (3, 200), (24, 80)] {
        (top.lines, top.columns) = (lines, columns);
        top.terminal.resize(lines, columns);
    }
    // If a key arrives together with a resize, `top` may not read it until the next key. So wait before typing.
    top.wait_until_drawn_again();
    top.terminal.type_in("q");
    top.assert_exits_and_restores_terminal();
}

#[test]
fn top_restores_the_terminal_after_sigterm() {
    let (server, _held) = server_with_locks(1);
    let mut top = Top::start(&server, 24);
    top.wait_for(&["lock 00"]);
    top.program.signal(Signal::TERM);
    top.assert_exits_and_restores_terminal();
}

#[test]
fn top_keeps_running_and_reconnects_when_the_server_restarts() {
    let (mut server, held) = server_with_locks(1);
    let mut top = Top::start(&server, 24);
    top.wait_for(&["lock 00"]);
    let pid = rustix::process::Pid::from_raw(server.pid().expect("a private server") as i32).expect("a process");
    rustix::process::kill_process(pid, Signal::KILL).expect("a process");
    // Close the holder only after the server is dead. Otherwise `top` might see the lock as free.
    drop(held);
    top.wait_for(&["NOT UP TO DATE: "]);
    top.wait_for(&["lock 00"]);
    server.start_again().expect("the server, once more");
    top.wait_for(&["named locks: 0"]);
    top.terminal.type_in("q");
    top.assert_exits_and_restores_terminal();
}

fn top_behind_a_proxy(server: &Server) -> (Top, InterruptingProxy) {
    let proxy = InterruptingProxy::to(server.tcp_url());
    let top = Top::start_with(tool_at(proxy.url(), &["top"]), 24);
    top.wait_for(&["lock 00"]);
    (top, proxy)
}

/// Returns a substring by which the proxy recognizes the query that lists the locks. `top` has no timeout for that
/// query.
fn listing_query() -> &'static str {
    if is_mysql() { "metadata_locks" } else { "METADATA_LOCK_INFO" }
}

#[test]
fn a_slow_refresh_marks_the_rows_as_outdated_despite_key_presses_and_resizing() {
    let (server, _held) = server_with_locks(1);
    let root = &mut testkit::clusters::connect_to(&server);
    let (mut top, proxy) = top_behind_a_proxy(&server);
    proxy.withhold(listing_query());
    let connections = session_status(root, "Connections");
    wait_until("the mark", || {
        top.terminal.type_in("\u{1b}[B"); // down
        top.lines = if top.lines == 24 { 25 } else { 24 };
        top.terminal.resize(top.lines, COLUMNS);
        top.times_drawn(OVERDUE) > 0
    });
    top.wait_for(&["lock 00"]);
    proxy.resume();
    top.wait_for(&["named locks: 1"]);
    assert_eq!(session_status(root, "Connections"), connections, "the query was cancelled");
}

#[test]
fn the_overdue_warning_does_not_replace_an_error_message() {
    let (server, _held) = server_with_locks(1);
    let (top, proxy) = top_behind_a_proxy(&server);
    proxy.interrupt(u32::MAX, listing_query());
    top.wait_for(&["NOT UP TO DATE: ", "interrupted"]);
    proxy.withhold(listing_query());
    // Use a second `top` as a clock. It loads its rows later than the first `top`. So when the second one reports an
    // overdue refresh, the first one is overdue too.
    let (second, second_proxy) = top_behind_a_proxy(&server);
    second_proxy.withhold(listing_query());
    second.wait_for(&[OVERDUE]);
    assert!(top.shows(&["NOT UP TO DATE: ", "interrupted"]));
}

/// Repeating a refused password would be harmful, because the server may block the account after a few failed logins.
#[test]
fn top_does_not_send_a_refused_password_again() {
    let (server, _held) = server_with_locks(1);
    let root = &mut testkit::clusters::connect_to(&server);
    root.batch_execute("CREATE USER viewer IDENTIFIED BY 'old'; GRANT SELECT, PROCESS ON *.* TO viewer").unwrap();
    let proxy = Proxy::to(&server);
    let top = Top::start_with(tool_at(&url_of("viewer:old", proxy.url()), &["top"]), 24);
    // `top` uses one connection for its first screen and another for the refreshes, so wait for a refresh.
    wait_until("a refresh", || top.times_drawn("lock 00") > 1);
    root.batch_execute("ALTER USER viewer IDENTIFIED BY 'new'").unwrap();
    let before = session_status(root, "Aborted_connects");
    proxy.close();
    wait_until("several failed refreshes", || top.times_drawn("restart with a valid password") > 3);
    assert_eq!(session_status(root, "Aborted_connects") - before, 1);
}
