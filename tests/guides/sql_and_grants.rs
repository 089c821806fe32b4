//! Checks the statements and grants that docs/sql-and-grants.md lists. The remaining grants on that page are tested in
//! `tests/operator/privileges.rs` and `tests/migration/own_tables.rs`.

use std::{error::Error, sync::mpsc, time::Duration};

use diesel::{
    connection::{Instrumentation, InstrumentationEvent, SimpleConnection},
    dsl::sql,
    prelude::*,
    sql_types::{Nullable, Text},
};
use diesel_named_lock::{
    NamedLock, fence,
    job::{SingletonJob, read_ledger},
    nonblocking,
    permits::SharedLock,
};
use testkit::{backend::DbConnection, common::*, database::database, formats::database_of};

const PAGE: &str = include_str!("../../docs/sql-and-grants.md");

fn recorder() -> (impl Instrumentation, mpsc::Receiver<String>) {
    let (queries, sent) = mpsc::channel();
    let record = move |event: InstrumentationEvent<'_>| {
        if let InstrumentationEvent::StartQuery { query, .. } = event {
            queries.send(query.to_string().split(" -- binds").take(1).collect()).unwrap();
        }
    };
    (record, sent)
}

/// Returns the statements in the SQL block of docs/sql-and-grants.md, with the placeholder `:name` expanded.
fn documented() -> Vec<String> {
    let between = |start, end| PAGE.split_once(start).unwrap().1.split_once(end).unwrap().0;
    let name = between("stands for", ".").trim().trim_matches('`');
    let block = between("```sql\n", ";\n```").replace(":name", name);
    let words = block.lines().filter(|line| !line.starts_with("--")).flat_map(str::split_whitespace);
    let condition = if is_mysql() { "= ?," } else { "= ? /*M! > @@in_transaction */," };
    Vec::from_iter(words).join(" ").replace("= ?,", condition).split("; ").map(String::from).collect()
}

#[test]
fn a_section_sends_the_documented_statements() {
    let (mut conn, (record, sent)) = (connect(), recorder());
    conn.set_instrumentation(record);
    NamedLock::new(unique_name("sql")).unwrap().run(&mut conn, |_| QueryResult::Ok(())).unwrap();
    // With the recorder as its hook, a connection to MySQL is also tested for a raw transaction.
    assert_eq!(Vec::from_iter(sent.try_iter().filter(|query| !query.contains("session_track_gtids"))), documented());
}

#[tokio::test]
async fn an_async_section_adds_only_the_nonce_and_the_variable_for_its_socket() {
    let (mut conn, (record, sent)) = (testkit::nonblocking::connect().await, recorder());
    diesel_async::AsyncConnection::set_instrumentation(&mut conn, record);
    nonblocking::NamedLock::new(unique_name("sql"))
        .unwrap()
        .run(&mut conn, async |_| QueryResult::Ok(()))
        .await
        .unwrap();
    let without_nonce = sent
        .try_iter()
        .filter(|query| query.contains("_LOCK("))
        .map(|query| format!("SELECT {}", query.split_once(") nonce, ").unwrap().1))
        .map(|query| query.replace(" | (@diesel_named_lock_socket IS NULL) << 3", ""));
    assert_eq!(Vec::from_iter(without_nonce), documented());
}

#[test]
fn locks_need_no_privilege_and_leave_the_variables_of_the_session_unchanged() {
    let database = database_of("54a3d8e");
    // Grant one unrelated privilege, because an account without any privilege in a database can't select that database.
    let mut conn = database.connect_with_grants(&["CREATE ON unrelated"]);
    let variables = "SHOW SESSION VARIABLES WHERE Variable_name NOT IN ('timestamp', 'statement_id')";
    let variables = |conn: &mut _| sql::<(Text, Nullable<Text>)>(variables).load::<(String, Option<String>)>(conn);
    let (before, shared) = (variables(&mut conn).unwrap(), SharedLock::new(unique_name("shared")).unwrap());
    for lock in [NamedLock::new(unique_name("plain")).unwrap(), shared.shared(), shared.exclusive()] {
        lock.idle_limit(PATIENCE).run_transaction(&mut conn, |_| QueryResult::Ok(())).unwrap();
    }
    assert_eq!(variables(&mut conn).unwrap(), before);
}

type Call = fn(&mut MysqlConnection) -> Result<(), Box<dyn Error>>;

fn job() -> SingletonJob {
    SingletonJob::new("invoices").unwrap().per_database()
}

#[test]
fn each_feature_works_with_its_documented_grants_and_needs_all_of_them() {
    let calls: [(&str, Call); 6] = [
        ("`fence::next_token`", |conn| {
            let name = unique_name("token");
            NamedLock::new(&name)?.run(conn, |conn| Ok(fence::next_token(conn, &name).map(drop)?))
        }),
        ("`fence::check`", |conn| Ok(conn.transaction(|conn| fence::check(conn, "report", 3.into()))?)),
        ("a job with a ledger", |conn| job().once_for(unique_name("key")).run(conn, |_| Ok(())).map(drop)),
        ("`status`", |conn| Ok(job().status(conn).map(|_| read_ledger(conn))?.map(drop)?)),
        ("`make_due`", |conn| {
            job().once_for("tuesday").make_due(conn)?;
            Ok(job().once_for(unique_name("key")).allow_repeat(conn).map(drop)?)
        }),
        ("`remove_keys_older_than`", |conn| Ok(job().remove_keys_older_than(conn, Duration::ZERO).map(drop)?)),
    ];
    let database = database_of("54a3d8e");
    for (feature, call) in calls {
        let row = PAGE.lines().rfind(|line| line.starts_with(&format!("| {feature}"))).unwrap();
        let (privileges, table) = row.rsplit('`').nth(1).unwrap().split_once(" ON ").unwrap();
        for withheld in privileges.split(", ").map(Some).chain([None]) {
            let granted = Vec::from_iter(privileges.split(", ").filter(|&one| Some(one) != withheld).chain(["INDEX"]));
            let outcome = call(&mut database.connect_with_grants(&[&format!("{} ON {table}", granted.join(", "))]));
            assert_eq!(outcome.is_ok(), withheld.is_none(), "{feature} without {withheld:?}: {outcome:?}");
        }
    }
}

diesel::table! { origin { id -> Integer } }

#[test]
fn a_query_that_was_cached_before_use_reads_the_current_database_after_the_first_section() {
    let (old, new) = (database(), database());
    old.connect().batch_execute("CREATE TABLE origin AS SELECT 1 AS id").unwrap();
    new.connect().batch_execute("CREATE TABLE origin AS SELECT 2 AS id").unwrap();
    let read = |conn: &mut DbConnection| origin::table.select(origin::id).first::<i32>(conn);
    let conn = &mut old.connect();
    assert_eq!(read(conn), Ok(1));
    conn.batch_execute(&format!("USE {}", new.name)).unwrap();
    assert_eq!(read(conn), Ok(1));
    assert_eq!(NamedLock::new(unique_name("use")).unwrap().run(conn, read), Ok(2));
}
