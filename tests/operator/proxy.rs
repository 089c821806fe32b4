//! Tests the crate behind a simulated proxy that spreads one client's statements over two server sessions.
//!
//! The proxy can only execute the statement that was prepared last, so the client's statement cache must be disabled.

use std::{
    assert_matches,
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    thread,
};

use diesel::{
    connection::{CacheSize, SimpleConnection},
    prelude::*,
};
use diesel_named_lock::{
    NamedLock, NamedLockError, fence,
    operator::{Severity, Topic, server_report},
    permits::Permits,
};
use test_server::Server;
use testkit::{
    backend::DbConnection,
    clusters::{connect_to, replicas::primary_and_replicas},
    common::*,
};

use crate::report::assert_finding;

/// The first payload byte of a client's packet identifies its command (MySQL internals manual, "Command Phase").
const COM_QUERY: u8 = 0x03;
const COM_STMT_PREPARE: u8 = 0x16;
/// The first payload byte of the server's packet that confirms a successful login.
const OK: u8 = 0x00;

/// Starts a proxy with one session on each of `servers`, and connects through it. A statement goes to the second
/// session if `route` returns `true` for its SQL. The proxy stops when the client or the first session disconnects.
fn connect_through(servers: [&Server; 2], mut route: impl FnMut(&str) -> bool + Send + 'static) -> DbConnection {
    let [first, second] =
        servers.map(|server| url::Url::parse(server.tcp_url()).unwrap().socket_addrs(|| None).unwrap()[0]);
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        let mut client = listener.accept()?.0;
        let mut sessions = [TcpStream::connect(first)?, TcpStream::connect(second)?];
        log_in(&mut client, &mut sessions)?;
        for (index, session) in sessions.iter().enumerate() {
            let (mut from, mut to) = (session.try_clone()?, client.try_clone()?);
            thread::spawn(move || {
                let _ = io::copy(&mut from, &mut to);
                if index == 0 {
                    let _ = to.shutdown(Shutdown::Both);
                }
            });
        }
        let mut turn = 0;
        loop {
            // Only the session that gets this packet will respond, so the two threads that copy responses to the client
            // can't interfere with each other.
            let packet = read_packet(&mut client)?;
            if [COM_QUERY, COM_STMT_PREPARE].contains(&packet[HEADER]) {
                turn = usize::from(route(String::from_utf8_lossy(&packet[HEADER + 1..]).trim()));
            }
            sessions[turn].write_all(&packet)?;
        }
        #[allow(unreachable_code, reason = "it tells the type")]
        io::Result::Ok(())
    });
    // Disable TLS, because the proxy must read the statements to route them.
    let mut conn =
        DbConnection::establish(&test_server::with_scheme(&format!("root@127.0.0.1:{port}/test?ssl_mode=disabled")))
            .unwrap();
    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
    conn
}

/// Logs in to both sessions by sending the client's packets to each. This works because the account has no password, so
/// both sessions expect the same packets.
fn log_in(client: &mut TcpStream, sessions: &mut [TcpStream; 2]) -> io::Result<()> {
    let [first, second] = sessions;
    let mut greeting = read_packet(first)?;
    read_packet(second)?;
    while greeting[HEADER] != OK {
        client.write_all(&greeting)?;
        let reply = read_packet(client)?;
        first.write_all(&reply)?;
        second.write_all(&reply)?;
        greeting = read_packet(first)?;
        read_packet(second)?;
    }
    client.write_all(&greeting)
}

const HEADER: usize = 4;

/// Reads one packet, including its header. The header consists of a three-byte length and a one-byte sequence number.
fn read_packet(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut packet = vec![0; HEADER];
    from.read_exact(&mut packet)?;
    let length = u32::from_le_bytes([packet[0], packet[1], packet[2], 0]) as usize;
    packet.resize(HEADER + length, 0);
    from.read_exact(&mut packet[HEADER..])?;
    Ok(packet)
}

#[test]
fn a_proxy_that_switches_sessions_between_statements_is_reported_as_a_danger() {
    let mut turns = [true, false].into_iter().cycle();
    let mut conn = connect_through([server(); 2], move |_| turns.next().unwrap());
    let report = server_report(&mut conn).unwrap();
    assert_finding(&report, Topic::Proxy, Severity::Danger, "several sessions");
}

#[test]
fn a_permit_that_a_proxy_acquires_in_another_session_does_not_stay_held() {
    let (name, mut conn) = (unique_name("elsewhere"), connect_through([server(); 2], |sql| sql.contains("SLEEP(")));
    let refused = Permits::new(&name, 2).unwrap().permits(2).unwrap().run(&mut conn, |_| Ok::<_, NamedLockError>(()));
    assert_matches!(refused, Err(NamedLockError::Broken { .. }));
    ["1", "2", "wait"].iter().for_each(|slot| assert_free_soon(&format!("{name}:permit#{slot}")));
}

mod clusters {
    use super::*;

    fn is_read(sql: &str) -> bool {
        sql.starts_with("SELECT") && !sql.contains("FOR UPDATE")
    }

    fn is_read_without_lock(sql: &str) -> bool {
        is_read(sql) && !sql.contains("GET_LOCK") && !sql.contains("RELEASE_LOCK")
    }

    #[test]
    fn a_proxy_that_splits_reads_from_writes_is_reported_as_a_danger_and_next_token_fails() {
        let servers = primary_and_replicas::<2>();
        let table = include_str!("../../migrations/00000000000001-namedlock_create_named_lock_fences/up.sql");
        connect_to(&servers[0]).batch_execute(table).unwrap();
        for route in [is_read, is_read_without_lock] {
            let (mut conn, name) = (connect_through(servers.each_ref(), route), unique_name("split"));
            // Leave a `LAST_INSERT_ID` in the replica's session. `next_token` must not mistake that stale value for a
            // token.
            number(&mut conn, "SELECT LAST_INSERT_ID(7) AS number");
            // One of the routes sends the lock's statements to the replica.
            let lock = NamedLock::new(&name).unwrap().allow_read_only();
            let error = lock.run(&mut conn, |conn| fence::next_token(conn, &name)).unwrap_err();
            assert!(error.to_string().contains("proxy"), "{error}");
            assert_finding(&server_report(&mut conn).unwrap(), Topic::Proxy, Severity::Danger, "several servers");
        }
    }
}
