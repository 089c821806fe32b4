//! Tests the README's example for a web service, including the seven events that CONTRIBUTING.md lists for recipes.
//!
//! Each test books its own rooms, because lock names are shared by all databases.

use std::{
    sync::{Arc, Barrier, mpsc},
    thread,
};

use diesel::{connection::SimpleConnection, prelude::*, r2d2::Pool};
use diesel_migrations::{EmbeddedMigrations, MigrationHarness, embed_migrations};
use diesel_named_lock::pool::NamedLockPool;
use test_server::Server;
use testkit::{
    common::*,
    database::{Database, database},
    failing::assert_no_hang,
    hooks::before_statement,
    proxy::Proxy,
};

use crate::copied::{web_service::book, web_service_without_lock};

/// Creates the tables `bookings` and `clean_ups`, with one statement per migration.
pub const HOTEL: EmbeddedMigrations = embed_migrations!("tests/guides/hotel");

type Response = (u16, &'static str);

const BOOKED: Response = (201, "booked");
const TAKEN: Response = (409, "taken");
const FAILED: Response = (500, "failed");
pub const BUSY: Response = (503, "busy");

/// Returns a pool with r2d2's default settings.
fn locks(url: &str) -> NamedLockPool<Manager> {
    NamedLockPool::new(Pool::new(Manager::new(url)).unwrap())
}

fn hotel() -> (Database, NamedLockPool<Manager>) {
    let database = database();
    database.connect().run_pending_migrations(HOTEL).unwrap();
    let locks = locks(&database.url);
    (database, locks)
}

pub fn rows(database: &Database, table: &str) -> i64 {
    number(&mut database.connect(), &format!("SELECT COUNT(*) AS number FROM {table}")).unwrap()
}

/// Calls `call` with each of `callers` on a separate thread, and makes the calls start together.
pub fn at_once<C: Send, T: Send>(callers: impl IntoIterator<Item = C>, call: impl Fn(C) -> T + Sync) -> Vec<T> {
    let callers: Vec<_> = callers.into_iter().collect();
    let start = Barrier::new(callers.len());
    let call = &|caller| {
        start.wait();
        call(caller)
    };
    thread::scope(|scope| {
        let threads: Vec<_> = callers.into_iter().map(|caller| scope.spawn(move || call(caller))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// Retries after a 503, as a client would, because the handler's timeout can expire on a busy machine.
pub fn book_with_retry(locks: &NamedLockPool<Manager>, room: i64, starts: i64, ends: i64) -> Response {
    wait_for_some("a response other than 503", || Some(book(locks, room, starts, ends)).filter(|&got| got != BUSY))
}

/// Lets 30 guests on three hosts race for each of `rooms`.
pub fn assert_one_guest_gets_each_room(url: &str, rooms: impl Iterator<Item = i64>) {
    let hosts = [(); 3].map(|()| NamedLockPool::new(Pool::builder().max_size(2).build(Manager::new(url)).unwrap()));
    for room in rooms {
        let mut responses = at_once(hosts.iter().cycle().take(30), |host| book_with_retry(host, room, 1, 3));
        responses.sort_unstable();
        assert_eq!((responses[0], &responses[1..]), (BOOKED, &[TAKEN; 29][..]));
    }
}

/// Returns a pool of one connection, which calls `act` before it first sends a statement that contains `sql`.
fn pool_with_hook(url: &str, sql: &'static str, act: impl FnOnce() + Send + 'static) -> Pool<Manager> {
    let pool = Pool::builder().max_size(1).build(Manager::new(url)).unwrap();
    pool.get().unwrap().set_instrumentation(before_statement(1, sql, act));
    pool
}

/// Books `room` from a new host, which pauses before the statement `sql` while `event` runs.
fn book_during(url: &str, room: i64, sql: &'static str, event: impl FnOnce()) -> Response {
    let ((pause, paused), (resume, resumed)) = (mpsc::channel(), mpsc::channel());
    let host = NamedLockPool::new(pool_with_hook(url, sql, move || {
        pause.send(()).unwrap();
        resumed.recv().unwrap()
    }));
    let request = thread::spawn(move || book(&host, room, 1, 3));
    paused.recv_timeout(PATIENCE).expect("the request reaches the statement");
    event();
    resume.send(()).unwrap();
    request.join().unwrap()
}

#[test]
fn only_invalid_and_overlapping_times_are_refused() {
    let (database, locks) = hotel();
    let times = [(3, 3), (4, 3), (3, 6), (2, 4), (5, 7), (4, 5), (2, 7), (1, 3), (6, 8)];
    let statuses = times.map(|(starts, ends)| book_with_retry(&locks, 1, starts, ends).0);
    assert_eq!(statuses, [400, 400, 201, 409, 409, 409, 409, 201, 201]);
    assert_eq!(rows(&database, "bookings"), 3);
}

#[test]
fn a_writer_that_does_not_take_the_lock_can_book_a_room_twice() {
    let (database, _) = hotel();
    let unlocked = "INSERT INTO bookings (room, starts, ends) VALUES (900, 1, 3)";
    let response = book_during(&database.url, 900, "INSERT", || database.connect().batch_execute(unlocked).unwrap());
    assert_eq!((response, rows(&database, "bookings")), (BOOKED, 2));
}

#[test]
fn handlers_that_hold_all_connections_can_book_only_after_dropping_them() {
    let (database, locks) = hotel();
    let handlers = Vec::from_iter((910..920).map(|room| (room, locks.pool().get().unwrap())));
    assert_eq!(at_once(910..920, |room| book(&locks, room, 1, 3)), [BUSY; 10]);
    let responses = at_once(handlers, |(room, conn)| {
        drop(conn);
        book_with_retry(&locks, room, 1, 3)
    });
    assert_eq!((responses, rows(&database, "bookings")), (vec![BOOKED; 10], 10));
}

#[test]
fn thirty_guests_who_race_for_each_of_twenty_rooms_make_twenty_bookings() {
    let (database, _) = hotel();
    assert_one_guest_gets_each_room(&database.url, 100..120);
    assert_eq!(rows(&database, "bookings"), 20);
}

#[test]
fn in_a_plain_transaction_two_guests_who_both_check_before_they_insert_get_the_same_room() {
    assert_no_hang(|| {
        let (database, _) = hotel();
        let checked = Arc::new(Barrier::new(2));
        let hosts = [checked.clone(), checked].map(|checked| {
            pool_with_hook(&database.url, "INSERT", move || {
                checked.wait();
            })
        });
        assert_eq!(at_once(&hosts, |host| web_service_without_lock::book(host, 2, 1, 3)), [BOOKED; 2]);
        assert_eq!(rows(&database, "bookings"), 2);
    });
}

/// To the server, a request that pauses looks the same as a frozen host.
#[test]
fn a_request_that_pauses_before_its_insert_or_its_commit_keeps_only_its_own_room_busy() {
    let (database, locks) = hotel();
    at_once([(3, "INSERT"), (4, "COMMIT")], |(room, sql)| {
        let response = book_during(&database.url, room, sql, || {
            assert_eq!(book(&locks, room, 1, 3), BUSY);
            assert_eq!(book_with_retry(&locks, -room, 1, 3), BOOKED);
        });
        assert_eq!([response, book_with_retry(&locks, room, 1, 3)], [BOOKED, TAKEN]);
    });
}

#[test]
fn a_host_that_is_killed_before_its_commit_leaves_the_room_free() {
    let ((database, locks), proxy) = (hotel(), Proxy::to(server()));
    let url = proxy.url().replace("/test", &format!("/{}", database.name));
    // Closing all connections of a process looks the same to the server as `kill -9`.
    assert_eq!(book_during(&url, 5, "COMMIT", || proxy.close()), FAILED);
    assert_eq!(book_with_retry(&locks, 5, 1, 3), BOOKED);
}

#[test]
fn a_request_whose_session_is_killed_after_its_check_fails_and_does_not_double_book() {
    let (database, locks) = hotel();
    let response = book_during(&database.url, 6, "INSERT", || {
        kill(holder("hotel:room:6").unwrap());
        assert_eq!(book_with_retry(&locks, 6, 1, 3), BOOKED);
    });
    assert_eq!((response, rows(&database, "bookings")), (FAILED, 1));
}

#[test]
fn a_server_restart_fails_the_running_request_and_an_existing_pool_recovers() {
    if server().pid().is_none() {
        return skip("a private server");
    }
    let mut server = Server::start(server().product()).unwrap();
    let url = server.url().to_owned();
    let (mut conn, locks) = (MysqlConnection::establish(&url).unwrap(), locks(&url));
    conn.run_pending_migrations(HOTEL).unwrap();
    let response = book_during(&url, 7, "COMMIT", || {
        // The server may close the connection before it responds.
        let _ = conn.batch_execute("SHUTDOWN");
        assert!(server.ends_within(LONG_PATIENCE));
        assert_eq!(book(&locks, 7, 1, 3), BUSY);
        server.start_again().unwrap();
    });
    assert_eq!([response, book_with_retry(&locks, 7, 1, 3)], [FAILED, BOOKED]);
}

#[test]
fn thirty_requests_for_a_held_lock_are_busy_and_leave_the_pool_to_other_requests() {
    let (database, locks) = hotel();
    let _elsewhere = hold_elsewhere("hotel:room:10");
    thread::scope(|scope| {
        let requests: Vec<_> = (0..30).map(|_| scope.spawn(|| book(&locks, 10, 1, 3))).collect();
        wait_until("the requests to time out", || {
            let state = locks.pool().state();
            // One request waits on the server. A second connection may be in use while the next request takes its turn.
            assert!(state.connections - state.idle_connections <= 2, "{state:?}");
            requests.iter().all(|request| request.is_finished())
        });
        assert!(requests.into_iter().all(|request| request.join().unwrap() == BUSY));
    });
    assert_eq!(book(&locks, 11, 1, 3), BOOKED);
    assert_eq!(rows(&database, "bookings"), 1);
}

#[test]
fn a_failed_query_gets_a_fixed_answer_and_the_next_request_works_even_with_the_longest_room_number() {
    assert_no_hang(|| {
        let (database, locks) = hotel();
        let run = |sql| database.connect().batch_execute(sql).unwrap();
        let request = |ends| book_with_retry(&locks, i64::MIN, 1, ends);
        // First the insert fails, because its value is out of range. Then the count fails.
        run("ALTER TABLE bookings MODIFY ends TINYINT NOT NULL");
        assert_eq!([request(1000), request(3)], [FAILED, BOOKED]);
        run("RENAME TABLE bookings TO moved");
        assert_eq!(request(3), FAILED);
        run("RENAME TABLE moved TO bookings");
        assert_eq!(request(3), TAKEN);
    });
}
