//! Tests fencing tokens without autocommit, inside transactions that raw SQL has begun, and with other session
//! settings.

use std::assert_matches;

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::fence::{self, FenceError};
use test_server::Server;

use testkit::{backend::DbConnection, common::*};

use crate::fixture::*;

const TRANSACTION_STARTS: [&str; 3] =
    ["SET autocommit = 0", "SET autocommit = 0; BEGIN", "SET completion_type = 'CHAIN', autocommit = 0"];

#[test]
fn tokens_go_up_in_sessions_without_autocommit() {
    let (database, name) = (database_with_fences(), unique_name("off"));
    let tokens = [(); 3].map(|()| {
        let mut conn = database.connect();
        conn.batch_execute("SET autocommit = 0").unwrap();
        token(&mut conn, &name)
    });
    assert_eq!(tokens, [1, 2, 3]);
}

#[test]
fn tokens_go_up_on_a_server_without_autocommit() {
    let server = Server::start(server().product()).expect("a server");
    let connect = || DbConnection::establish(server.url()).expect("a connection");
    connect().batch_execute(UP).and_then(|()| connect().batch_execute("SET GLOBAL autocommit = 0")).unwrap();
    assert_eq!([(); 3].map(|()| token(&mut connect(), "global")), [1, 2, 3]);
}

#[test]
fn a_token_is_committed_before_the_work_in_a_session_without_autocommit() {
    let database = database_with_fences();
    for begun in TRANSACTION_STARTS {
        let (mut conn, name) = (database.connect(), unique_name("begun"));
        conn.batch_execute(begun).unwrap();
        let outcome: Result<_, FenceError> = conn.with_fenced_lock(&name, AMPLE_TIME, |_, token| {
            let check = |conn: &mut DbConnection| fence::check(conn, &name, token);
            database.connect().transaction(check)
        });
        outcome.unwrap_or_else(|error| panic!("{begun}: {error}"));
    }
}

#[test]
fn a_token_is_not_reused_after_a_raw_rollback_in_the_section() {
    let database = database_with_fences();
    for begun in TRANSACTION_STARTS {
        let (mut conn, name) = (database.connect(), unique_name("rolled_back"));
        conn.batch_execute(begun).unwrap();
        let outcome: Result<(), FenceError> =
            conn.with_fenced_lock(&name, AMPLE_TIME, |conn, _| Ok(conn.batch_execute("ROLLBACK")?));
        outcome.unwrap();
        drop(conn);
        assert_eq!(token(&mut database.connect(), &name), 2, "{begun}");
    }
}

#[test]
fn session_settings_do_not_affect_issuing_or_checking_tokens() {
    let database = database_with_fences();
    let settings = [
        "SET sql_mode = 'ANSI'",
        "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        "SET NAMES latin1",
        "SET NAMES gbk",
        "SET NAMES sjis",
        "SET character_set_connection = ucs2",
    ];
    // MariaDB has `innodb_snapshot_isolation` only from 10.6.18 on, so that setting is inside a version comment.
    let of_mariadb =
        ["SET sql_mode = 'EMPTY_STRING_IS_NULL'", "SET /*M!100618 innodb_snapshot_isolation = 1, */ @unused = 1"];
    for setting in settings.into_iter().chain(of_mariadb.into_iter().filter(|_| !is_mysql())) {
        let (mut conn, name) = (database.connect(), unique_name("é店"));
        conn.batch_execute(setting).unwrap();
        for expected in 1..=3 {
            assert_eq!(token(&mut conn, &name), expected, "{setting}");
            let mut writer = database.connect();
            writer.batch_execute(setting).unwrap();
            writer.transaction(|writer| fence::check(writer, &name, fencing_token(expected))).expect(setting);
        }
    }
    // With `sql_select_limit = 0`, a query returns no rows unless it has its own `LIMIT`.
    let (mut conn, name) = (database.connect(), unique_name("no_rows"));
    assert_eq!(token(&mut conn, &name), 1);
    conn.batch_execute("SET sql_select_limit = 0").unwrap();
    conn.transaction(|conn| fence::check(conn, &name, fencing_token(1))).unwrap();
}

#[test]
fn without_a_database_the_error_is_no_table() {
    let mut conn = DbConnection::establish(&server().url().replacen("/test", "", 1)).unwrap();
    let outcome: Result<(), FenceError> =
        conn.with_fenced_lock(unique_name("nowhere"), AMPLE_TIME, |_, _| unreachable!("no table"));
    assert_matches!(outcome, Err(FenceError::NoTable { .. }));
}
