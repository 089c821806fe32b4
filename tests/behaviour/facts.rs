//! Tests the assumptions that this crate makes about servers, client libraries and Diesel. If an upgrade breaks one of
//! these assumptions, a test here shows which one.

use std::{
    fs,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use diesel::{
    connection::{AnsiTransactionManager, CacheSize, SimpleConnection, TransactionManager},
    define_sql_function,
    prelude::*,
    r2d2::Pool,
    sql_query,
    sql_types::{Integer, Text},
};

use testkit::{backend::DbConnection, common::*};

use crate::cost::counters;

/// Because MySQL rounds timeouts, the acquire statement passes different timeouts to MySQL and MariaDB.
#[test]
fn only_mysql_rounds_a_timeout_below_half_a_second_down_to_zero() {
    let name = unique_name("rounding");
    let _elsewhere = hold_elsewhere(&name);
    let query = format!("SELECT GET_LOCK('{name}', 0.45) AS number");
    let mut conn = connect();
    let mut waits = || {
        let start = Instant::now();
        assert_eq!(number(&mut conn, &query), Some(0));
        start.elapsed() >= Duration::from_millis(450)
    };
    match is_mysql() {
        // Any one response may be slow on a busy machine, so retry until a fast one arrives.
        true => wait_until("a response at once", || !waits()),
        false => assert!(waits()),
    }
}

/// The acquire statement uses a `/*M! … */` comment to distinguish MariaDB from MySQL.
#[test]
fn only_mariadb_executes_a_mariadb_specific_comment() {
    let expected = if is_mysql() { 0 } else { 1 };
    assert_eq!(number(&mut connect(), "SELECT 0 /*M! + 1 */ AS number"), Some(expected));
}

/// Because MariaDB rejects a negative timeout, the crate implements "wait forever" with a large positive one.
#[test]
fn get_lock_with_a_negative_timeout_returns_null_on_mariadb() {
    let name = unique_name("negative");
    let expected = is_mysql().then_some(1);
    assert_eq!(number(&mut connect(), &format!("SELECT GET_LOCK('{name}', -1) AS number")), expected);
}

/// Because the servers disagree on letter case, `LockName::hashed` returns lowercase names, and `all_of` refuses names
/// that differ only in case.
#[test]
fn lock_names_are_case_sensitive_on_mariadb_only() {
    let name = unique_name("case");
    let _elsewhere = hold_elsewhere(&name);
    assert_eq!(get_lock(&mut connect(), &name.to_uppercase(), 0), Some(i64::from(!is_mysql())));
}

#[test]
fn accents_unicode_composition_and_trailing_spaces_distinguish_lock_names() {
    for (one, other) in [("ärger", "arger"), ("ärger", "a\u{308}rger"), ("anger", "anger ")] {
        let head = unique_name("apart");
        let _elsewhere = hold_elsewhere(&format!("{head}_{one}"));
        assert_eq!(get_lock(&mut connect(), &format!("{head}_{other}"), 0), Some(1), "{one:?} and {other:?}");
    }
}

/// MySQL and MariaDB interpret a non-ASCII name from a latin1 client differently, so a name that is shared with another
/// program should be ASCII. This crate always sends UTF-8, whatever the session's character set is.
#[test]
fn a_latin1_client_matches_a_lock_name_by_utf8_bytes_on_mariadb_and_by_latin1_bytes_on_mysql() {
    let tail = unique_name("latin1");
    let _elsewhere = hold_elsewhere(&format!("ä{tail}"));
    let mut client = connect();
    client.batch_execute("SET NAMES latin1").unwrap();
    for (bytes, is_same_lock) in [("C3A4", !is_mysql()), ("E4", is_mysql())] {
        let query = format!("SELECT GET_LOCK(CONCAT(_latin1 X'{bytes}', '{tail}'), 0) AS number");
        assert_eq!(number(&mut client, &query), Some(i64::from(!is_same_lock)), "{bytes}");
    }
}

/// If MySQL treats two names as one lock, `all_of` must sort both names into the same position. `all_of` therefore
/// folds case with a fixed table (`name/folding.rs`). The table maps each character to the first character that
/// `char::to_lowercase` returns for it.
#[test]
fn characters_with_the_same_lowercase_on_the_server_have_the_same_lowercase_in_rust() {
    #[derive(QueryableByName)]
    struct Folded {
        #[diesel(sql_type = Text)]
        folded: String,
    }
    let fold = |c: char| c.to_lowercase().next().unwrap();
    let mut conn = connect();
    let characters: Vec<char> = ('\u{1}'..='\u{FFFF}').collect();
    for chunk in characters.chunks(1000) {
        let text: String = chunk.iter().collect();
        // MySQL's `GET_LOCK` normalises a name in this way: it converts the name to `utf8mb3` and then to lowercase.
        let query = "SELECT LOWER(CONVERT(? USING utf8mb3)) AS folded";
        let row: Folded = sql_query(query).bind::<Text, _>(&text).get_result(&mut conn).unwrap();
        assert_eq!(row.folded.chars().count(), chunk.len());
        for (&c, folded) in chunk.iter().zip(row.folded.chars()) {
            assert_eq!(fold(c), fold(folded), "{c:?} is {folded:?} to the server");
        }
    }
}

#[test]
fn get_lock_folds_case_like_the_lower_function_on_mysql_only() {
    for (one, other) in [("ΟΔΟΣ", "οδοσ"), ("İ", "i"), ("Ä", "ä"), ("ς", "σ"), ("ß", "ss")] {
        let (one, other) = (unique_name(one), unique_name(other));
        let tail = one.split_once('_').unwrap().1;
        let other = format!("{}_{tail}", other.split_once('_').unwrap().0);
        let _elsewhere = hold_elsewhere(&one);
        let query = format!(
            "SELECT LOWER(CONVERT('{one}' USING utf8mb3)) = BINARY LOWER(CONVERT('{other}' USING utf8mb3)) AS number"
        );
        let same = is_mysql() && number(&mut connect(), &query) == Some(1);
        assert_eq!(get_lock(&mut connect(), &other, 0), Some(i64::from(!same)), "{one} and {other}");
    }
}

/// Because the server counts acquisitions, the crate checks after a release whether the session still holds the lock.
#[test]
fn a_lock_taken_twice_needs_two_releases() {
    let (mut conn, name) = (connect(), unique_name("twice"));
    assert_eq!((get_lock(&mut conn, &name, 0), get_lock(&mut conn, &name, 0)), (Some(1), Some(1)));
    assert_eq!(release_lock(&mut conn, &name), Some(1));
    assert_eq!(holder(&name), Some(id(&mut conn)));
    assert_eq!(release_lock(&mut conn, &name), Some(1));
    assert_free(&name);
}

#[test]
fn a_lock_survives_explicit_and_implicit_ends_of_a_transaction() {
    let (mut conn, name, table) = (connect(), unique_name("survives"), unique_name("t"));
    assert_eq!(get_lock(&mut conn, &name, 0), Some(1));
    let (create, drop) = (format!("CREATE TABLE {table} (a INT)"), format!("DROP TABLE {table}"));
    for statement in ["COMMIT", "ROLLBACK", "BEGIN", &create, &drop] {
        // A savepoint ends with its transaction, so `ROLLBACK TO probe` shows whether the transaction is still open.
        conn.batch_execute("BEGIN; SAVEPOINT probe; ROLLBACK TO probe").unwrap();
        conn.batch_execute(statement).unwrap();
        assert!(conn.batch_execute("ROLLBACK TO probe").is_err(), "{statement} did not end the transaction");
        assert_eq!(holder(&name), Some(id(&mut conn)), "after {statement}");
    }
}

#[test]
fn a_session_that_ends_frees_its_locks() {
    let name = unique_name("ends");
    drop(hold_elsewhere(&name));
    assert_free_soon(&name);
}

/// The crate marks a connection as broken by putting its transaction manager into the error state.
#[test]
fn diesels_pool_closes_a_connection_whose_transaction_manager_is_in_error() {
    let pool = pool_of_one();
    let mut conn = pool.get().unwrap();
    let before = id(&mut conn);
    AnsiTransactionManager::transaction_manager_status_mut(&mut *conn).set_in_error();
    assert_eq!(id(&mut conn), before, "plain statements still run, so a release can always be tried");
    drop(conn);
    assert_ne!(id(&mut pool.get().unwrap()), before);
}

/// Diesel's pool would reuse a dead connection. The crate therefore marks a connection as broken whenever the
/// connection's state is uncertain.
#[test]
fn diesels_pool_does_not_notice_at_check_in_that_a_session_was_killed() {
    let pool = Pool::builder().max_size(1).test_on_check_out(false).build(Manager::new(server().url())).unwrap();
    let mut conn = pool.get().unwrap();
    let own_id = id(&mut conn);
    kill(own_id);
    wait_until("the killed session to be gone", || !is_alive(own_id));
    assert!(sql_query("DO 0").execute(&mut conn).is_err());
    drop(conn);
    assert!(sql_query("DO 0").execute(&mut pool.get().unwrap()).is_err(), "the dead connection is served again");
}

/// The crate clears Diesel's statement cache by disabling it and enabling it again.
#[test]
fn switching_diesels_statement_cache_off_and_on_empties_it() {
    let mut conn = connect();
    let prepared = |conn: &mut DbConnection| counters(conn)["Com_stmt_prepare"];
    let run_cached_query = |conn: &mut DbConnection| run_cached_get_lock(conn, &unique_name("cache")).unwrap();
    run_cached_query(&mut conn);
    let warm = prepared(&mut conn);
    run_cached_query(&mut conn);
    // The one extra prepare comes from the query that reads the counter.
    assert_eq!(prepared(&mut conn), warm + 1);
    conn.set_prepared_statement_cache_size(CacheSize::Disabled);
    conn.set_prepared_statement_cache_size(CacheSize::Unbounded);
    run_cached_query(&mut conn);
    assert_eq!(prepared(&mut conn), warm + 3);
}

/// The crate uses `is_broken_transaction_manager` to distinguish a test transaction from an ordinary open one.
#[test]
fn diesel_reports_an_open_transaction_as_broken_but_not_a_test_transaction() {
    let mut conn = connect();
    conn.begin_test_transaction().unwrap();
    assert!(!AnsiTransactionManager::is_broken_transaction_manager(&mut conn));
    let mut conn = connect();
    AnsiTransactionManager::begin_transaction(&mut conn).unwrap();
    assert!(AnsiTransactionManager::is_broken_transaction_manager(&mut conn));
}

/// At check-in, Diesel and r2d2 notice neither a held lock nor a raw `BEGIN`, so a section has to clean up by itself.
#[test]
fn a_connection_keeps_its_locks_when_it_returns_to_the_pool() {
    let (pool, name) = (pool_of_one(), unique_name("leak"));
    let mut conn = pool.get().unwrap();
    assert_eq!(get_lock(&mut conn, &name, 0), Some(1));
    sql_query("DO 0").execute(&mut conn).unwrap();
    drop(conn);
    assert_eq!(holder(&name), Some(id(&mut pool.get().unwrap())));
}

define_sql_function! { #[sql_name = "GET_LOCK"] fn cached_get_lock(name: Text, seconds: Integer) -> Nullable<Integer>; }

fn run_cached_get_lock(conn: &mut DbConnection, name: &str) -> QueryResult<Option<i32>> {
    diesel::select(cached_get_lock(name, NEVER.as_secs() as i32)).get_result(conn)
}

/// The crate clears the statement cache after a failed statement. Otherwise, with libmariadb, every retry after a
/// deadlock would hang as it does in this test.
#[test]
fn retrying_a_failed_cached_get_lock_hangs_with_libmariadb_only() {
    let with_libmariadb = fs::read_to_string("/proc/self/maps").unwrap().contains("libmariadb");
    let (ours, theirs) = (unique_name("hang_ours"), unique_name("hang_theirs"));
    let (mut one, mut other) = (connect(), connect());
    let (id_of_one, id_of_other) = (id(&mut one), id(&mut other));
    assert_eq!(run_cached_get_lock(&mut one, &ours).unwrap(), Some(1));
    assert_eq!(run_cached_get_lock(&mut other, &theirs).unwrap(), Some(1));
    let (victims, victim) = mpsc::channel();
    for (mut conn, id, wanted) in [(one, id_of_one, &theirs), (other, id_of_other, &ours)] {
        let (victims, wanted) = (victims.clone(), wanted.clone());
        thread::spawn(move || {
            if run_cached_get_lock(&mut conn, &wanted).is_err() {
                let (retries, retried) = mpsc::channel();
                victims.send((id, retried)).unwrap();
                // The retry requests a free lock, so the server has no reason to make it wait.
                let _ = retries.send(run_cached_get_lock(&mut conn, &unique_name("hang_retry")));
            }
        });
    }
    let (id, retried) = victim.recv_timeout(AMPLE_TIME).expect("a deadlock has a victim");
    // If no hang is expected, allow plenty of time, because a response may be slow on a busy machine.
    let limit = if with_libmariadb { Duration::from_secs(2) } else { AMPLE_TIME };
    let hangs = retried.recv_timeout(limit).is_err();
    // Killing the session unblocks the thread that hangs.
    let _ = connect().batch_execute(&format!("KILL {id}"));
    assert_eq!(hangs, with_libmariadb, "the client library has changed: see `driver::cache`");
}
