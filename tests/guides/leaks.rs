//! Tests that errors and log lines contain neither another request's values nor the control characters of a name.

use std::{fmt::Debug, thread, time::Duration};

use diesel::{
    prelude::*,
    sql_query,
    sql_types::{Integer, Text},
};
use diesel_named_lock::{
    LockName, NamedLock, NamedLockError, NamedLockExt,
    fence::{self, FenceError},
    job::{JobError, SingletonJob},
    leadership::LeaderElection,
    permits::Permits,
    pool::NamedLockPool,
};
use testkit::{backend::DbConnection, common::*, database::database, logged::logged};

fn texts(error: impl Debug + ToString) -> [String; 2] {
    [error.to_string(), format!("{error:?}")]
}

fn campaign(name: &str) -> impl Debug + ToString + use<> {
    let election = LeaderElection::new(name, || DbConnection::establish(server().url())).unwrap();
    election.campaign(Duration::ZERO).map(drop).unwrap_err()
}

#[test]
fn an_error_shows_the_holders_statement_without_its_values() {
    for value in ["'secret'", "\"secret\"", "987654321", "0x736563726574", "/* secret */ NULL", "-- secret\nNULL", "?"]
    {
        let (name, gate) = (unique_name("values"), unique_name("gate"));
        let (gate_holder, mut holder) = (hold_elsewhere(&gate), hold_elsewhere(&name));
        let session = id(&mut holder.conn);
        let waiting = thread::spawn(move || {
            let query = sql_query(format!("SELECT {value} AS `column1`, GET_LOCK('{gate}', ?)")).into_boxed();
            let query = if value == "?" { query.bind::<Text, _>("secret") } else { query };
            query.bind::<Integer, _>(600).execute(&mut holder.conn).map(drop)
        });
        wait_until_waiting(session);

        let (lock, mut conn) = (NamedLock::new(&name).unwrap().no_wait(), connect());
        let shown = [
            texts(lock.run(&mut conn, |_| Ok::<_, NamedLockError>(())).unwrap_err()),
            texts(lock.acquire(connect()).unwrap_err()),
            texts(NamedLockPool::new(pool_of_one()).run(&lock, |_| Ok::<_, NamedLockError>(())).unwrap_err()),
            texts(SingletonJob::new(&name).unwrap().run(&mut conn, |_| Ok::<_, JobError>(())).unwrap()),
            texts(campaign(&name)),
        ];
        for text in shown.as_flattened() {
            assert!(text.contains(&session.to_string()) && text.contains("SELECT "), "{text}");
            assert!(["secret", "987654321", "736563726574"].iter().all(|value| !text.contains(value)), "{text}");
        }
        let asked_for = LockName::new(&name).unwrap().holder(&mut conn).unwrap().unwrap().statement.unwrap();
        assert!(asked_for.contains("GET_LOCK"), "{asked_for}");
        drop(gate_holder);
        waiting.join().unwrap().unwrap();
    }
}

#[test]
fn control_characters_in_a_name_are_escaped_in_errors_and_log_lines() {
    let (unique, database) = (unique_name("n"), database());
    let (name, mut conn) = (format!("{unique}\n\r\t\u{1b}\u{7f}\u{9b}\u{202e}"), database.connect());
    let mut shown = Vec::new();
    let entries = logged(|| {
        let nested = conn.with_named_lock(&name, AMPLE_TIME, |conn| {
            shown.push(fence::next_token(conn, &name).unwrap_err().to_string());
            shown.push(campaign(&name).to_string());
            shown.push(NamedLock::new(&name)?.no_wait().acquire(connect()).unwrap_err().to_string());
            conn.with_named_lock(&name, AMPLE_TIME, |_| Ok::<_, FenceError>(()))
        });
        shown.push(nested.unwrap_err().to_string());
        let job = SingletonJob::new(&name).unwrap().once_for("key");
        shown.push(job.run(&mut conn, |_| Ok::<_, JobError>(())).unwrap_err().to_string());
        shown.push(NamedLock::all_of([name.clone(), name.to_uppercase()]).unwrap_err().to_string());
        shown.push(Permits::new(format!("{name:x<60}"), 2).unwrap_err().to_string());
        drop(
            LeaderElection::new(&name, || DbConnection::establish(server().url()))
                .unwrap()
                .campaign(AMPLE_TIME)
                .unwrap(),
        );
    });
    assert!(!entries.is_empty());
    for text in shown.into_iter().chain(entries.into_iter().map(|entry| entry.text)) {
        assert!(text.contains(&format!(r"{unique}\n\r\t\u{{1b}}\u{{7f}}\u{{9b}}\u{{202e}}")), "{text:?}");
        assert!(!text.contains(char::is_control), "{text:?}");
    }
    assert_eq!(LockName::new(&name).unwrap().to_string(), name);
}
