//! Tests transactions that the closure leaves open and that are hard to roll back.

use std::assert_matches;

use diesel::{connection::SimpleConnection, prelude::*};
use diesel_named_lock::{NamedLockError, NamedLockExt};
use url::Url;

use testkit::{backend::DbConnection, common::*};

type Outcome<T> = Result<T, NamedLockError>;

/// DDL commits implicitly, which removes the savepoints that Diesel would roll back to.
#[test]
fn nested_transactions_left_open_after_ddl_are_reported_and_the_session_survives() {
    for levels in [1, 2, 3] {
        let (name, table, mut conn) = (unique_name("ddl"), unique_name("ddl"), connect());
        let own_id = id(&mut conn);
        let outcome: Outcome<_> = conn.with_named_lock(&*name, AMPLE_TIME, |conn| {
            (0..levels).try_for_each(|_| begin(conn))?;
            conn.batch_execute(&format!("CREATE TABLE {table} (a INT) ENGINE = InnoDB"))?;
            Ok(())
        });
        assert_matches!(outcome, Err(NamedLockError::TransactionLeftOpen { depth, .. }) if depth == Some(levels), "{levels}");
        assert_free(&name);
        assert_eq!(conn.transaction(|conn| QueryResult::Ok(id(conn))), Ok(own_id), "{levels}");
    }
}

/// Statements sent as text count against `MAX_QUERIES_PER_HOUR`, but prepared statements don't. So the server refuses
/// the `ROLLBACK`, but still accepts the prepared statement that kills the session.
#[test]
fn a_rollback_that_the_accounts_limit_refuses_kills_the_session_and_frees_the_lock() {
    let (name, account, table) = (unique_name("limited_account"), unique_name("u"), unique_name("t"));
    assert!(server().pid().is_some(), "unset DATABASE_URL: this test makes an account");
    let limit = "WITH MAX_QUERIES_PER_HOUR 60";
    connect()
        .batch_execute(&format!(
            "CREATE TABLE {table} (a INT) ENGINE = InnoDB; CREATE USER '{account}'@'localhost' {limit}; \
             GRANT ALL ON test.* TO '{account}'@'localhost'"
        ))
        .unwrap();
    let mut url = Url::parse(server().url()).unwrap();
    url.set_username(&account).unwrap();
    let mut conn = DbConnection::establish(url.as_str()).unwrap();
    let outcome: Outcome<_> = conn.with_named_lock(&*name, AMPLE_TIME, |conn| {
        begin(conn)?;
        conn.batch_execute(&format!("INSERT INTO {table} VALUES (1)"))?;
        (0..60).find(|_| conn.batch_execute("DO 0").is_err()).expect("the limit of the account");
        conn.batch_execute("KILL CONNECTION_ID()").expect_err("as text, it is refused, too");
        assert_eq!(holder(&name), Some(id(conn)));
        Ok(())
    });
    assert_matches!(outcome, Err(NamedLockError::Lost { source: Some(_), .. }));
    assert_free_soon(&name);
    // Check that the session was killed rather than left to expire. If the session were still alive, this statement
    // would fail with the `max_queries_per_hour` error.
    let refused = conn.batch_execute("DO 0").unwrap_err().to_string();
    assert!(!refused.contains("max_queries_per_hour"), "{refused}");
    assert_eq!(number(&mut connect(), &format!("SELECT COUNT(*) AS number FROM {table}")), Some(0));
}
